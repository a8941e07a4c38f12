//! Follows the procedures of the state guide on strict clusters. Each start of a node gives it a new address.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use crate::agents::{Agent, TestEnv, eventually};
use crate::cluster::{http, probe_address};
use crate::state::{apply, job_counts, voters, wait_for_findings, wait_for_state};

/// Starts a strict node, and waits until it responds.
fn start(env: &TestEnv, node: &str, peer: Option<&Agent>) -> Agent {
    let agent = match peer {
        Some(peer) => env.agent(node, &["--strict-state", "--discover", &peer.listen()]),
        None => env.agent(node, &["--strict-state"]),
    };
    agent.listen();
    agent
}

fn stop(mut agent: Agent) {
    agent.signal(Signal::TERM);
    agent.exits_with(0);
}

fn wait_for_voters(agent: &Agent, count: usize) {
    wait_for_state(agent, &format!("{count} nodes vote"), |it| {
        (voters(it, true), voters(it, false)) == (count, 0)
    });
    agent.cli(&["status", "--writable", "--wait", "1m"]).exits_with(0);
}

/// Repeats a command that is refused until the node has noticed a failure or finished an election.
fn repeat(agent: &Agent, command: &[&str]) {
    eventually(&command.join(" "), || agent.cli(command).with_code(0));
}

fn assert_waits(agent: &Agent) {
    assert!(agent.status()["explanation"].as_str().unwrap().contains("phalanx state create"));
    agent.cli(&["status", "--ready"]).exits_with(1);
    agent.cli(&["status", "--writable"]).exits_with(1);
}

/// Starts three empty nodes as the Kubernetes manifests do, and applies the job `web`.
fn start_three() -> (TestEnv, [Agent; 3]) {
    let mut env = TestEnv::new();
    env.variables.push(("PHALANX_STRICT_STATE", "true".to_owned()));
    let (c1, [c2, c3]) = crate::state::start_group(&env, ["c1", "c2", "c3"]);
    apply(&env, &c1, "web", 1);
    (env, [c1, c2, c3])
}

#[test]
fn machine_is_restored_and_replaced_and_the_cluster_shrinks() {
    let (env, [c1, c2, c3]) = start_three();
    let status = c1.cli(&["status"]).out;
    assert!(status.contains("(strict)") && status.contains("tolerates 1 failure"), "{status}");
    assert!(c1.cli(&["state", "create"]).exits_with(1).err.contains("already has"));

    stop(c3);
    fs::remove_file(env.path("c3.data/node.redb.state")).unwrap();
    let c3 = start(&env, "c3", Some(&c1));
    wait_for_voters(&c3, 3);

    let c4 = start(&env, "c4", Some(&c1));
    c4.cli(&["status", "--writable", "--wait", "1m"]).exits_with(0);
    drop(c3);
    repeat(&c1, &["remove", "c3"]);
    wait_for_voters(&c4, 3);

    for (node, mut agent) in [("c1", c1), ("c2", c2)] {
        c4.cli(&["remove", node]).exits_with(0);
        agent.wait();
        wait_for_voters(&c4, 1);
    }
    assert_eq!(job_counts(&c4), json!({"web": 1}));
}

#[test]
fn cluster_shuts_down_moves_and_loses_two_of_three() {
    let (env, nodes) = start_three();
    nodes.into_iter().for_each(stop);
    let c1 = start(&env, "c1", None);
    let c2 = start(&env, "c2", Some(&c1));
    c1.cli(&["status", "--writable", "--wait", "1m"]).exits_with(0);
    apply(&env, &c1, "moved", 2);

    drop(c2);
    c1.cli(&["status", "--writable"]).exits_with(1);
    c1.cli(&["status", "--ready"]).exits_with(0);
    repeat(&c1, &["recover"]);
    wait_for_voters(&c1, 1);
    assert_eq!(job_counts(&c1), json!({"web": 1, "moved": 2}));
}

#[test]
fn mqtt_probe_fails_without_a_quorum() {
    let mut env = TestEnv::new();
    for (name, value) in
        [("PHALANX_STRICT_STATE", "true"), ("PHALANX_MQTT", "127.0.0.1:0"), ("PHALANX_PROBE", "127.0.0.1:0")]
    {
        env.variables.push((name, value.to_owned()));
    }
    let (c1, others) = crate::state::start_group(&env, ["c1", "c2", "c3"]);
    let probe = probe_address(&c1);
    let has_status = |path, status| http(&probe, path).starts_with(&format!("HTTP/1.1 {status}"));
    eventually("the node serves MQTT", || has_status("/ready/mqtt", 200).then_some(()));

    drop::<[Agent; 2]>(others);
    eventually("the node refuses MQTT", || has_status("/ready/mqtt", 503).then_some(()));
    assert!(has_status("/ready", 200));
}

