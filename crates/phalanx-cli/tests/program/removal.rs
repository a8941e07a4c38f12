//! Tests that `phalanx remove` keeps the files of batches, or names those that are lost.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use crate::agents::{Agent, CommandOutput, TestEnv, eventually};

const BYTES: usize = 600_000;

fn cli(agent: &Agent, line: &str) -> CommandOutput {
    agent.cli(&line.split(' ').collect::<Vec<_>>())
}

/// Starts the node `c1`, which has the files of the batch `copy`.
fn start_with_results(env: &TestEnv) -> Agent {
    let root = env.directory.to_str().unwrap();
    let node = env.agent("c1", &["--drivers.process.programs", "cp", "--drivers.process.roots", root]);
    node.wait_until_ready();
    fs::create_dir(env.path("in")).unwrap();
    fs::write(env.path("in/a"), "a".repeat(BYTES)).unwrap();
    cli(&node, "batch run --name copy --each in --detach -- cp {in} {out}").exits_with(0);
    cli(&node, "batch wait copy").exits_with(0);
    node
}

fn join(env: &TestEnv, name: &str, peer: &Agent) -> Agent {
    let node = env.agent(name, &["--discover", &peer.listen()]);
    cli(&node, "status --writable --wait 1m").exits_with(0);
    for agent in [peer, &node] {
        eventually("both nodes are active members", || {
            let members = agent.status()["members"].take();
            members.as_array().unwrap().iter().filter(|it| it["state"] == "active").count() == 2
        });
    }
    node
}

fn assert_has_results(env: &TestEnv, node: &Agent) {
    cli(node, "status --writable --wait 1m").exits_with(0);
    cli(node, "batch get copy out").exits_with(0);
    assert!(fs::read_to_string(env.path("out/a")).unwrap() == "a".repeat(BYTES));
}

#[test]
fn running_node_hands_over_its_files() {
    let env = TestEnv::new();
    let mut old = start_with_results(&env);
    cli(&old, "state strict").exits_with(0);
    let new = join(&env, "c2", &old);
    assert!(cli(&old, "remove c1").exits_with(1).err.contains("another control node"));

    let removed = cli(&new, "remove c1 -o json").exits_with(0);
    assert_eq!(removed.json(), json!({"node": "c1", "removed": true}));
    assert!(removed.err.contains("other control nodes have its files"), "{}", removed.err);
    assert_eq!(cli(&new, "state -o json").json()["leader"], "c2");
    old.wait();
    assert_has_results(&env, &new);
}

#[test]
fn login_removes_the_node_that_it_connects_to() {
    let env = TestEnv::new();
    let mut old = start_with_results(&env);
    cli(&old, "state strict").exits_with(0);
    cli(&old, "invite operator ada --role admin --out invitation").exits_with(0);
    env.run(&["login", "invitation"]).exits_with(0);
    let new = join(&env, "c2", &old);

    env.run(&["remove", "c1"]).exits_with(0);
    old.wait();
    assert_has_results(&env, &new);
}

#[test]
fn node_stays_if_no_other_has_a_disk() {
    let env = TestEnv::new();
    let old = start_with_results(&env);
    let new = env.agent_in_memory("c2", &["--discover", &old.listen()]);
    cli(&new, "status --writable --wait 1m").exits_with(0);

    let refused = cli(&new, "remove c1").exits_with(1);
    assert!(refused.err.contains("c1 was not removed") && refused.err.contains("data-dir"), "{refused:?}");
    assert_has_results(&env, &old);
}

#[test]
fn loss_is_named_and_undone_by_starting_the_node() {
    let env = TestEnv::new();
    let mut old = start_with_results(&env);
    let new = join(&env, "c2", &old);
    old.signal(Signal::TERM);
    old.exits_with(0);
    for pack in fs::read_dir(env.path("c2.data/node.redb.packs")).unwrap() {
        fs::remove_file(pack.unwrap().path()).unwrap();
    }
    for index in fs::read_dir(env.path("c2.data/node.redb.chunks")).unwrap() {
        fs::remove_file(index.unwrap().path()).unwrap();
    }
    cli(&new, "status --writable --wait 1m").exits_with(0);

    let removed = eventually("c1 is removed", || cli(&new, "remove c1 -o json").with_code(0));
    assert_eq!(removed.json()["lost"], json!(["copy"]));
    assert!(removed.err.contains("files of copy are lost"), "{}", removed.err);

    let mut old = join(&env, "c1", &new);
    cli(&new, "remove c1").exits_with(0);
    old.wait();
    assert_has_results(&env, &new);
}
