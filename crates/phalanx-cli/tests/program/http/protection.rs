//! Tests that the HTTP API rejects invalid tokens and cross-site requests, and limits the resources that
//! clients can use.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::time::Duration;

use super::client::Site;
use crate::agents::{Agent, TestEnv, eventually};

/// Starts an agent that serves the HTTP API, and creates an admin token for it.
fn agent(env: &TestEnv) -> (Agent, Site) {
    agent_with(env, &[])
}

pub(super) fn agent_with(env: &TestEnv, arguments: &[&str]) -> (Agent, Site) {
    let site = "http://board.example";
    let agent =
        env.agent("control-1", &[&["--http", "127.0.0.1:0", "--http-origins", site], arguments].concat());
    agent.wait_until_ready();
    let address = eventually("the HTTP listener is bound", || {
        let log = agent.log();
        let line = log.lines().find(|line| line.contains("serving the HTTP API"))?;
        Some(line.split("address=").nth(1)?.split_whitespace().next()?.to_owned())
    });
    let token = create_token(&agent, &["anna", "--may", "admin"]);
    (agent, Site { address, token })
}

pub(super) fn create_token(agent: &Agent, arguments: &[&str]) -> String {
    agent.cli(&[&["token", "create"], arguments].concat()).exits_with(0).out.trim().to_owned()
}

#[test]
fn only_valid_tokens_are_accepted_and_their_role_is_enforced() {
    let env = TestEnv::with_debug_logs();
    let (agent, site) = agent(&env);
    let with_token = |token: &str| Site { token: token.to_owned(), ..site.clone() };
    assert_eq!(site.get("v1/status").json_with(200)["cluster"], "media");
    let worker = fs::read_to_string(env.path("worker")).unwrap();
    let secret = fs::read_to_string(env.path("secret")).unwrap();
    let mut forged = site.token.clone();
    forged.replace_range(30..31, if forged.as_bytes()[30] == b'0' { "1" } else { "0" });
    let short = create_token(&agent, &["anna", "--may", "admin", "--within", "1ms"]);
    for token in ["", "x", worker.trim(), secret.trim(), &forged, &short] {
        for method in ["GET", "POST", "PUT", "DELETE"] {
            let response = with_token(token).request(method, "v1/status", &[], "");
            assert_eq!(
                (response.status, &response.json_with(401)["code"]),
                (401, &5.into()),
                "{method} {token}"
            );
        }
    }
    let reader = with_token(&create_token(&agent, &["board", "--may", "read"]));
    assert_eq!(reader.get("v1/nodes").status, 200);
    let denied = reader.post("v1/node/standby?name=control-1").json_with(403);
    assert!(denied["error"].as_str().unwrap().contains("board lacks the right admin"), "{denied}");
    assert_eq!(site.request("POST", "v1/cluster/publish?name=hello", &[], "x").status, 200);
    let audit = agent.cli(&["audit"]).exits_with(0).out;
    let has = |fragments: &[&str]| {
        audit.lines().any(|line| fragments.iter().all(|fragment| line.contains(fragment)))
    };
    assert!(has(&["anna", "127.0.0.1:", "publish", "hello", "done"]) && has(&["board", "denied"]), "{audit}");
    assert!(has(&["uid:", "create_token", "board read"]) && !audit.contains(&site.token), "{audit}");

    let mut stream = site.stream("v1/watch?list=nodes");
    assert!(stream.next().is_some());
    agent.cli(&["revoke", "anna"]).exits_with(0);
    assert_eq!(site.get("v1/status").status, 401);
    assert!(stream.last().is_none_or(|(event, _)| event != "error"), "revocation must end the stream too");
    assert_eq!(reader.get("v1/status").status, 200);
    assert!(!agent.log().contains(&site.token));
}

#[test]
fn retiring_a_secret_ends_its_tokens_even_if_they_are_in_use() {
    let env = TestEnv::new();
    let (agent, old) = agent(&env);
    let mut stream = old.stream("v1/watch?list=nodes");
    assert!(stream.next().is_some());
    env.run(&["secret", "rotate", "secret"]).exits_with(0);
    agent.wait_until_logged("accepts both the current and the previous secret");
    let new = Site { token: create_token(&agent, &["board", "--role", "read"]), ..old.clone() };
    assert_eq!([&old, &new].map(|site| site.get("v1/status").status), [200, 200]);
    agent.cli(&["secret", "retire", "secret"]).exits_with(0);
    eventually("the old token is refused", || (old.get("v1/status").status == 401).then_some(()));
    assert!(stream.last().is_none_or(|(event, _)| event != "error"), "the stream must end too");
    assert_eq!(new.get("v1/status").status, 200);
}

