//! Tests that form and operate a cluster of several agents.

use std::io::{Read, Write};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, TestEnv, connect_tcp, eventually};

/// Sends an HTTP GET request, and returns the raw response.
pub(crate) fn http(address: &str, path: &str) -> String {
    let mut stream = connect_tcp(address);
    write!(stream, "GET {path} HTTP/1.1\r\nhost: probe\r\nconnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Reads the address of the agent's probe endpoint from its log, because the OS chooses the port.
pub(crate) fn probe_address(agent: &Agent) -> String {
    eventually("the probe is bound", || {
        let log = agent.log();
        let line = log.lines().find(|line| line.contains("serving probes"))?;
        let address = line.split("address=").nth(1)?;
        Some(address.split_whitespace().next()?.to_owned())
    })
}

/// Replaces the JSON fields that differ between runs with placeholders.
fn redacted(value: &Value) -> Value {
    match value {
        Value::Object(object) => object
            .iter()
            .map(|(key, value)| match key.as_str() {
                "generation" | "cluster_id" | "fence" | "owner" | "hosted" => (key.clone(), "...".into()),
                "addresses" | "sockets" | "discovery" | "version" => (key.clone(), "[..]".into()),
                "usage" | "cluster_state" | "versions" => (key.clone(), "{..}".into()),
                "listen" => (key.clone(), "IP:PORT".into()),
                _ => (key.clone(), redacted(value)),
            })
            .collect(),
        Value::Array(values) => values.iter().map(redacted).collect(),
        value => value.clone(),
    }
}

fn events(agent: &Agent, since: &str) -> Vec<Value> {
    let output = agent.cli(&["events", "--since", since, "-o", "json"]).exits_with(0);
    output.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn wait_for_event(agent: &Agent, what: &str, matches: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || events(agent, "0").into_iter().find(|event| matches(event)))
}

#[test]
fn cluster_forms_is_operated_and_shuts_down_gracefully() {
    let env = TestEnv::new();
    let manager = UnixDatagram::bind(env.path("notify")).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let expects = ["--expected-controls", "2", "--probe", "127.0.0.1:0"];
    let notify = format!("NOTIFY_SOCKET={}", env.path("notify").display());
    let mut first = env.wrapped(&["env", &notify]).agent("control-1", &expects);
    let probe = probe_address(&first);
    assert!(http(&probe, "/live").starts_with("HTTP/1.1 200"));
    let waits = http(&probe, "/ready");
    assert!(waits.starts_with("HTTP/1.1 503") && waits.contains("1 of 2"), "{waits}");
    assert_eq!(first.cli(&["status", "--ready"]).exits_with(1).err.matches("1 of 2").count(), 1);

    let listen = first.listen();
    let mut second = env.agent("control-2", &["--expected-controls", "2", "--discover", &listen]);
    first.wait_until_ready();
    second.wait_until_ready();
    assert!(http(&probe, "/ready").starts_with("HTTP/1.1 200"));
    assert!(http(&probe, "/status").contains("\"cluster\": \"media\""));
    let metrics = http(&probe, "/metrics");
    assert!(metrics.contains("version=0.0.4") && metrics.contains("\nphalanx_ready 1\n"), "{metrics}");
    let mut notified = String::new();
    while !notified.contains("STATUS=serving") {
        let mut bytes = [0; 4096];
        let length = manager.recv(&mut bytes).expect(&notified);
        notified.push_str(std::str::from_utf8(&bytes[..length]).unwrap());
    }
    let runs = notified.find("READY=1").expect(&notified);
    assert!(
        runs < notified.find("STATUS=forming").expect(&notified),
        "READY=1 must not wait for other nodes: {notified}"
    );

    let credential = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let mut worker = env.agent("worker-1", &credential);
    worker.wait_until_ready();
    operate(&env, &first, &listen);

    worker.signal(Signal::TERM);
    worker.exits_with(0);
    eventually("the worker is forgotten", || {
        let forgotten = first.cli(&["node", "forget", "worker-1", "-o", "json"]);
        (forgotten.code == 0).then(|| assert_eq!(forgotten.json()["forgotten"], true))
    });
    eventually("no control node knows the worker", || {
        (first.cli(&["node", "forget", "worker-1"]).code == 3).then_some(())
    });

    let left = second.cli(&["leave", "-o", "json"]).json();
    assert_eq!((&left["node"], &left["left"]), (&"control-2".into(), &true.into()));
    second.exits_with(0);
    wait_for_event(&first, "control-2 has left", |event| event["event"] == "left");
    first.signal(Signal::INT);
    first.exits_with(0);
    assert!(!env.path("control-1.sock").exists());
}

/// Runs the operator commands against a cluster of two control nodes and a worker.
fn operate(env: &TestEnv, first: &Agent, listen: &str) {
    let nodes = eventually("all nodes are hosted", || {
        let nodes = first.cli(&["node", "ls", "-o", "json"]).json();
        let hosted = nodes["nodes"].as_array()?.iter().filter(|node| node["worker"]["status"] == "ready");
        (hosted.count() == 3).then_some(nodes)
    });
    insta::assert_snapshot!("node_ls", format!("{:#}", redacted(&nodes)));
    insta::assert_snapshot!("status", format!("{:#}", redacted(&first.status())));
    let table = first.cli(&["node", "ls"]).exits_with(0).out;
    assert_eq!(table.lines().count(), 4, "{table}");
    let worker = first.cli(&["node", "describe", "worker-1", "-o", "json"]).json();
    assert_eq!((&worker["role"], &worker["error"]), (&"worker".into(), &Value::Null));
    first.cli(&["node", "describe", "nobody"]).exits_with(3);
    first.cli(&["remove", "nobody"]).exits_with(3);

    let published = first.cli(&["publish", "deploy", "version 7", "-o", "json"]).json();
    assert_eq!(published["payload_bytes"], 9);
    let user = wait_for_event(first, "the published event arrives", |event| event["event"] == "user");
    assert_eq!((&user["name"], &user["payload"]), (&"deploy".into(), &"version 7".into()));
    let number = user["number"].as_u64().unwrap();
    assert!(events(first, &number.to_string()).iter().all(|event| event["number"].as_u64() > Some(number)));
    let one =
        first.cli(&["events", "--since", &(number - 1).to_string(), "--follow", "-n", "1"]).exits_with(0);
    assert!(one.out.contains("control-1: deploy version 7"), "{one:?}");
    let on_worker = env.run(&["events", "--socket", "worker-1.sock"]).exits_with(0).out;
    assert!(on_worker.contains("deploy"), "the worker must receive the event too: {on_worker}");

    let remote = ["status", "--ready", "--address", listen, "--cluster", "media"];
    env.run(&[&remote[..], &["--secret-file", "secret"]].concat()).exits_with(0);
    let denied = env.run(&[&remote[..], &["--secret-file", "other"]].concat()).exits_with(5);
    assert!(denied.err.contains("secret"), "{denied:?}");
    env.run(&["nodes", "ls"]).exits_with(2);
    env.run(&["node", "ls", "--socket", "worker-1.sock"]).exits_with(1);
}

#[test]
fn nodes_are_joined_manually_and_a_removed_node_exits() {
    let env = TestEnv::new();
    let first = env.agent("control-1", &[]);
    let mut second = env.agent("control-2", &[]);
    let listen = second.listen();
    first.wait_until_ready();
    let joined = first.cli(&["join", &listen, "-o", "json"]).json();
    assert_eq!(joined[0]["node"], "control-2", "{joined}");
    let sees_two = |agent: &Agent| agent.status()["members"].as_array().unwrap().len() == 2;
    eventually("the nodes see each other", || (sees_two(&first) && sees_two(&second)).then_some(()));
    let twice = first.cli(&["join", &first.listen()]).exits_with(4);
    assert!(twice.out.contains("itself"), "{twice:?}");

    assert_eq!(first.cli(&["remove", "control-2", "-o", "json"]).json()["removed"], true);
    second.exits_with(1);
    assert!(second.log().contains("removed"), "{}", second.log());
    wait_for_event(&first, "control-2 is removed", |event| event["event"] == "removed");
}

#[test]
fn two_of_three_nodes_report_why_they_wait_and_time_out() {
    let env = TestEnv::new();
    let expects = ["--expected-controls", "3", "--form-deadline", "6s"];
    let mut first = env.agent("control-1", &expects);
    let listen = first.listen();
    let mut second = env.agent("control-2", &[&expects[..], &["--discover", &listen]].concat());
    let explained = eventually("the nodes see each other", || {
        let status = second.status();
        status["explanation"].as_str().filter(|text| text.contains("2 of 3")).map(str::to_owned)
    });
    assert!(explained.starts_with("forming"), "{explained}");
    first.exits_with(4);
    second.exits_with(4);
    assert!(first.log().lines().last().unwrap().contains("of 3 expected control nodes"), "{}", first.log());
}
