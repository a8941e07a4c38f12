//! Tests of invited workers: joining, restarting, protection of their name, and revocation.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Agent, TestEnv, eventually, within};
use crate::workers::{Cluster, start_worker};

/// How soon every control node must disconnect a revoked worker.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(5);

fn invite(env: &TestEnv, agent: &Agent, worker: &str) {
    // Remove the file of any earlier invitation, which the command would not overwrite.
    let _ = fs::remove_file(env.path("invitation"));
    agent.cli(&["invite", "worker", worker, "--out", "invitation"]).exits_with(0);
}

/// Starts the agent of `camera-7` with the invitation as its only credential and source of addresses.
fn invited(env: &TestEnv, files: &str) -> Agent {
    env.agent_as(files, "camera-7", &["--role", "worker", "--invitation-file", "invitation"])
}

/// Returns the `worker` field of `camera-7` in this control node's `node ls`, or null if it is not listed.
fn listed_worker(control: &Agent) -> Value {
    let nodes = control.cli(&["node", "ls", "-o", "json"]).json();
    let nodes = nodes["nodes"].as_array().unwrap();
    nodes
        .iter()
        .find(|node| node["node"] == "camera-7")
        .map(|node| node["worker"].clone())
        .unwrap_or_default()
}

fn certificate(control: &Agent) -> Value {
    let certificates = control.cli(&["passports", "-o", "json"]).json();
    let found = certificates.as_array().unwrap().iter().find(|certificate| certificate["name"] == "camera-7");
    found.cloned().unwrap_or_default()
}

fn kill(agent: &mut Agent) {
    agent.signal(Signal::KILL);
    agent.wait();
}

/// Waits until the worker's status has a notice that contains `why`.
fn wait_for_refusal(worker: &Agent, why: &str) {
    eventually(&format!("a notice with {why:?}; {}", worker.log()), || {
        let status = worker.status();
        let mut notices = status["notices"].as_array()?.iter();
        notices.find(|notice| notice["text"].as_str().unwrap().contains(why))?;
        Some(())
    });
}

#[test]
fn invited_worker_owns_its_name_until_it_is_revoked() {
    let env = TestEnv::with_debug_logs();
    let first = env.agent("control-1", &[]);
    first.wait_until_ready();
    let listen = first.listen();
    let join = ["--discover", listen.as_str()];
    let controls = [first, env.agent("control-2", &join), env.agent("control-3", &join)];
    for control in &controls {
        eventually("all control nodes are connected", || {
            control.status()["explanation"].as_str()?.contains("3 of 3 control nodes").then_some(())
        });
    }
    invite(&env, &controls[1], "camera-7");
    let mut worker = invited(&env, "camera-7");
    worker.wait_until_ready();
    let issued = eventually("the worker has a certificate", || {
        let certificate = certificate(&controls[2]);
        (certificate["role"] == "worker" && certificate["until"].as_str()? > "2026-12").then_some(certificate)
    });
    assert_eq!(issued["state"], "valid");
    eventually("the worker has stored its certificate", || worker.log().contains("camera-7").then_some(()));

    // The worker reconnects with its own key, and no other worker can take its name in the meantime.
    kill(&mut worker);
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let mut thief = env.agent_as("thief", "camera-7", &role);
    thief.wait_until_logged("has a certificate");
    let mut late = invited(&env, "late");
    late.wait_until_logged("was already used");
    kill(&mut late);
    let worker = invited(&env, "camera-7");
    worker.wait_until_ready();

    controls[0].cli(&["revoke", "camera-7"]).exits_with(0);
    within(REVOCATION_TIMEOUT, "every control node has disconnected the worker", || {
        controls.iter().all(|control| listed_worker(control)["status"] != "ready").then_some(())
    });
    wait_for_refusal(&worker, "was revoked");
    thief.wait_until_logged("was revoked");
    kill(&mut thief);
    drop(worker);

    invite(&env, &controls[2], "camera-7");
    let worker = invited(&env, "camera-7");
    worker.wait_until_ready();
    eventually("the worker's notice is cleared", || {
        worker.status()["notices"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn job_replaces_the_tasks_of_a_revoked_worker() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let job = "name = \"web\"\ncount = 1\nupdate.healthy-after = '0s'\n\
         where = \"core\"\n[process]\nprogram = \"sleep\"\narguments = [\"60\"]\n";
    fs::write(env.path("job.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "job.toml", "--wait=60s"]).exits_with(0);
    let _second = start_worker(&env, "worker-2", &cluster.listen);
    // A connected worker is known even though it uses the shared key.
    cluster.cli(&["revoke", "worker-1"]).exits_with(0);
    eventually("the job runs on the other worker", || {
        let job = cluster.cli(&["job", "describe", "web", "-o", "json"]).json();
        let mut instances = job["instances"].as_array()?.iter();
        instances
            .any(|instance| instance["node"] == "worker-2" && instance["state"] == "running")
            .then_some(())
    });
}

#[test]
fn invitation_suffices_when_the_shared_worker_key_is_refused() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &["--worker-key", "refuse"]);
    control.wait_until_ready();
    let listen = control.listen();
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let shared = env.agent("worker-1", &role);
    wait_for_refusal(&shared, "phalanx invite worker worker-1");

    invite(&env, &control, "camera-7");
    let arguments =
        ["agent", "--invitation-file", "invitation", "--data-dir", "data", "--socket", "camera.sock"];
    let mut worker = env.start(&arguments, Stdio::null());
    env.run(&["status", "--wait", "30s", "--socket", "camera.sock"]).exits_with(0);
    eventually("the control node lists the worker", || {
        (listed_worker(&control)["status"] == "ready").then_some(())
    });
    eventually("the worker has a certificate", || (certificate(&control)["role"] == "worker").then_some(()));
    worker.signal(Signal::TERM);
    worker.wait().exits_with(0);
}

#[test]
fn invalid_invitations_have_specific_errors() {
    let env = TestEnv::new();
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    invite(&env, &control, "camera-7");
    let agent = |arguments: &[&str]| {
        let fixed = ["config", "check", "--invitation-file"];
        let output = env.run(&[&fixed, arguments].concat()).exits_with(2);
        output.err
    };
    assert!(agent(&["absent", "--data-dir", "data"]).contains("absent"));
    assert!(agent(&["secret", "--data-dir", "data"]).contains("phalanx invite worker"));
    assert!(agent(&["invitation"]).contains("set data-dir"));
    assert!(agent(&["invitation", "--data-dir", "data", "--node", "camera-8"]).contains("camera-7"));
    assert!(agent(&["invitation", "--data-dir", "data", "--cluster", "video"]).contains("media"));
    let output = env.run(&["login", "invitation"]).exits_with(2);
    assert!(output.err.contains("--invitation-file"), "{output:?}");
    control.cli(&["invite", "operator", "night", "--may", "read", "--out", "other-invitation"]).exits_with(0);
    assert!(agent(&["other-invitation", "--data-dir", "data"]).contains("phalanx login"));
    env.run(&["login", "other-invitation"]).exits_with(0);
    let taken = control.cli(&["invite", "worker", "night", "--out", "third"]).exits_with(1);
    assert!(taken.err.contains("choose another name"), "{taken:?}");
    // Encode the file as a Windows editor might: UTF-16 with a byte order mark and CRLF.
    let text = fs::read_to_string(env.path("invitation")).unwrap();
    let wide: Vec<u8> = format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(env.path("invitation"), wide).unwrap();
    env.run(&["config", "check", "--invitation-file", "invitation", "--data-dir", "data"]).exits_with(0);
}
