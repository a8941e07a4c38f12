//! Tests of two nodes with the same name, as after cloning a machine. Neither stops the other, and both
//! report the conflict.

use std::fs;
use std::io::{BufRead, Write};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use crate::agents::{Agent, TestEnv, eventually, within};
use crate::workers::{Cluster, via_control};

/// How soon a killed and restarted worker must be ready, whatever its store contains. This is shorter than
/// the time after which the killed process's link would be closed as idle.
const RESTART_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns the text of the node's name conflict notice, if it has one.
fn notice(agent: &Agent) -> Option<String> {
    let status = agent.status();
    let notices = status["notices"].as_array()?;
    let notice = notices.iter().find(|notice| notice["notice"] == "name-twice")?;
    Some(notice["text"].as_str()?.to_owned())
}

/// Waits until the node reports the conflict with both addresses, and asserts that it logs exactly one
/// warning.
fn wait_for_conflict(agent: &Agent, name: &str, addresses: [&str; 2]) {
    eventually("a notice has both addresses", || {
        let text = notice(agent)?;
        (text.contains(&format!("two nodes are called {name}"))
            && addresses.iter().all(|at| text.contains(at)))
        .then_some(())
    });
    agent.wait_until_logged("two nodes are called");
    let log = agent.log();
    let warnings = log.lines().filter(|line| line.contains("WARN") && line.contains("two nodes are called"));
    assert_eq!(warnings.count(), 1, "{log}");
}

#[test]
fn cloned_worker_is_refused_until_the_original_is_gone() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let mut task = env.start(&via_control(&["exec", "worker-1"], &["cat"]), Stdio::piped());
    let mut input = task.child().stdin.take().unwrap();
    let mut output = task.child().take_stdout();
    let mut assert_echo = |line: &str| {
        input.write_all(line.as_bytes()).unwrap();
        let mut echoed = String::new();
        output.read_line(&mut echoed).unwrap();
        assert_eq!(echoed, line);
    };
    assert_echo("before\n");

    let role = ["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen];
    let clone = env.agent_as("copy", "worker-1", &role);
    let addresses = [cluster.worker.listen(), clone.listen()];
    for agent in [&clone, &cluster.control, &cluster.worker] {
        wait_for_conflict(agent, "worker-1", [&addresses[0], &addresses[1]]);
    }
    assert_echo("after\n");
    assert_eq!(cluster.status(), "ready");
    drop((input, output));
    task.wait().exits_with(0);

    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    within(Duration::from_secs(60), "the clone has taken over the name", || {
        (clone.cli(&["status", "-o", "json"]).json()["ready"] == true).then_some(())
    });
    eventually("the clone's notice is cleared", || notice(&clone).is_none().then_some(()));
}

#[test]
fn killed_worker_rejoins_quickly_with_any_store() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let (data, backup) = (env.path("worker-1.data"), env.path("backup.redb"));
    for case in ["its store", "no store", "a store from a backup", "the store after that"] {
        cluster.worker.signal(Signal::KILL);
        cluster.worker.wait();
        let store = data.join("node.redb");
        match case {
            "its store" => drop(fs::copy(&store, &backup).unwrap()),
            "no store" => fs::remove_file(&store).unwrap(),
            "a store from a backup" => drop(fs::copy(&backup, &store).unwrap()),
            _ => {}
        }
        let role = ["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen];
        cluster.worker = env.agent("worker-1", &role);
        within(RESTART_TIMEOUT, &format!("the worker is back with {case}"), || {
            let output = cluster.worker.cli(&["status", "-o", "json"]);
            (output.code == 0 && output.json()["ready"] == true).then_some(())
        });
        assert_eq!(notice(&cluster.worker), None, "{case}");
    }
}

#[test]
fn control_nodes_report_a_name_conflict_and_peers_keep_the_original() {
    let env = TestEnv::with_debug_logs();
    let first = env.agent("control-1", &[]);
    first.wait_until_ready();
    let listen = first.listen();
    let third = env.agent("control-2", &["--discover", &listen]);
    eventually("the control nodes are connected", || {
        third.status()["explanation"].as_str()?.contains("2 of 2 control nodes").then_some(())
    });
    let through = third.listen();
    let second = env.agent_as("copy", "control-1", &["--discover", &through]);
    let addresses = [listen.as_str(), &second.listen()];
    for agent in [&second, &third, &first] {
        wait_for_conflict(agent, "control-1", addresses);
    }
    assert!(!third.log().contains("is lost"), "{}", third.log());

    let apart = env.agent_as("direct", "control-1", &["--discover", &listen]);
    let addresses = [listen.as_str(), &apart.listen()];
    for agent in [&apart, &first] {
        eventually("both nodes report the conflict after connecting directly", || {
            notice(agent).is_some_and(|text| addresses.iter().all(|at| text.contains(at))).then_some(())
        });
    }
}
