//! Tests of the routes that run, list and control tasks.

use std::fs;

use serde_json::{Value, json};

use super::client::Site;
use super::protection::agent_with;
use crate::agents::{Agent, TestEnv, eventually};

/// Starts a control node that serves the HTTP API and runs programs.
fn agent(env: &TestEnv) -> (Agent, Site) {
    let root = env.path("work");
    fs::create_dir(&root).unwrap();
    agent_with(env, &["--drivers.process.programs", "sh", "--drivers.process.roots", root.to_str().unwrap()])
}

/// Starts a task, and returns its name as a query parameter.
fn run(site: &Site, request: &Value) -> String {
    let started = site.request("POST", "v1/task/run", &[], &request.to_string()).json_with(200);
    assert_eq!(started["node"], "control-1");
    format!("task={}", started["task"].as_str().unwrap().replace('#', "%23"))
}

#[test]
fn programs_are_run_listed_and_controlled() {
    let env = TestEnv::new();
    let (_agent, site) = agent(&env);
    let script = "read line; echo $GREETING $line; read rest || exit 3";
    let reading = json!({"node": "control-1", "command": ["sh", "-c", script], "env": {"GREETING": "hi"}, "stdin": true});
    let first = run(&site, &reading);
    eventually("the node is eligible", || site.get("v1/explain").json()["chosen"].as_str().map(drop));
    let placed = json!({"command": ["sh", "-c", "read line"], "stdin": true, "placement": {"rank": "pack"}});
    let (second, third) = (run(&site, &placed), run(&site, &placed));

    let page = site.get("v1/tasks?limit=2&class=process");
    assert_eq!(page.json_with(200)["tasks"].as_array().unwrap().len(), 2);
    let next = page.header("link").unwrap().split(['<', '>']).nth(1).unwrap();
    let last = site.get(&format!("v1/tasks{next}"));
    assert_eq!((last.json_with(200)["tasks"].as_array().unwrap().len(), last.header("link")), (1, None));
    assert_eq!(site.get("v1/tasks?node=worker-9").json_with(200), json!({"tasks": [], "silent": []}));

    site.request("POST", &format!("v1/task/write?{first}&close=true"), &[], "anna\n").json_with(200);
    let log: Vec<_> =
        site.stream(&format!("v1/task/log?{first}&follow=true")).map(|(_, event)| event).collect();
    let output = json!({"offset": 0, "stream": "stdout", "text": "hi anna\n", "hex": null});
    assert_eq!(log, [output, json!({"exit": {"code": 3, "signal": null}})]);

    site.post(&format!("v1/task/signal?{second}&signal=KILL")).json_with(200);
    assert_eq!(
        site.stream(&format!("v1/task/log?{second}&follow=true")).last().unwrap().1["exit"]["signal"],
        9
    );
    assert_eq!(site.post(&format!("v1/task/kill?{third}")).json_with(200)["state"], "killed");
}

#[test]
fn invalid_and_unauthorized_task_requests_are_refused() {
    let env = TestEnv::new();
    let (agent, site) = agent(&env);
    let request = json!({"node": "control-1", "command": ["sh", "-c", "read line"], "stdin": true});
    let task = run(&site, &request);
    for (invalid, status) in [
        (json!({"command": []}), 400),
        (json!({"command": ["sh"], "nmae": "control-1"}), 400),
        (json!({"command": ["sh"], "node": "control-1", "placement": {"where": "gpu"}}), 400),
        (json!({"command": ["sh"], "placement": {"used_max": 101}}), 400),
        (json!({"command": ["sh"], "placement": {"where": "gpu"}}), 404),
        (json!({"command": ["cat"], "node": "control-1"}), 409),
    ] {
        site.request("POST", "v1/task/run", &[], &invalid.to_string()).json_with(status);
    }
    let token = agent.cli(&["token", "create", "board", "--may", "read"]).exits_with(0).out.trim().to_owned();
    let reader = Site { token, ..site.clone() };
    reader.request("POST", "v1/task/run", &[], &request.to_string()).json_with(403);
    reader.request("POST", &format!("v1/task/write?{task}"), &[], "x\n").json_with(403);
    let described = reader.get(&format!("v1/task?{task}")).json_with(200);
    assert_eq!((&described["state"], &described["program"]), (&json!("running"), &json!([])));
}
