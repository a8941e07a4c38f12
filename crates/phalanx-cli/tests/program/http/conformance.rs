//! Tests that the server does what its OpenAPI document and RFC 9110 say.

use std::fs;

use serde_json::Value;

use super::client::Site;
use super::generated_client::run_python;
use super::protection::{agent_with, create_token};
use crate::agents::TestEnv;

/// Returns a query with a plausible value for each required parameter of an operation.
fn required_query(operation: &Value) -> String {
    let required = operation["parameters"].as_array().unwrap().iter().filter(|it| it["required"] == true);
    required.map(|it| format!("{}=1&", it["name"].as_str().unwrap())).collect()
}

#[test]
fn each_route_requires_the_documented_role_and_names_its_methods() {
    let env = TestEnv::new();
    let (agent, site) = agent_with(&env, &[]);
    let with_role = |role| Site { token: create_token(&agent, &[role, "--role", role]), ..site.clone() };
    let roles = ["read", "logs", "run"];
    let sites = roles.map(with_role);
    let reader = &sites[0];
    let document = reader.get("v1/openapi.json").json_with(200);
    for (path, operations) in document["paths"].as_object().unwrap() {
        let refused = reader.request("PATCH", &format!("v1{path}"), &[], "");
        assert_eq!(refused.status, 405, "{path}");
        let allowed: Vec<_> = refused.header("allow").unwrap().split(", ").collect();
        for (method, operation) in operations.as_object().unwrap() {
            let (method, url) = (method.to_uppercase(), format!("v1{path}?{}", required_query(operation)));
            assert!(allowed.contains(&&*method), "{path}: {allowed:?}");
            // `HEAD` gets the status of `GET`, and ends a stream.
            let method = if method == "GET" { "HEAD" } else { &method };
            let is_denied = |site: &Site| {
                let response = site.request(method, &url, &[], "");
                assert!(response.status != 405 && (method != "HEAD" || response.body.is_empty()), "{url}");
                response.status == 403
            };
            let role = operation["x-role"].as_str().unwrap();
            let too_low = roles.iter().take_while(|lower| **lower != role).count();
            let expected = [0, 1, 2].map(|rank| rank < too_low);
            assert_eq!(sites.each_ref().map(is_denied), expected, "{method} {url} needs {role}");
        }
    }
    let length =
        |method| site.request(method, "v1/jobs", &[], "").header("content-length").map(str::to_owned);
    assert_eq!([length("HEAD"), length("GET")], [Some("2".to_owned()), Some("2".to_owned())]);
}

#[test]
fn invalid_requests_are_not_reported_as_conflicts() {
    let env = TestEnv::new();
    let root = env.path("");
    let process = ["--drivers.process.programs", "sleep", "--drivers.process.roots", root.to_str().unwrap()];
    let (_agent, site) = agent_with(&env, &[&process[..], &["--drivers.kv.enabled"]].concat());
    let job = r#"{"name": "web", "count": 0, "process": {"program": "sleep"}}"#;
    site.request("PUT", "v1/job", &[], job).json_with(200);
    let typo = site.request("PUT", "v1/job", &[], &job.replace("\"count\"", "\n\"cuont\"")).json_with(400);
    assert!(typo["error"].to_string().contains("job file:2: "), "{typo}");
    let (name, large) = ("a".repeat(3_000), "a".repeat(66_000));
    for (method, path, body, status) in [
        ("POST", "job/scale?name=web&to=4000000000", "", 400),
        ("POST", "task/run", r#"{"node": "control-1", "command": ["sleep"], "env": {"a=": "b"}}"#, 400),
        ("POST", "task/run", r#"[["sleep"]]"#, 400),
        ("PUT", &format!("kv/key?node=control-1&key={name}"), "", 400),
        ("PUT", "kv/key?node=control-1&key=a", &large, 413),
        ("GET", "topics/retained?filter=$share/group/a", "", 400),
        ("POST", &format!("cluster/publish?name={name}"), "", 400),
        ("POST", "cluster/publish?name=a", &large, 413),
        ("POST", "state/stage", r#"{"data_hex": "00"}"#, 400),
        ("GET", "state/snapshot?cursor=1", "", 404),
    ] {
        site.request(method, &format!("v1/{path}"), &[], body).json_with(status);
    }
}

#[test]
#[ignore = "slow: sends thousands of requests; needs: schemathesis"]
fn schemathesis_reports_nothing() {
    let env = TestEnv::new();
    let (disk, work) = (env.path("disk"), env.path("work"));
    fs::create_dir(&work).unwrap();
    // Generated requests can run only these two programs.
    let drivers = format!(
        "[drivers]\nkv.enabled = true\ndata = {{ folder = \"{}\", bytes-max = \"1GiB\" }}\n\
         process = {{ programs = [\"sleep\", \"echo\"], roots = [\"{}\"], programs-max = 16 }}\n",
        disk.display(),
        work.display()
    );
    fs::write(env.path("drivers.toml"), drivers).unwrap();
    let (control, site) = agent_with(&env, &["--config", "drivers.toml"]);
    let listen = control.listen();
    let role = ["--role", "worker", "--worker-credential-file", "worker"];
    let worker = env.agent("worker-1", &[&role[..], &["--labels", "core", "--discover", &listen]].concat());
    worker.wait_until_ready();
    fs::write(env.path("conformance.py"), include_str!("conformance.py")).unwrap();
    fs::write(env.path("conformance_hooks.py"), include_str!("conformance_hooks.py")).unwrap();

    // Each stage is a command of its own, because together they can take longer than the timeout of one.
    let url = format!("http://{}/v1", site.address);
    for stage in ["populate", "apart", "coverage", "fuzzing", "stop"] {
        run_python(&env, "python", &["conformance.py", stage, &url, &site.token, &listen]);
    }
}
