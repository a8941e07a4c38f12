//! Tests that apply, change and remove jobs with the CLI.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{TestEnv, eventually};
use crate::workers::{Cluster, start_worker, via_control};

const JOB: &str = r#"
name = "shop/web"
count = 3
where = "core"
stop-grace = "2s"
update = { healthy-after = "300ms" }
on-lost = { replace-after = "1s" }
restart = { pause-initial = "100ms" }

[process]
program = "sh"
arguments = ["-c", "echo up; exec sleep 600"]
"#;

const BROKEN: &str = r#"
name = "broken"
update.healthy-after = '0s'
count = 1
restart = { restarts-max = 1, pause-initial = "100ms" }

[process]
program = "sh"
arguments = ["-c", "echo no paper; exit 7"]
"#;

fn described(cluster: &Cluster, job: &str) -> Value {
    cluster.cli(&["job", "describe", job, "-o", "json"]).json()
}

/// Returns the number of running instances on each worker.
fn running(job: &Value) -> BTreeMap<String, usize> {
    let mut nodes = BTreeMap::new();
    for instance in job["instances"].as_array().unwrap() {
        if instance["state"] == "running" {
            *nodes.entry(instance["node"].as_str().unwrap().to_owned()).or_default() += 1;
        }
    }
    nodes
}

/// Returns the number of running tasks according to the workers, not the job's record.
fn tasks(cluster: &Cluster) -> usize {
    let listed = cluster.cli(&["task", "ls", "-o", "json"]).json();
    listed["tasks"].as_array().unwrap().iter().filter(|task| task["state"] == "running").count()
}

#[test]
fn job_keeps_its_count_when_a_worker_is_lost() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let second = start_worker(&env, "worker-2", &cluster.listen);
    fs::write(env.path("web.toml"), JOB).unwrap();
    let applied = cluster.cli(&["job", "apply", "web.toml", "--wait=30s"]).exits_with(0);
    assert!(applied.err.contains("3 running"), "{applied:?}");
    let job = described(&cluster, "shop/web");
    assert_eq!((&job["status"], &job["count"]), (&"placed".into(), &3.into()), "{job:#}");
    assert_eq!(running(&job).len(), 2, "both workers must run instances: {job:#}");
    let task = job["instances"][0]["task"].as_str().unwrap();
    let logs = eventually("the task has printed its output", || {
        Some(cluster.cli(&["task", "logs", task]).out).filter(|out| !out.is_empty())
    });
    assert_eq!(logs, "up\n");
    let listed = cluster.cli(&["job", "ls", "-o", "json"]).json();
    assert_eq!((&listed[0]["name"], &listed[0]["running"]), (&"shop/web".into(), &3.into()), "{listed:#}");

    cluster.cli(&["job", "scale", "shop/web", "4", "--wait=30s"]).exits_with(0);
    assert_eq!(tasks(&cluster), 4);
    cluster.cli(&["job", "scale", "shop/web", "3", "--wait=30s"]).exits_with(0);
    eventually("the surplus task has ended", || (tasks(&cluster) == 3).then_some(()));

    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    let job = eventually("the lost instances are replaced", || {
        let job = described(&cluster, "shop/web");
        (running(&job) == BTreeMap::from([("worker-2".to_owned(), 3)])).then_some(job)
    });
    let instances = job["instances"].as_array().unwrap();
    let moved: Vec<&Value> = instances.iter().filter(|instance| instance["attempt"] != 1).collect();
    assert!(!moved.is_empty(), "{job:#}");
    for instance in moved {
        let last = instance["ended"].as_array().unwrap().last().unwrap();
        assert_eq!((&last["state"], &last["node"]), (&"lost".into(), &"worker-1".into()), "{job:#}");
    }
    let text = cluster.cli(&["job", "describe", "shop/web"]).exits_with(0).out;
    assert!(text.contains("on worker-1 lost"), "{text}");

    cluster.cli(&["job", "stop", "shop/web", "--wait=30s"]).exits_with(0);
    assert_eq!(described(&cluster, "shop/web")["status"], "stopped");
    cluster.cli(&["job", "start", "shop/web", "--wait=30s"]).exits_with(0);
    let left = cluster.cli(&["job", "rm", "shop/web", "--wait=3s"]).exits_with(1);
    assert!(left.err.contains("phalanx node forget worker-1"), "{left:?}");
    cluster.cli(&["node", "forget", "worker-1"]).exits_with(0);
    eventually("the job is gone", || (cluster.cli(&["job", "describe", "shop/web"]).code == 3).then_some(()));
    cluster.cli(&["job", "rm", "shop/web"]).exits_with(3);
    cluster.cli(&["job", "scale", "shop/web", "1"]).exits_with(3);
    assert_eq!(tasks(&cluster), 0);
    drop(second);
}

