//! Tests of policy changes, and of recovery from lost disks and lost metadata.

use std::fs;

use serde_json::{Value, json};

use crate::agents::{Agent, Place, eventually};

/// Starts a control node that workers find through the registry directory.
fn control<'p>(place: &'p Place, name: &str) -> Agent<'p> {
    let control = place.agent(name, &["--discover", &registry(place)]);
    control.wait_until_ready();
    control
}

fn registry(place: &Place) -> String {
    format!("phalanx://{};discover=registry", place.path("nodes").display())
}

fn worker<'p>(place: &'p Place, name: &str) -> Agent<'p> {
    let folder = place.path(&format!("disk-{name}"));
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &registry(place)];
    let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let worker = place.agent(name, &[&role[..], &data].concat());
    worker.wait_until_ready();
    worker
}

fn put(place: &Place, control: &Agent<'_>, object: &str) {
    fs::write(place.path("input"), object).unwrap();
    control.ask(&["data", "put", object, "input"]).ends_with(0);
}

/// Waits until `data show` reports the set in this state.
fn shown(control: &Agent<'_>, state: &str) -> Value {
    eventually(state, || {
        let shown: Value =
            serde_json::from_str(&control.ask(&["data", "show", "s", "-o", "json"]).out).ok()?;
        (shown["state"] == state).then_some(shown)
    })
}

#[test]
fn a_change_keeps_the_other_settings() {
    let place = Place::new();
    let control = control(&place, "control");
    let create = |more: &[&str]| control.ask(&[&["data", "create", "s", "-o", "json"], more].concat()).json();
    let mut expected = create(&[
        "--copies=2",
        "--keep=30d",
        "--spread=zone",
        "--where=site=eu",
        "--rank=cpu",
        "--replace-after=1h",
    ]);
    control.ask(&["data", "move", "s", "--from", "old"]).ends_with(0);
    (expected["copies"], expected["avoided"]) = (json!(3), json!(["old"]));
    assert_eq!(create(&["--change", "--copies=3"]), expected);
    (expected["keep_seconds"], expected["spread"]) = (Value::Null, Value::Null);
    create(&["--change", "--unset=keep,spread"]);
    assert_eq!(control.ask(&["data", "ls", "-o", "json"]).json(), json!([expected]));
}

#[test]
fn a_set_that_is_created_again_takes_writes_and_starts_empty() {
    let place = Place::new();
    let (control, _worker) = (control(&place, "control"), worker(&place, "a"));
    control.ask(&["data", "create", "s", "--copies=1"]).ends_with(0);
    put(&place, &control, "s/old");
    control.ask(&["data", "rm", "s", "--set"]).ends_with(0);
    assert!(control.ask(&["data", "adopt", "s"]).err.contains("it was removed"));
    control.ask(&["data", "create", "s", "--copies=1"]).ends_with(0);
    put(&place, &control, "s/new");
    control.ask(&["data", "get", "s/old"]).ends_with(3);
    assert_eq!(control.ask(&["data", "ls", "s", "-o", "json"]).json()["name"], "new");
}

#[test]
fn an_emptied_last_replica_is_unavailable_until_the_loss_is_accepted() {
    let place = Place::new();
    let (control, first) = (control(&place, "control"), worker(&place, "a"));
    control.ask(&["data", "create", "s", "--copies=1"]).ends_with(0);
    put(&place, &control, "s/lost");
    drop(first);
    fs::remove_dir_all(place.path("disk-a")).unwrap();
    let _worker = worker(&place, "a");
    eventually("the worker responds", || {
        (shown(&control, "unavailable")["workers"][0]["filling"] == 64).then_some(())
    });
    control.ask(&["data", "ls", "s"]).ends_with(1);
    control.ask(&["data", "accept-loss", "s"]).ends_with(0);
    shown(&control, "healthy");
    assert_eq!(control.ask(&["data", "ls", "s", "-o", "json"]).ends_with(0).out, "");
}

#[test]
fn a_set_is_adopted_after_the_control_node_has_lost_its_directory() {
    let place = Place::new();
    let (first, _worker) = (control(&place, "control"), worker(&place, "a"));
    first.ask(&["data", "create", "s", "--copies=1", "--keep=30d"]).ends_with(0);
    put(&place, &first, "s/kept");
    drop(first);
    fs::remove_dir_all(place.path("control.data")).unwrap();
    let control = control(&place, "control");
    let orphan = eventually("the worker is back", || {
        control.ask(&["data", "adopt", "-o", "json"]).json().get(0).cloned()
    });
    assert_eq!((&orphan["set"], &orphan["objects"]), (&json!("s"), &json!(1)));
    assert!(control.ask(&["doctor"]).ends_with(1).out.contains("data-orphaned"));
    control.ask(&["data", "adopt", "other"]).ends_with(3);
    let warnings = control.ask(&["data", "adopt", "s"]).ends_with(0).err;
    assert!(warnings.contains("--replicas 1") && warnings.contains("--change --keep 30days"), "{warnings}");
    let shown = shown(&control, "healthy");
    assert_eq!((&shown["copies"], &shown["keep_seconds"]), (&json!(1), &Value::Null));
    assert_eq!(control.ask(&["data", "get", "s/kept"]).out, "s/kept");
}

#[test]
fn acknowledged_changes_of_a_set_survive_a_crash() {
    let place = Place::new();
    let mut node = control(&place, "control");
    for change in [
        &["create", "s", "--keep=1h"][..],
        &["create", "s", "--change", "--unset=keep"],
        &["rm", "s", "--set"],
    ] {
        node.ask(&[&["data"], change].concat()).ends_with(0);
        let sets = node.ask(&["data", "ls", "-o", "json"]).json();
        drop(node);
        node = control(&place, "control");
        assert_eq!(node.ask(&["data", "ls", "-o", "json"]).json(), sets, "{change:?}");
    }
}

#[test]
fn empty_shards_are_found_after_the_control_node_is_rolled_back() {
    let place = Place::new();
    let (first, _old) = (control(&place, "control"), worker(&place, "a"));
    first.ask(&["data", "create", "s", "--copies=1"]).ends_with(0);
    shown(&first, "healthy");
    // Repeating the command also persists the replica sets.
    first.ask(&["data", "create", "s", "--copies=1"]).ends_with(0);
    drop(first);
    let store = place.path("control.data/node.redb");
    let backup = fs::read(&store).unwrap();
    let first = control(&place, "control");
    let _new = worker(&place, "b");
    first.ask(&["data", "move", "s", "--from", "a"]).ends_with(0);
    drop(first);
    fs::write(&store, backup).unwrap();
    shown(&control(&place, "control"), "healthy");
}
