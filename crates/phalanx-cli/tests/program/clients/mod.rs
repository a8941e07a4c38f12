//! Tests with real MQTT clients from Debian packages. A hundred clients are spread over three control nodes,
//! one of which is stopped and one killed.

mod shared;
mod websocket;

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::agents::{Agent, TestEnv, eventually, within};
use rustix::process::Signal;
use serde_json::Value;
use test_kit::{Process, TimedReader, free_port};

/// How long the other nodes may keep routes to a node that has stopped or died.
const ROUTE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The system's Python interpreter, for which Debian installs the Paho MQTT package.
const PYTHON: &str = "/usr/bin/python3";

fn control(env: &TestEnv, node: &str, port: u16) -> Agent {
    let registry = format!("phalanx://{};discover=registry", env.path("nodes").display());
    let listen = format!("127.0.0.1:{port}");
    let cluster_args = ["--expected-controls", "3", "--discover", &registry];
    env.agent(node, &[&cluster_args[..], &["--mqtt", &listen, "--mqtt-open"]].concat())
}

/// A Python process that runs many MQTT clients and takes commands on standard input.
struct Fleet {
    _process: Process,
    commands: ChildStdin,
    replies: BufReader<TimedReader<ChildStdout>>,
}

impl Fleet {
    fn start(script: &str, ports: &[u16], ready: usize) -> Self {
        let script = format!("{}/tests/program/clients/{script}", env!("CARGO_MANIFEST_DIR"));
        let mut command = Command::new(PYTHON);
        command.arg(script).args(ports.iter().map(u16::to_string));
        let mut child = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
        let commands = child.stdin.take().unwrap();
        let replies = child.take_stdout();
        let mut fleet = Self { _process: child, commands, replies };
        assert_eq!(fleet.read_reply()["ready"], ready);
        fleet
    }

    fn read_reply(&mut self) -> Value {
        let mut line = String::new();
        self.replies.read_line(&mut line).unwrap();
        serde_json::from_str(&line).expect("the Python clients reply with a line of JSON")
    }

    fn request(&mut self, command: &str) -> Value {
        writeln!(self.commands, "{command}").unwrap();
        self.read_reply()
    }
}

/// Starts ten `mosquitto_sub` processes, each of which exits after `count` messages.
fn start_subscribers(ports: &[u16], count: usize) -> Vec<Process> {
    let start = |at: usize| {
        let port = ports[at % ports.len()].to_string();
        let mut command = Command::new("mosquitto_sub");
        command.args(["-p", &port, "-q", "1", "-t", "fleet/+/1", "-C", &count.to_string(), "-W", "120"]);
        Process::spawn(command.stdout(Stdio::piped())).unwrap()
    };
    (0..10).map(start).collect()
}

/// Returns the JSON output of an `ls` command. Ignores the exit code, because a node that just went down may
/// not respond.
fn list(agent: &Agent, arguments: &[&str]) -> Value {
    serde_json::from_str(&agent.cli(&[arguments, &["ls", "-o", "json"]].concat()).out).unwrap()
}

/// Returns the number of routes that `node` has to subscribers on other control nodes.
fn remote_routes(agent: &Agent, node: &str) -> u64 {
    let listed = list(agent, &["topic"]);
    let mut nodes = listed["nodes"].as_array().unwrap().iter();
    nodes.find(|entry| entry["node"] == node).unwrap()["routes_of_others"].as_u64().unwrap()
}

/// Returns the number of MQTT clients in the whole cluster.
fn clients(agent: &Agent) -> usize {
    list(agent, &["mqtt"])["clients"].as_array().unwrap().len()
}

#[test]
#[ignore = "needs: paho, mosquitto_sub"]
fn clients_receive_all_acknowledged_messages_and_routes_to_dead_nodes_are_removed() {
    let env = TestEnv::new();
    let ports = [(); 3].map(|()| free_port());
    let names = ["control-1", "control-2", "control-3"];
    let mut agents: Vec<Agent> =
        names.iter().zip(ports).map(|(node, port)| control(&env, node, port)).collect();
    agents.iter().for_each(Agent::wait_until_ready);

    let subscribers = start_subscribers(&ports, 40 * 5);
    eventually("the mosquitto clients are connected", || (clients(&agents[0]) == 10).then_some(()));
    let mut fleet = Fleet::start("fleet.py", &ports, 50);
    assert_eq!(fleet.request("publish 5")["acknowledged"], 40 * 5 * 2);
    let got = fleet.request("check");
    assert_eq!((&got["subscribers"], &got["lacking"], &got["twice"]), (&50.into(), &0.into(), &0.into()));
    for subscriber in subscribers {
        let output = subscriber.output().unwrap();
        let mut lines: Vec<&[u8]> = output.stdout.trim_ascii().split(|byte| *byte == b'\n').collect();
        lines.sort_unstable();
        lines.dedup();
        assert_eq!(
            (output.status.code(), lines.len()),
            (Some(0), 200),
            "every message must arrive, apart from duplicates"
        );
    }

    assert_eq!(remote_routes(&agents[0], names[0]), 4, "two filters on each of the two other nodes");
    agents[1].signal(Signal::TERM);
    agents[2].signal(Signal::KILL);
    agents[1].exits_with(0);
    within(ROUTE_REMOVAL_TIMEOUT, "the routes to both stopped nodes are removed", || {
        (remote_routes(&agents[0], names[0]) == 0).then_some(())
    });
    let late = fleet.request(&format!("publish-at {} 20", ports[0]));
    assert_eq!(late["acknowledged"], 40, "publishers must not wait for a node that is gone");
    let got = fleet.request("check");
    assert_eq!((&got["subscribers"], &got["lacking"], &got["twice"]), (&17.into(), &0.into(), &0.into()));
}

#[test]
#[ignore = "slow: waits for a failover in real time; needs: paho, mosquitto_sub"]
fn sessions_follow_their_clients_when_one_node_dies_and_one_leaves() {
    let env = TestEnv::new();
    let ports = [(); 3].map(|()| free_port());
    let names = ["control-1", "control-2", "control-3"];
    let mut agents: Vec<Agent> =
        names.iter().zip(ports).map(|(node, port)| control(&env, node, port)).collect();
    agents.iter().for_each(Agent::wait_until_ready);

    let mut fleet = Fleet::start("wanderers.py", &ports, 100);
    assert_eq!(fleet.request("wander 3")["sessions"], 400);

    agents[2].signal(Signal::KILL);
    let left_behind = fleet.request(&format!("killed {}", ports[2]))["left_behind"].as_u64().unwrap();
    assert!((30..40).contains(&left_behind), "{left_behind}");
    assert_eq!(fleet.request("wills"), serde_json::json!({ "wills": 10, "most": 1 }));

    fleet.request("wander 1");
    agents[1].signal(Signal::TERM);
    fleet.request(&format!("left {}", ports[1]));
    agents[1].exits_with(0);

    let got = fleet.request("check");
    assert!(got["acknowledged"].as_u64().unwrap() > 1_000, "{got}");
    assert_eq!((&got["lacking"], &got["twice"]), (&0.into(), &0.into()), "{got}");
    assert_eq!(got["without_session"], 0, "{got}");
}