#[test]
fn failed_and_waiting_jobs_report_the_reason() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    fs::write(env.path("broken.toml"), BROKEN).unwrap();
    let failed = cluster.apply_failing("broken.toml");
    assert!(failed.err.contains("failed and will not restart"), "{failed:?}");
    let job = described(&cluster, "broken");
    let ended = job["instances"][0]["ended"].as_array().unwrap();
    assert_eq!(ended.len(), 2, "{job:#}");
    for ended in ended {
        let lines = ended["last_lines"].as_array().unwrap();
        assert_eq!((&lines[0], &ended["state"]), (&"no paper".into(), &"failed".into()), "{job:#}");
        assert_eq!(lines[1], "the program ended: exit code 7", "{job:#}");
    }
    // A corrected job runs despite the earlier failures.
    fs::write(env.path("broken.toml"), BROKEN.replace("echo no paper; exit 7", "exec sleep 600")).unwrap();
    cluster.cli(&["job", "apply", "broken.toml", "--wait=30s"]).exits_with(0);
    let removed = cluster.cli(&["job", "rm", "broken", "--wait=30s", "-o", "json"]).json();
    assert_eq!(removed["gone"], true, "{removed}");

    fs::write(env.path("web.toml"), JOB.replace("\"core\"", "\"moon\"")).unwrap();
    let waits = cluster.cli(&["job", "apply", "web.toml", "--wait=2s"]).exits_with(1);
    assert!(waits.err.contains("no worker matches"), "{waits:?}");
    let why = described(&cluster, "shop/web")["waits"].as_str().unwrap().to_owned();
    assert!(why.contains("no worker matches"), "{why}");

    fs::write(env.path("wrong.toml"), "name = \"a b\"\ncuont = 3\n").unwrap();
    let wrong = cluster.cli(&["job", "apply", "wrong.toml"]).exits_with(2);
    for text in ["wrong.toml:1: name: ", ":2: cuont: unknown key: did you mean \"count\"?", "process: "] {
        assert!(wrong.err.contains(text), "{text}: {wrong:?}");
    }
}

#[test]
fn drain_moves_job_instances_and_explains_why_tasks_stay() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let web = JOB.replace("count = 3", "count = 2");
    fs::write(env.path("web.toml"), web).unwrap();
    fs::write(
        env.path("each.toml"),
        JOB.replace("count = 3", "count = \"per-node\"").replace("shop/web", "each"),
    )
    .unwrap();
    for job in ["web.toml", "each.toml"] {
        cluster.cli(&["job", "apply", job, "--wait=30s"]).exits_with(0);
    }
    let alone = env.run(&via_control(&["task", "run", "worker-1"], &["sleep", "600"])).exits_with(0);

    let drain = ["node", "drain", "worker-1", "--deadline", "1s"];
    let late = cluster.cli(&drain).exits_with(1);
    let reasons = [
        ("shop/web#0 (worker-1/", "no other worker"),
        ("shop/web#1 (worker-1/", "no other worker"),
        ("each@worker-1 (worker-1/", "belongs to a per-node job"),
        (alone.out.trim(), "does not belong to a job"),
    ];
    for (task, why) in reasons {
        let is_reported = late.err.lines().any(|line| line.starts_with(task) && line.contains(why));
        assert!(is_reported, "{task}: {why}: {late:?}");
    }
    let output = cluster.cli(&[&drain[..], &["-o", "json"]].concat()).exits_with(1);
    let last: Value = serde_json::from_str(output.out.lines().last().unwrap()).unwrap();
    assert_eq!((&last["tasks"], last["staying"].as_array().unwrap().len()), (&4.into(), 4), "{last:#}");

    // With a second worker, the drain can move the job's instances.
    cluster.cli(&["node", "ready", "worker-1"]).exits_with(0);
    let _second = start_worker(&env, "worker-2", &cluster.listen);
    cluster.cli(&["job", "rm", "each", "--wait=30s"]).exits_with(0);
    cluster.cli(&["task", "stop", alone.out.trim()]).exits_with(0);
    let gone = cluster.cli(&["node", "drain", "worker-1", "--deadline", "60s"]).exits_with(0);
    assert!(gone.err.contains("2 job instances moved to other workers"), "{gone:?}");
    assert_eq!(running(&described(&cluster, "shop/web")), BTreeMap::from([("worker-2".to_owned(), 2)]));
}

/// A job with the default `on-lost` policy: an instance is replaced only when its task is known to have
/// ended.
const NO_REPLACEMENT: &str = r#"
name = "patient"
count = 4
update.healthy-after = '0s'
where = "core"

[process]
program = "sleep"
arguments = ["600"]
"#;

#[test]
fn graceful_shutdown_moves_tasks_and_leaves_kept_programs_running() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let kept = NO_REPLACEMENT.replace("patient", "kept").replace("count = 4", "count = 1") + "keep = true\n";
    for (file, job) in [("kept.toml", kept.as_str()), ("patient.toml", NO_REPLACEMENT)] {
        fs::write(env.path(file), job).unwrap();
        cluster.cli(&["job", "apply", file, "--wait=30s"]).exits_with(0);
    }
    let second = start_worker(&env, "worker-2", &cluster.listen);

    cluster.worker.signal(Signal::TERM);
    cluster.worker.exits_with(0);
    let job = eventually("worker-2 runs all instances", || {
        let job = described(&cluster, "patient");
        (running(&job) == BTreeMap::from([("worker-2".to_owned(), 4)])).then_some(job)
    });
    for instance in job["instances"].as_array().unwrap() {
        let first = &instance["ended"][0];
        assert_eq!((&first["attempt"], &first["state"]), (&1.into(), &"killed".into()), "{job:#}");
        assert_eq!(first["reason"], "its worker was told to stop", "{job:#}");
    }

    // The kept program is not started a second time, and the restarted worker finds it again.
    let first = start_worker(&env, "worker-1", &cluster.listen);
    let job = eventually("the kept program is running", || {
        let job = described(&cluster, "kept");
        (running(&job) == BTreeMap::from([("worker-1".to_owned(), 1)])).then_some(job)
    });
    let instance = &job["instances"][0];
    assert_eq!((&instance["attempt"], &instance["ended"]), (&1.into(), &Value::Array(vec![])), "{job:#}");
    cluster.cli(&["job", "rm", "kept", "--wait=30s"]).exits_with(0);
    drop((first, second));
}
