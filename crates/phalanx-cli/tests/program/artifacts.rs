//! Tests the artifacts of jobs, from their upload to their repair.

use std::fs::{self};
use std::os::unix::fs::symlink;

use rustix::process::Signal;
use test_kit::write_executable;

use crate::agents::{Agent, TestEnv, eventually};
use crate::workers::Cluster;

const JOB: &str = r#"
name = "web"
count = 1
artifacts = ["serve", { source = "../data", destination = "assets" }]
restart = { pause-initial = "100ms", pause-max = "500ms" }
update = { healthy-after = "100ms" }

[process]
program = "./serve"
arguments = ["{artifacts}/assets/link"]
keep = true
"#;

/// Writes the job's files. Its program copies its version and the size of an asset to `work/started`.
fn write_job(env: &TestEnv, version: &str) {
    let script = format!("#!/bin/sh\necho {version} $(wc -c < \"$1\") > ../../started\nexec sleep 600\n");
    write_executable(env.path("app/serve"), script);
    fs::write(env.path("app/job.toml"), JOB).unwrap();
}

fn start_worker(env: &TestEnv, listen: &str) -> Agent {
    let config = ["--role", "worker", "--config", "worker.toml", "--discover", listen];
    let worker = env.agent("worker-1", &[&config[..], &["--drivers.process.run-uploads", "true"]].concat());
    worker.wait_until_ready();
    worker
}

fn kill(agent: &mut Agent) {
    agent.signal(Signal::KILL);
    agent.wait();
}

fn has_started(env: &TestEnv, version: &str) {
    eventually("the task has started", || {
        let text = fs::read_to_string(env.path("work/started")).unwrap_or_default();
        if text == format!("{version} 600000\n") { Ok(()) } else { Err(text) }
    });
    fs::remove_file(env.path("work/started")).unwrap();
}

fn has_reason(cluster: &Cluster, reason: &str) {
    eventually("the job has the reason", || {
        let shown = cluster.cli(&["job", "describe", "web", "-o", "json"]).out;
        if shown.contains(reason) { Ok(()) } else { Err(shown) }
    });
}

/// Returns the number of tasks that have a directory of artifacts.
fn task_directories(env: &TestEnv) -> usize {
    let bases =
        fs::read_dir(env.path("work")).unwrap().filter_map(|it| fs::read_dir(it.unwrap().path()).ok());
    bases.flatten().count()
}

#[test]
fn artifacts_are_shipped_updated_rolled_back_and_repaired() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    ["app", "data"].into_iter().for_each(|name| fs::create_dir(env.path(name)).unwrap());
    fs::write(env.path("data/large"), (0..600_000).map(|at| (at % 251) as u8).collect::<Vec<_>>()).unwrap();
    symlink("large", env.path("data/link")).unwrap();
    write_job(&env, "one");
    let apply = |cluster: &Cluster, file| cluster.cli(&["job", "apply", file]).exits_with(0).err;
    cluster.cli(&["job", "apply", "app/job.toml", "--dry-run"]).exits_with(0);
    assert!(apply(&cluster, "app/job.toml").contains("uploading assets"));
    has_reason(&cluster, "does not allow artifacts");
    kill(&mut cluster.worker);
    cluster.worker = start_worker(&env, &cluster.listen);
    has_started(&env, "one");

    let described = cluster.cli(&["job", "describe", "web", "-o", "json"]).exits_with(0).out;
    assert!(!described.contains("has_health_check"), "{described}");
    let shown = cluster.cli(&["job", "show", "web"]).out;
    fs::write(env.path("shown.toml"), &shown).unwrap();
    for file in ["app/job.toml", "shown.toml"] {
        let printed = apply(&cluster, file);
        assert!(printed.contains("unchanged") && !printed.contains("uploading"), "{printed}");
    }
    let hash = &shown.split_once("@blake3:").unwrap().1[..64];
    fs::write(env.path("unknown.toml"), shown.replace(hash, &"0".repeat(64))).unwrap();
    let refused = cluster.cli(&["job", "apply", "unknown.toml"]).exits_with(1).err;
    assert!(refused.contains("does not have the artifact"), "{refused}");

    write_job(&env, "two");
    let printed = apply(&cluster, "app/job.toml");
    assert!(printed.contains("uploading serve") && !printed.contains("assets"), "{printed}");
    has_started(&env, "two");

    // The kept program survives both nodes, and its artifacts are lost.
    kill(&mut cluster.worker);
    kill(&mut cluster.control);
    for kind in ["chunks", "packs"] {
        fs::remove_dir_all(env.path(&format!("control-1.data/node.redb.{kind}"))).unwrap();
    }
    cluster.control = env.agent("control-1", &[]);
    cluster.control.wait_until_ready();
    cluster.worker = start_worker(&env, &cluster.control.listen());
    assert!(task_directories(&env) > 0);
    cluster.cli(&["job", "rollback", "web"]).exits_with(0);
    has_reason(&cluster, "is lost or corrupt");
    write_job(&env, "one");
    assert!(apply(&cluster, "app/job.toml").contains("uploading assets"));
    has_started(&env, "one");

    fs::write(env.path("app/serve"), "#!/bin/sh\r\nexec sleep 600\r\n").unwrap();
    cluster.cli(&["job", "apply", "app/job.toml", "--wait=1m"]).exits_with(1);
    has_reason(&cluster, "CRLF line endings");

    cluster.cli(&["job", "rm", "web"]).exits_with(0);
    eventually("the tasks' directories are removed", || (task_directories(&env) == 0).then_some(()));
}
