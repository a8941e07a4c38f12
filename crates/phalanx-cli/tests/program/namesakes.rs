//! Tests of two nodes with the same name, as after cloning a machine. Neither stops the other, and both
//! report the conflict.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use crate::agents::{Agent, Place, eventually, within};
use crate::workers::{Cluster, at_control};

/// How soon a killed and restarted worker must be ready, whatever its store contains. This is shorter than
/// the idle timeout of its old link.
const COMES_BACK: Duration = Duration::from_secs(8);

/// Returns the text of the node's name conflict notice, if it has one.
fn notice(agent: &Agent<'_>) -> Option<String> {
    let status = agent.status();
    let notices = status["notices"].as_array()?;
    let notice = notices.iter().find(|notice| notice["notice"] == "name-twice")?;
    Some(notice["text"].as_str()?.to_owned())
}

/// Waits until the node reports the conflict with both addresses, and asserts that it logs exactly one
/// warning.
fn tells_of(agent: &Agent<'_>, name: &str, addresses: [&str; 2]) {
    eventually("a notice has both addresses", || {
        let text = notice(agent)?;
        (text.contains(&format!("two nodes are called {name}"))
            && addresses.iter().all(|at| text.contains(at)))
        .then_some(())
    });
    agent.wait_until_logged("two nodes are called");
    let log = agent.log();
    let told = log.lines().filter(|line| line.contains("WARN") && line.contains("two nodes are called"));
    assert_eq!(told.count(), 1, "{log}");
}

#[test]
fn a_copied_worker_is_refused_until_the_first_one_is_gone() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let mut task = place.start(&at_control(&["exec", "worker-1"], &["cat"]), Stdio::piped());
    let mut input = task.child().stdin.take().unwrap();
    let mut output = BufReader::new(task.child().stdout.take().unwrap());
    let mut says = |line: &str| {
        input.write_all(line.as_bytes()).unwrap();
        let mut answer = String::new();
        output.read_line(&mut answer).unwrap();
        assert_eq!(answer, line);
    };
    says("before\n");

    let told = ["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen];
    let copy = place.namesake("copy", "worker-1", &told);
    let addresses = [cluster.worker.listen(), copy.listen()];
    for agent in [&copy, &cluster.control, &cluster.worker] {
        tells_of(agent, "worker-1", [&addresses[0], &addresses[1]]);
    }
    says("after\n");
    assert_eq!(cluster.status(), "ready");
    drop((input, output));
    task.end().ends_with(0);

    cluster.worker.signal(Signal::KILL);
    cluster.worker.end();
    within(Duration::from_secs(60), "the clone has taken over the name", || {
        (copy.ask(&["status", "-o", "json"]).json()["ready"] == true).then_some(())
    });
    eventually("the clone's notice is cleared", || notice(&copy).is_none().then_some(()));
}

#[test]
fn a_worker_that_was_killed_is_back_soon_whatever_its_store_knows() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let (data, backup) = (place.path("worker-1.data"), place.path("backup.redb"));
    for story in ["its store", "no store", "a store from a backup", "the store after that"] {
        cluster.worker.signal(Signal::KILL);
        cluster.worker.end();
        let store = data.join("node.redb");
        match story {
            "its store" => drop(fs::copy(&store, &backup).unwrap()),
            "no store" => fs::remove_file(&store).unwrap(),
            "a store from a backup" => drop(fs::copy(&backup, &store).unwrap()),
            _ => {}
        }
        let told = ["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen];
        cluster.worker = place.agent("worker-1", &told);
        within(COMES_BACK, &format!("the worker is back with {story}"), || {
            let said = cluster.worker.ask(&["status", "-o", "json"]);
            (said.code == 0 && said.json()["ready"] == true).then_some(())
        });
        assert_eq!(notice(&cluster.worker), None, "{story}");
    }
}

#[test]
fn two_control_nodes_of_one_name_say_so_and_a_third_one_keeps_the_first() {
    let place = Place::new();
    let first = place.agent("control-1", &[]);
    first.wait_until_ready();
    let listen = first.listen();
    let third = place.agent("control-2", &["--discover", &listen]);
    eventually("the control nodes are connected", || {
        third.status()["explanation"].as_str()?.contains("2 of 2 control nodes").then_some(())
    });
    let through = third.listen();
    let second = place.namesake("copy", "control-1", &["--discover", &through]);
    let addresses = [listen.as_str(), &second.listen()];
    for agent in [&second, &third, &first] {
        tells_of(agent, "control-1", addresses);
    }
    assert!(!third.log().contains("is lost"), "{}", third.log());

    let apart = place.namesake("direct", "control-1", &["--discover", &listen]);
    let addresses = [listen.as_str(), &apart.listen()];
    for agent in [&apart, &first] {
        eventually("both nodes report the conflict after connecting directly", || {
            notice(agent).is_some_and(|text| addresses.iter().all(|at| text.contains(at))).then_some(())
        });
    }
}