#[test]
fn foreign_origins_and_hosts_are_rejected() {
    let env = TestEnv::new();
    let (_agent, site) = agent(&env);
    let port = site.address.rsplit_once(':').unwrap().1;
    let own = format!("Origin: http://{}", site.address);
    let status = |method, path, headers: &[&str]| site.request(method, path, headers, "").status;
    for (headers, expected) in [
        (&[own.as_str()][..], 200),
        (&["Origin: http://evil.example"], 403),
        (&["Origin: null"], 403),
        (&["Host: evil.example"], 403),
        (&[&format!("Host: evil.example:{port}"), &format!("Origin: http://evil.example:{port}")], 403),
        (&["Host: board.example"], 200),
        (&["Host: localhost"], 200),
    ] {
        assert_eq!(status("GET", "v1/status", headers), expected, "{headers:?}");
        assert_eq!(status("GET", "", headers), expected, "the page: {headers:?}");
    }
    let foreign = site.request("OPTIONS", "v1/nodes", &["Origin: http://evil.example"], "");
    assert_eq!((foreign.status, foreign.header("access-control-allow-origin")), (403, None));
    let named =
        site.request("OPTIONS", "v1/nodes", &["Origin: http://board.example", "Authorization: none"], "");
    assert_eq!(named.status, 204);
    assert_eq!(named.header("access-control-allow-origin"), Some("http://board.example"));
    let page = site.get("");
    assert_eq!(page.status, 200);
    assert!(page.header("content-security-policy").unwrap().starts_with("default-src 'self';"));
    for (name, value) in [
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("x-frame-options", "DENY"),
    ] {
        assert_eq!(page.header(name), Some(value));
    }
    assert_eq!(site.get("../Cargo.toml").status, 404);
}

/// Returns the agent's resident memory in bytes.
fn memory(agent: &Agent) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", agent.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

#[test]
fn abusive_clients_do_not_exhaust_memory() {
    const MANY: usize = 700;
    let env = TestEnv::new();
    let (agent, site) = agent(&env);
    let before = memory(&agent);
    let large = site.request("PUT", "v1/job", &["Content-Length: 1073741824"], "");
    assert_eq!(large.status, 413, "{large:?}");
    // The client sends all of this body before it reads the response.
    site.request("PUT", "v1/job", &[], &"#".repeat(16 << 20)).json_with(413);
    let none = site.request("POST", "v1/node/ready?name=control-1", &["Content-Length: 1073741824"], "");
    assert_eq!(none.status, 200, "the body must not be read on a route that takes none");

    // Endless headers and idle connections must not hold a connection slot for long.
    let mut endless = site.connect();
    endless.write_all(b"GET / HTTP/1.1\r\n").unwrap();
    let written = (0..1_000).try_for_each(|_| endless.write_all(&[b'a'; 1_000]));
    let mut response = String::new();
    let read = endless.read_to_string(&mut response);
    assert!(written.is_err() || read.is_err() || response.contains(" 431 "), "{response}");
    let idle: Vec<_> = (0..MANY).map(|_| site.connect()).collect();
    // These clients never read their responses.
    let stalled: Vec<_> = (0..20).map(|_| site.send("GET", "v1/watch?list=nodes", &[], "")).collect();
    eventually("the idle connections have freed their slots", || {
        (site.get("v1/status").status == 200).then_some(())
    });
    let mut first = idle.into_iter().next().unwrap();
    first.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let end = first.read(&mut [0; 512]);
    assert!(
        !matches!(&end, Err(error) if error.kind() == ErrorKind::WouldBlock),
        "the idle connection must be closed: {end:?}"
    );
    drop(stalled);
    let grown = memory(&agent).saturating_sub(before);
    assert!(grown < 64 << 20, "{grown} bytes");
}

#[test]
fn large_uploads_block_neither_small_bodies_nor_admins() {
    let env = TestEnv::new();
    let disk = env.path("disk");
    let data = ["--drivers.data.folder", disk.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let (agent, admin) = agent_with(&env, &data);
    agent.cli(&["data", "create", "s", "--copies", "1"]).exits_with(0);
    let user = |arguments: &[&str]| Site { token: create_token(&agent, arguments), ..admin.clone() };
    let runner = user(&["night", "--role", "run"]);
    // The server responds with 100 once it has reserved the memory and reads the body.
    let begin = |site: &Site| {
        let headers = ["Content-Length: 33554432", "Expect: 100-continue"];
        let (mut stream, mut line) = (site.send("PUT", "v1/data?name=s/large", &headers, ""), [0; 12]);
        stream.read_exact(&mut line).unwrap();
        (String::from_utf8_lossy(&line[9..]).into_owned(), stream)
    };
    assert_eq!(begin(&user(&["board", "--role", "read"])).0, "403");
    assert_eq!(begin(&user(&["otto", "--role", "run", "--classes", "process"])).0, "403");
    let uploads: Vec<_> = (0..6).map(|_| begin(&runner)).collect();
    assert!(uploads.iter().all(|(status, _)| status == "100"), "{uploads:?}");
    let refused = runner.request("PUT", "v1/data?name=s/large", &["Content-Length: 33554432"], "");
    assert_eq!((&refused.json_with(429)["code"], refused.header("retry-after")), (&4.into(), Some("1")));
    runner.request("PUT", "v1/data?name=s/small", &[], "x").json_with(200);
    assert_eq!(begin(&admin).0, "100");
    drop(uploads);
    eventually("the memory is free again", || (begin(&runner).0 == "100").then_some(()));
}

#[test]
fn invalid_tokens_do_not_lock_out_a_new_valid_one() {
    let env = TestEnv::new();
    let (_agent, site) = agent(&env);
    for number in 0..100 {
        let guess = Site { token: format!("{}{number:02}", site.token), ..site.clone() };
        assert_eq!(guess.get("v1/whoami").status, 401);
    }
    assert_eq!(site.get("v1/whoami").status, 200);
}
