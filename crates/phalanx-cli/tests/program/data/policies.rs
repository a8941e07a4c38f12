//! Tests of policy changes, and of recovery from lost disks and lost metadata.

use std::fs;

use serde_json::{Value, json};

use crate::agents::{Agent, TestEnv, eventually};

/// Starts a control node that workers find through the registry directory.
fn control(env: &TestEnv, name: &str) -> Agent {
    let control = env.agent(name, &["--discover", &registry(env)]);
    control.wait_until_ready();
    control
}

fn registry(env: &TestEnv) -> String {
    format!("phalanx://{};discover=registry", env.path("nodes").display())
}

fn worker(env: &TestEnv, name: &str) -> Agent {
    let dir = env.path(&format!("disk-{name}"));
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &registry(env)];
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let worker = env.agent(name, &[&role[..], &data].concat());
    worker.wait_until_ready();
    worker
}

fn put(env: &TestEnv, control: &Agent, object: &str) {
    fs::write(env.path("input"), object).unwrap();
    control.cli(&["data", "put", object, "input"]).exits_with(0);
}

/// Waits until `data show` reports that the data set is in this state.
fn wait_for_state(control: &Agent, state: &str) -> Value {
    eventually(state, || {
        let description: Value =
            serde_json::from_str(&control.cli(&["data", "show", "s", "-o", "json"]).out).ok()?;
        (description["state"] == state).then_some(description)
    })
}

#[test]
fn policy_change_keeps_the_other_settings() {
    let env = TestEnv::new();
    let control = control(&env, "control");
    let create = |more: &[&str]| control.cli(&[&["data", "create", "s", "-o", "json"], more].concat()).json();
    let mut expected = create(&[
        "--copies=2",
        "--keep=30d",
        "--spread=zone",
        "--where=site=eu",
        "--rank=cpu",
        "--replace-after=1h",
    ]);
    control.cli(&["data", "move", "s", "--from", "old"]).exits_with(0);
    (expected["copies"], expected["avoided"]) = (json!(3), json!(["old"]));
    assert_eq!(create(&["--change", "--copies=3"]), expected);
    (expected["keep_seconds"], expected["spread"]) = (Value::Null, Value::Null);
    create(&["--change", "--unset=keep,spread"]);
    assert_eq!(control.cli(&["data", "ls", "-o", "json"]).json(), json!([expected]));
}

#[test]
fn recreated_set_starts_empty_and_accepts_writes() {
    let env = TestEnv::new();
    let (control, _worker) = (control(&env, "control"), worker(&env, "a"));
    control.cli(&["data", "create", "s", "--copies=1"]).exits_with(0);
    put(&env, &control, "s/old");
    control.cli(&["data", "rm", "s", "--set"]).exits_with(0);
    assert!(control.cli(&["data", "adopt", "s"]).err.contains("it was removed"));
    control.cli(&["data", "create", "s", "--copies=1"]).exits_with(0);
    put(&env, &control, "s/new");
    control.cli(&["data", "get", "s/old"]).exits_with(3);
    assert_eq!(control.cli(&["data", "ls", "s", "-o", "json"]).json()["name"], "new");
}

#[test]
fn an_emptied_last_replica_is_unavailable_until_the_loss_is_accepted() {
    let env = TestEnv::new();
    let (control, first) = (control(&env, "control"), worker(&env, "a"));
    control.cli(&["data", "create", "s", "--copies=1"]).exits_with(0);
    put(&env, &control, "s/lost");
    drop(first);
    fs::remove_dir_all(env.path("disk-a")).unwrap();
    let _worker = worker(&env, "a");
    eventually("the worker responds", || {
        (wait_for_state(&control, "unavailable")["workers"][0]["filling"] == 64).then_some(())
    });
    control.cli(&["data", "ls", "s"]).exits_with(1);
    control.cli(&["data", "accept-loss", "s"]).exits_with(0);
    wait_for_state(&control, "healthy");
    assert_eq!(control.cli(&["data", "ls", "s", "-o", "json"]).exits_with(0).out, "");
}

#[test]
fn a_set_is_adopted_after_the_control_node_has_lost_its_directory() {
    let env = TestEnv::new();
    let (first, _worker) = (control(&env, "control"), worker(&env, "a"));
    first.cli(&["data", "create", "s", "--copies=1", "--keep=30d"]).exits_with(0);
    put(&env, &first, "s/kept");
    drop(first);
    fs::remove_dir_all(env.path("control.data")).unwrap();
    let control = control(&env, "control");
    let orphan = eventually("the worker is back", || {
        control.cli(&["data", "adopt", "-o", "json"]).json().get(0).cloned()
    });
    assert_eq!((&orphan["set"], &orphan["objects"]), (&json!("s"), &json!(1)));
    assert!(control.cli(&["doctor"]).exits_with(1).out.contains("data-orphaned"));
    control.cli(&["data", "adopt", "other"]).exits_with(3);
    let warnings = control.cli(&["data", "adopt", "s"]).exits_with(0).err;
    assert!(warnings.contains("--replicas 1") && warnings.contains("--change --keep 30days"), "{warnings}");
    let shown = wait_for_state(&control, "healthy");
    assert_eq!((&shown["copies"], &shown["keep_seconds"]), (&json!(1), &Value::Null));
    assert_eq!(control.cli(&["data", "get", "s/kept"]).out, "s/kept");
}

#[test]
fn acknowledged_changes_of_a_set_survive_a_crash() {
    let env = TestEnv::new();
    let mut node = control(&env, "control");
    for change in [
        &["create", "s", "--keep=1h"][..],
        &["create", "s", "--change", "--unset=keep"],
        &["rm", "s", "--set"],
    ] {
        node.cli(&[&["data"], change].concat()).exits_with(0);
        let sets = node.cli(&["data", "ls", "-o", "json"]).json();
        drop(node);
        node = control(&env, "control");
        assert_eq!(node.cli(&["data", "ls", "-o", "json"]).json(), sets, "{change:?}");
    }
}

#[test]
fn empty_shards_are_found_after_the_control_node_is_rolled_back() {
    let env = TestEnv::new();
    let (first, _old) = (control(&env, "control"), worker(&env, "a"));
    first.cli(&["data", "create", "s", "--copies=1"]).exits_with(0);
    wait_for_state(&first, "healthy");
    // Repeating the command also persists the replica sets.
    first.cli(&["data", "create", "s", "--copies=1"]).exits_with(0);
    drop(first);
    let store = env.path("control.data/node.redb");
    let backup = fs::read(&store).unwrap();
    let first = control(&env, "control");
    let _new = worker(&env, "b");
    first.cli(&["data", "move", "s", "--from", "a"]).exits_with(0);
    drop(first);
    fs::write(&store, backup).unwrap();
    wait_for_state(&control(&env, "control"), "healthy");
}
