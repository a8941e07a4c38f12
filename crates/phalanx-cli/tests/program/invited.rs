//! Tests of invited workers: joining, restarting, protection of their name, and revocation.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, Place, eventually, within};

/// How soon every control node must disconnect a revoked worker.
const GONE_WITHIN: Duration = Duration::from_secs(5);

fn invite(place: &Place, agent: &Agent<'_>, worker: &str) {
    // Remove the file of any earlier invitation, which the command would not overwrite.
    let _ = fs::remove_file(place.path("invitation"));
    agent.ask(&["invite", "worker", worker, "--out", "invitation"]).ends_with(0);
}

/// Starts the agent of `camera-7` with the invitation as its only credential and source of addresses.
fn invited<'a>(place: &'a Place, files: &str) -> Agent<'a> {
    place.namesake(files, "camera-7", &["--role", "worker", "--invitation-file", "invitation"])
}

/// Returns the `worker` field of `camera-7` in this control node's `node ls`, or null if it is not listed.
fn seen(control: &Agent<'_>) -> Value {
    let nodes = control.ask(&["node", "ls", "-o", "json"]).json();
    let nodes = nodes["nodes"].as_array().unwrap();
    nodes
        .iter()
        .find(|node| node["node"] == "camera-7")
        .map(|node| node["worker"].clone())
        .unwrap_or_default()
}

fn passport(control: &Agent<'_>) -> Value {
    let passports = control.ask(&["passports", "-o", "json"]).json();
    let of_worker = passports.as_array().unwrap().iter().find(|passport| passport["name"] == "camera-7");
    of_worker.cloned().unwrap_or_default()
}

fn kill(agent: &mut Agent<'_>) {
    agent.signal(Signal::KILL);
    agent.end();
}

/// Waits until the worker's status has a notice that contains `why`.
fn is_refused(worker: &Agent<'_>, why: &str) {
    eventually(&format!("a notice with {why:?}; {}", worker.log()), || {
        let status = worker.status();
        let mut notices = status["notices"].as_array()?.iter();
        notices.find(|notice| notice["text"].as_str().unwrap().contains(why))?;
        Some(())
    });
}

#[test]
fn an_invited_worker_keeps_its_name_from_others_until_it_is_revoked() {
    let place = Place::new();
    let first = place.agent("control-1", &[]);
    first.wait_until_ready();
    let listen = first.listen();
    let join = ["--discover", listen.as_str()];
    let controls = [first, place.agent("control-2", &join), place.agent("control-3", &join)];
    for control in &controls {
        eventually("all control nodes are connected", || {
            control.status()["explanation"].as_str()?.contains("3 of 3 control nodes").then_some(())
        });
    }
    invite(&place, &controls[1], "camera-7");
    let mut worker = invited(&place, "camera-7");
    worker.wait_until_ready();
    let issued = eventually("the worker has a certificate", || {
        let passport = passport(&controls[2]);
        (passport["role"] == "worker" && passport["until"].as_str()? > "2026-12").then_some(passport)
    });
    assert_eq!(issued["state"], "valid");
    eventually("the worker has stored its certificate", || worker.log().contains("camera-7").then_some(()));

    // The worker reconnects with its own key, and no other worker can take its name in the meantime.
    kill(&mut worker);
    let told = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let mut thief = place.namesake("thief", "camera-7", &told);
    thief.wait_until_logged("has a certificate");
    let mut late = invited(&place, "late");
    late.wait_until_logged("was already used");
    kill(&mut late);
    let worker = invited(&place, "camera-7");
    worker.wait_until_ready();

    controls[0].ask(&["revoke", "camera-7"]).ends_with(0);
    within(GONE_WITHIN, "every control node has disconnected the worker", || {
        controls.iter().all(|control| seen(control)["status"] != "ready").then_some(())
    });
    is_refused(&worker, "was revoked");
    thief.wait_until_logged("was revoked");
    kill(&mut thief);
    drop(worker);

    invite(&place, &controls[2], "camera-7");
    let worker = invited(&place, "camera-7");
    worker.wait_until_ready();
    eventually("the worker's notice is cleared", || {
        worker.status()["notices"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn where_the_shared_key_is_refused_an_invitation_is_all_that_a_worker_needs() {
    let place = Place::new();
    let control = place.agent("control-1", &["--worker-key", "refuse"]);
    control.wait_until_ready();
    let listen = control.listen();
    let told = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let shared = place.agent("worker-1", &told);
    is_refused(&shared, "phalanx invite worker worker-1");

    invite(&place, &control, "camera-7");
    let arguments =
        ["agent", "--invitation-file", "invitation", "--data-dir", "data", "--socket", "camera.sock"];
    let mut worker = place.start(&arguments, Stdio::null());
    place.run(&["status", "--wait", "30s", "--socket", "camera.sock"]).ends_with(0);
    eventually("the control node lists the worker", || (seen(&control)["status"] == "ready").then_some(()));
    eventually("the worker has a certificate", || (passport(&control)["role"] == "worker").then_some(()));
    worker.signal(Signal::TERM);
    worker.end().ends_with(0);
}

#[test]
fn wrong_invitations_are_named() {
    let place = Place::new();
    let control = place.agent("control-1", &[]);
    control.wait_until_ready();
    invite(&place, &control, "camera-7");
    let agent = |arguments: &[&str]| {
        let fixed = ["config", "check", "--invitation-file"];
        let said = place.run(&[&fixed, arguments].concat()).ends_with(2);
        said.err
    };
    assert!(agent(&["absent", "--data-dir", "data"]).contains("absent"));
    assert!(agent(&["secret", "--data-dir", "data"]).contains("phalanx invite worker"));
    assert!(agent(&["invitation"]).contains("set data-dir"));
    assert!(agent(&["invitation", "--data-dir", "data", "--node", "camera-8"]).contains("camera-7"));
    assert!(agent(&["invitation", "--data-dir", "data", "--cluster", "video"]).contains("media"));
    let said = place.run(&["login", "invitation"]).ends_with(2);
    assert!(said.err.contains("--invitation-file"), "{said:?}");
    control.ask(&["invite", "operator", "night", "--may", "read", "--out", "other-invitation"]).ends_with(0);
    assert!(agent(&["other-invitation", "--data-dir", "data"]).contains("phalanx login"));
    place.run(&["login", "other-invitation"]).ends_with(0);
    let taken = control.ask(&["invite", "worker", "night", "--out", "third"]).ends_with(1);
    assert!(taken.err.contains("choose another name"), "{taken:?}");
    // Encode the file as a Windows editor might: UTF-16 with a byte order mark and CRLF.
    let text = fs::read_to_string(place.path("invitation")).unwrap();
    let wide: Vec<u8> = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(place.path("invitation"), wide).unwrap();
    place.run(&["config", "check", "--invitation-file", "invitation", "--data-dir", "data"]).ends_with(0);
}
