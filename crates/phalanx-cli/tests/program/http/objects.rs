//! Tests of objects over HTTP: large uploads, ranges, validators, and listing by directory.

use std::io::{Read, Write};

use phalanx_data::{DataSet, ObjectDigest};

use super::client::Site;
use super::protection::agent_with;
use crate::agents::{Agent, TestEnv};

fn with_set(env: &TestEnv) -> (Agent, Site) {
    let dir = env.path("disk");
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let (agent, site) = agent_with(env, &data);
    agent.cli(&["data", "create", "s", "--copies", "1"]).exits_with(0);
    (agent, site)
}

#[test]
fn reads_honor_ranges_and_validators_and_writes_refuse_conditions() {
    let env = TestEnv::new();
    let (_agent, site) = with_set(&env);
    site.request("PUT", "v1/data?name=s/a", &[], "0123456789").json_with(200);
    for (method, condition) in
        [("PUT", "If-None-Match: *"), ("PUT", "If-Match: *"), ("DELETE", "If-Match: *")]
    {
        site.request(method, "v1/data?name=s/a", &[condition], "").json_with(501);
    }
    let read = |method: &str, headers: &[&str]| site.request(method, "v1/data/object?name=s/a", headers, "");
    let (head, etag) = (read("HEAD", &[]), format!("\"{}\"", ObjectDigest::of(b"0123456789")));
    assert_eq!((head.status, head.header("content-length"), head.body.as_str()), (200, Some("10"), ""));
    assert_eq!((head.header("etag"), head.header("phalanx-stale")), (Some(etag.as_str()), None));
    assert_eq!(read("GET", &[&format!("If-None-Match: {etag}")]).status, 304);
    let partial = read("GET", &["Range: bytes=2-4"]);
    assert_eq!(
        (partial.status, partial.header("content-range"), partial.body.as_str()),
        (206, Some("bytes 2-4/10"), "234")
    );
    let outside = read("GET", &["Range: bytes=10-"]);
    assert_eq!((outside.status, outside.header("content-range")), (416, Some("bytes */10")));
}

#[test]
fn uploads_may_exceed_the_buffer_with_or_without_a_length() {
    let env = TestEnv::new();
    let (_agent, site) = with_set(&env);
    let body = "x".repeat(DataSet::STREAM_BUFFER_BYTES) + "the end";
    site.request("PUT", "v1/data?name=s/sized", &[], &body).json_with(200);
    let mut chunked = site.send("PUT", "v1/data?name=s/chunked", &["Transfer-Encoding: chunked"], "");
    chunked.write_all(format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len()).as_bytes()).unwrap();
    chunked.read_to_end(&mut Vec::new()).unwrap();
    let etag = format!("\"{}\"", ObjectDigest::of(body.as_bytes()));
    for name in ["sized", "chunked"] {
        let tail = site.request("GET", &format!("v1/data/object?name=s/{name}"), &["Range: bytes=-8"], "");
        assert_eq!((tail.body.as_str(), tail.header("etag")), ("xthe end", Some(etag.as_str())));
    }
}

#[test]
fn a_delimiter_lists_one_level_at_any_page_size() {
    let env = TestEnv::new();
    let (agent, site) = with_set(&env);
    for name in ["q/%22%5C", "d/a", "d/a.txt", "d/a/1", "d/a/2/3", "d/a/%F4%8F%BF%BFx", "d/b/1", "d/c", "e"] {
        site.request("PUT", &format!("v1/data?name=s/{name}"), &[], "x").json_with(200);
    }
    let printed = agent.cli(&["data", "ls", "s/q/", "-o", "json"]).json();
    assert_eq!(site.get("v1/data?place=s/q").json_with(200)[0], printed);
    for limit in [1, 2, 100] {
        let (mut next, mut keys) = (Some(format!("?place=s/d&delimiter=/&limit={limit}")), Vec::new());
        while let Some(query) = next {
            let page = site.get(&format!("v1/data{query}"));
            let rows = page.json_with(200);
            keys.extend(
                rows.as_array().unwrap().iter().map(|row| row.get("prefix").unwrap_or(&row["name"]).clone()),
            );
            next = page.header("link").map(|link| link.split(['<', '>']).nth(1).unwrap().to_owned());
        }
        assert_eq!(keys, ["d/a", "d/a.txt", "d/a/", "d/b/", "d/c"]);
    }
}
