//! Tests that this version can open the data that earlier versions have stored.

mod version_0_1_13;
mod version_0_1_14;
mod version_0_1_15;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use flate2::read::GzDecoder;
use serde_json::Value;

use crate::agents::{Agent, TestEnv, eventually};

const WORKER: &str = r#"
cluster = "media"
role = "worker"
worker-credential-file = "worker"
labels = "core;zone=a"

[drivers.process]
programs = ["sh", "sleep"]
roots = ["PLACE/work"]
keep = true
"#;

/// Copies a file or directory with owner-only permissions, as nodes store it. A Git checkout has wider
/// permissions.
fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir(to).unwrap();
        fs::set_permissions(to, fs::Permissions::from_mode(0o700)).unwrap();
        for entry in fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            copy(&entry.path(), &to.join(entry.file_name()));
        }
    } else {
        fs::copy(from, to).unwrap();
        fs::set_permissions(to, fs::Permissions::from_mode(0o600)).unwrap();
    }
}

/// Creates a test environment with a copy of the cluster data in `tests/stored/{format}`.
fn env_with_stored(format: &str) -> TestEnv {
    let env = TestEnv::new();
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored").join(format);
    for (from, to) in [
        ("secret", "secret"),
        ("credential", "worker"),
        ("control", "control-1.data"),
        ("worker", "worker-1.data"),
    ] {
        // Replace the secrets that the new environment has generated.
        let _ = fs::remove_file(env.path(to));
        copy(&stored.join(from), &env.path(to));
    }
    configure_worker(&env);
    env
}

fn configure_worker(env: &TestEnv) {
    let dir = env.path("");
    let dir = dir.to_str().unwrap().trim_end_matches('/');
    fs::create_dir(env.path("work")).unwrap();
    fs::write(env.path("worker.toml"), WORKER.replace("PLACE", dir)).unwrap();
}

#[test]
fn cluster_of_format_1_resumes_with_its_state() {
    let env = env_with_stored("format-1");
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let jobs = eventually("the stored jobs are listed", || {
        let jobs = control.cli(&["job", "ls", "-o", "json"]).json();
        (jobs.as_array().unwrap().len() == 2).then_some(jobs)
    });
    let name = |at: usize| jobs[at]["name"].as_str().unwrap();
    assert_eq!([name(0), name(1)], ["shop/web", "waits"], "{jobs:#}");

    let listen = control.listen();
    let worker =
        env.agent("worker-1", &["--role", "worker", "--config", "worker.toml", "--discover", &listen]);
    worker.wait_until_ready();
    let described = |job: &str| control.cli(&["job", "describe", job, "-o", "json"]).json();
    let web = eventually("the job's instances are running again", || {
        let web = described("shop/web");
        let instances = web["instances"].as_array()?;
        let running = instances.iter().filter(|one| one["state"] == "running" && one["attempt"] != 1);
        (running.count() == 2).then_some(web)
    });
    assert_eq!((&web["status"], &web["count"]), (&"placed".into(), &2.into()), "{web:#}");
    assert_eq!(described("waits")["count"], 3);
    let node = control.cli(&["node", "describe", "worker-1", "-o", "json"]).json();
    assert_eq!(node["worker"]["labels"], "core;zone=a,gpu;gpu=a100", "{node:#}");
    let ended = control.cli(&["task", "ls", "--all", "-o", "json"]).json();
    let is_kept = |task: &&Value| task["instance"].is_null();
    let kept = ended["tasks"].as_array().unwrap().iter().find(is_kept).unwrap_or_else(|| panic!("{ended:#}"));
    let logs = control.cli(&["task", "logs", kept["task"].as_str().unwrap()]);
    assert!(logs.out.starts_with("kept\n"), "{logs:?}");
}

/// The Unix time at which the fixture `version-0.1.12` was written.
const WRITTEN_AT: i64 = 1_798_251_806;

/// Sets the wall clock of the processes in `env` back to `unix_time`, with libfaketime.
#[expect(clippy::disallowed_methods, reason = "the offset is relative to the real clock")]
fn set_clock(env: &mut TestEnv, unix_time: i64) {
    let library = Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
    let library = String::from_utf8(library.expect("faketime is installed").stdout).unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().cast_signed();
    env.variables.extend([
        ("LD_PRELOAD", library.trim().to_owned()),
        ("FAKETIME", format!("{:+}", unix_time - now)),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]);
}

/// Unpacks a fixture. Sessions and results expire and schedules become due, so the clock is set to its day.
fn unpack(archive: &[u8]) -> TestEnv {
    let mut env = TestEnv::new();
    tar::Archive::new(GzDecoder::new(archive)).unpack(env.path("")).unwrap();
    configure_worker(&env);
    let written_at: i64 = fs::read_to_string(env.path("written-at")).unwrap().parse().unwrap();
    set_clock(&mut env, written_at + 60);
    env
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn run(control: &Agent, line: &str) -> String {
    control.cli(&words(line)).exits_with(0).out
}

fn query(control: &Agent, line: &str) -> Value {
    control.cli(&words(&format!("{line} -o json"))).json()
}

/// Returns the values of the space-separated `keys` in each row.
fn columns(rows: &Value, keys: &str) -> Value {
    let select = |row: &Value| keys.split(' ').map(|key| row[key].clone()).collect::<Value>();
    rows.as_array().unwrap().iter().map(select).collect()
}

#[test]
#[ignore = "needs: faketime"]
fn version_0_1_12_opens_with_everything_that_it_stored() {
    let mut env = env_with_stored("version-0.1.12");
    // Certificates and earlier versions of objects expire, so the test runs on the day of the fixture.
    set_clock(&mut env, WRITTEN_AT + 60);
    let disk = env.path("disk");
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/version-0.1.12/disk"), &disk);
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let (listen, disk) = (control.listen(), disk.to_str().unwrap());
    let role = ["--role", "worker", "--config", "worker.toml", "--discover", &listen];
    let data = ["--drivers.kv.enabled", "--drivers.data.folder", disk, "--drivers.data.bytes-max", "64MiB"];
    let worker = env.agent("worker-1", &[&role[..], &data].concat());
    worker.wait_until_ready();
    let run = |line: &str| control.cli(&line.split(' ').collect::<Vec<_>>());
    let column = |line: &str, key: &str| -> Vec<Value> {
        run(line).json().as_array().unwrap().iter().map(|row| row[key].clone()).collect()
    };

    eventually("the job's instances are running again", || {
        let job = run("job describe shop/web -o json").json();
        let running = job["instances"].as_array()?.iter().filter(|one| one["state"] == "running");
        (running.count() == 2).then_some(())
    });

    eventually("the set is readable", || (run("data get notes/today").out == "second\n").then_some(()));
    let numbers: String = (1..=20_000).map(|number| format!("{number}\n")).collect();
    assert!(run("data get notes/numbers").exits_with(0).out == numbers);
    run("data get notes/gone").exits_with(3);
    let versions = column("data history notes/today -o json", "blake3");
    let oldest = versions.last().and_then(Value::as_str).unwrap();
    assert_eq!(run(&format!("data get notes/today --version {oldest}")).out, "first\n");

    assert_eq!(run("kv get worker-1 mode").exits_with(0).out.trim(), "night");
    assert_eq!(run("topic retained").exits_with(0).out, "plant/7/heat 21.5\n");
    assert_eq!(column("certificates -o json", "name"), ["alice", "bob"]);
    assert_eq!(column("certificates -o json", "state"), ["valid", "revoked"]);
    assert!(column("audit -o json", "action").contains(&"revoke".into()));
}
