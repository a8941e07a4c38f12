//! Tests that a cluster of version 0.1.13 continues its work. `tests/stored/README.md` lists the fixture's contents.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::{query, run, unpack, words};
use crate::agents::{Agent, TestEnv, eventually};

const ARCHIVE: &[u8] = include_bytes!("../../stored/version-0.1.13/cluster.tar.gz");

fn start_control(env: &TestEnv) -> Agent {
    let control = env.agent("control-1", &["--mqtt", "127.0.0.1:0", "--mqtt-open"]);
    control.wait_until_ready();
    control
}

fn start_worker(env: &TestEnv, control: &Agent) -> Agent {
    let flags = "--role worker --config worker.toml --drivers.process.run-uploads true --discover";
    let worker = env.agent("worker-1", &words(&format!("{flags} {}", control.listen())));
    worker.wait_until_ready();
    worker
}

fn assert_batches_are_listed(control: &Agent) {
    let batches = query(control, "batch ls");
    let rows = batches.as_array().unwrap().iter().map(|it| json!([it["name"], it["state"], it["succeeded"]]));
    let expected = json!([
        ["failed", "failed", 1],
        ["inbox", "running", 2],
        ["squares", "running", 6],
        ["upper", "succeeded", 2]
    ]);
    assert_eq!(rows.collect::<Value>(), expected);
    let schedule = run(control, "schedule describe yearly");
    assert!(schedule.contains("30 2 1 7 *") && schedule.contains("Europe/Berlin"), "{schedule}");
}

fn assert_files_download(env: &TestEnv, control: &Agent, batch: &str) {
    run(control, &format!("batch get {batch} {batch}"));
    let read = |name| fs::read_to_string(env.path(batch).join(name)).unwrap();
    assert_eq!(read("small"), "ONE LINE\n");
    assert!(read("nested/large") == "TWO CHUNKS\n".repeat(30_000));
}

fn assert_queue_continues(control: &Agent) {
    // The stored idempotency key makes the first command add nothing.
    run(control, "batch add inbox --range 1..2 --key monday");
    run(control, "batch add inbox --range 3..3 --close");
    run(control, "batch wait inbox");
    for item in [1, 3] {
        assert_eq!(run(control, &format!("batch logs inbox {item}")), format!("{item} HUNTER2\n"));
    }
}

#[test]
#[ignore = "needs: faketime"]
fn files_download_and_the_schedule_runs() {
    let env = unpack(ARCHIVE);
    let control = start_control(&env);
    assert_batches_are_listed(&control);
    assert_files_download(&env, &control, "upper");

    let _worker = start_worker(&env, &control);
    let batch = run(&control, "schedule run yearly");
    run(&control, &format!("batch wait {batch}"));
    assert_files_download(&env, &control, batch.trim());
}

#[test]
#[ignore = "needs: faketime"]
fn unfinished_batches_continue_without_repeating_items() {
    let env = unpack(ARCHIVE);
    let control = start_control(&env);
    let _worker = start_worker(&env, &control);
    assert_queue_continues(&control);
    for line in ["batch retry failed", "batch wait failed", "batch wait squares"] {
        run(&control, line);
    }
    assert_eq!(run(&control, "batch logs squares:report 1"), "1 old old\n4 old old\n9 old new\n16 old new\n");
}

#[test]
#[ignore = "needs: faketime"]
fn job_restarts_with_its_secret_and_artifact() {
    let env = unpack(ARCHIVE);
    let control = start_control(&env);
    let _worker = start_worker(&env, &control);
    let task = eventually("a new attempt is running", || {
        let instance = query(&control, "job describe web")["instances"][0].take();
        let is_new = instance["state"] == "running" && instance["attempt"] != 1;
        instance["task"].as_str().filter(|_| is_new).map(str::to_owned).ok_or_else(|| instance.to_string())
    });
    eventually("the task has printed both", || {
        // The task has no log until the worker has fetched its artifacts.
        let log = control.cli(&["task", "logs", &task]).with_code(0)?.out;
        if log == "HUNTER2\nfrom the artifact\n" { Ok(()) } else { Err(log) }
    });
}

#[test]
#[ignore = "needs: faketime"]
fn mqtt_session_gets_its_queued_messages() {
    let env = unpack(ARCHIVE);
    let control = start_control(&env);
    let mut stream = TcpStream::connect(format!("127.0.0.1:{}", control.mqtt_port("mqtt"))).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    // The CONNECT packet of MQTT 3.1.1 for the client `lamp`, without a clean session.
    stream.write_all(b"\x10\x10\0\x04MQTT\x04\0\0\0\0\x04lamp").unwrap();
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).unwrap();
    assert_eq!(connack, [0x20, 2, 1, 0], "the session is present");
    for payload in [b"21.5", b"22.0"] {
        let mut publish = [0; 20];
        stream.read_exact(&mut publish).unwrap();
        assert_eq!((&publish[4..14], &publish[16..]), (&b"plant/heat"[..], &payload[..]));
    }
}

#[test]
#[ignore = "needs: faketime"]
fn snapshot_restores_into_an_empty_cluster() {
    let env = unpack(ARCHIVE);
    for node in ["control-1.data", "worker-1.data"] {
        fs::remove_dir_all(env.path(node)).unwrap();
    }
    let control = start_control(&env);
    run(&control, "snapshot restore backup.snap");
    assert_batches_are_listed(&control);
    assert_eq!(query(&control, "job ls")[0]["name"], "web");
    let _worker = start_worker(&env, &control);
    assert_queue_continues(&control);
}