#[test]
fn node_without_state_waits_for_a_snapshot() {
    let env = TestEnv::new();
    let (mut node, file) = (env.agent("c1", &[]), env.path("c1.data/node.redb.state"));
    node.wait_until_ready();
    apply(&env, &node, "web", 1);
    node.cli(&["snapshot", "save", "a.snap"]).exits_with(0);
    let restore = |node: &Agent| {
        assert_waits(node);
        wait_for_findings(node, &json!([["state-missing", ["c1"]]]));
        node.cli(&["snapshot", "restore", "a.snap"]).exits_with(0);
        wait_for_voters(node, 1);
        assert_eq!(job_counts(node), json!({"web": 1}));
    };
    for is_deleted in [false, true] {
        stop(node);
        if is_deleted { fs::remove_file(&file) } else { fs::write(&file, "") }.unwrap();
        node = env.agent("c1", &[]);
        restore(&node);
    }
    assert!(node.cli(&["doctor"]).err.contains("phalanx state strict"));
    assert!(node.cli(&["state", "strict"]).exits_with(0).err.contains("strict-state"));
    wait_for_findings(&node, &json!([["state-node-not-strict", ["c1"]]]));

    stop(node);
    fs::File::options().write(true).open(&file).unwrap().set_len(5_000).unwrap();
    let node = start(&env, "c1", None);
    assert!(node.status()["cluster_state"]["storage_error"].is_string());
    node.cli(&["state", "create"]).exits_with(1);
    drop(node);
    fs::remove_dir_all(env.path("c1.data")).unwrap();
    restore(&start(&env, "c1", None));
}

#[test]
fn fork_is_resolved_in_favor_of_the_side_without_a_leader() {
    let env = TestEnv::new();
    let (c1, file) = (start(&env, "c1", None), env.path("c1.data/node.redb.state"));
    assert_waits(&c1);
    c1.cli(&["state", "create"]).exits_with(0);
    stop(c1);
    let backup = fs::read(&file).unwrap();
    let c1 = start(&env, "c1", None);
    let c2 = start(&env, "c2", Some(&c1));
    wait_for_voters(&c2, 1);
    apply(&env, &c2, "right", 1);
    stop(c2);
    stop(c1);
    fs::write(&file, backup).unwrap();
    let c1 = start(&env, "c1", None);
    wait_for_voters(&c1, 1);
    apply(&env, &c1, "wrong", 1);

    let c2 = start(&env, "c2", Some(&c1));
    wait_for_state(&c1, "the fork blocks the node", |state| state["blocked"].is_string());
    assert!(c1.cli(&["vault", "ls"]).exits_with(1).err.contains("different histories"));
    assert!(c1.cli(&["doctor"]).exits_with(1).out.contains("state-forked"));
    assert!(c2.cli(&["state", "keep"]).exits_with(1).err.contains("phalanx recover"));
    repeat(&c2, &["recover"]);
    c2.cli(&["state", "keep"]).exits_with(0);
    wait_for_findings(&c1, &json!([["state-writes-discarded", ["c1"]]]));
    assert_eq!(job_counts(&c1), json!({"right": 1}));

    let conflicts = c1.cli(&["state", "conflicts", "-o", "json"]).json();
    c1.cli(&["state", "conflicts", "--clear"]).exits_with(0);
    wait_for_findings(&c1, &json!([]));
    c1.cli(&["snapshot", "restore", conflicts["conflicts"][0]["value"].as_str().unwrap()]).exits_with(0);
    assert_eq!(job_counts(&c1), json!({"right": 1, "wrong": 1}));
}

#[test]
fn nodes_are_wiped_in_turn_as_soon_as_each_is_ready() {
    let (env, agents) = start_three();
    let mut agents = Vec::from(agents);

    for node in ["c1", "c2", "c3"] {
        drop(agents.remove(0));
        fs::remove_dir_all(env.path(&format!("{node}.data"))).unwrap();

        let agent = start(&env, node, agents.first());
        agent.cli(&["status", "--ready", "--wait", "1m"]).exits_with(0);
        agents.push(agent);
    }

    wait_for_voters(&agents[0], 3);
    assert_eq!(job_counts(&agents[0]), json!({"web": 1}));
}

#[test]
fn removed_node_refuses_to_start_until_its_record_is_deleted() {
    let mut env = TestEnv::new();
    env.variables.push(("PHALANX_STAY_REMOVED", "true".to_owned()));
    let (c1, [_c2, mut c3]) = crate::state::start_group(&env, ["c1", "c2", "c3"]);

    c1.cli(&["remove", "c3"]).exits_with(0);
    c3.exits_with(2);
    env.agent("c3", &[]).exits_with(2);

    fs::remove_file(env.path("c3.data/removed")).unwrap();
    let _c3 = env.agent("c3", &["--discover", &c1.listen()]);
    wait_for_voters(&c1, 3);
}
