//! Tests that this version can open the data that earlier versions have stored.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;

use crate::agents::{TestEnv, eventually};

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
    let dir = env.path("");
    let dir = dir.to_str().unwrap().trim_end_matches('/');
    fs::create_dir(env.path("work")).unwrap();
    fs::write(env.path("worker.toml"), WORKER.replace("PLACE", dir)).unwrap();
    env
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
