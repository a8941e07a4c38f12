//! Tests that apply, change and remove jobs with the CLI.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Place, eventually};
use crate::workers::{Cluster, another, at_control};

const JOB: &str = r#"
name = "shop/web"
count = 3
where = "core"
stop-grace = "2s"
on-lost = { replace-after = "1s" }
restart = { pause-initial = "100ms" }

[process]
program = "sh"
arguments = ["-c", "echo up; exec sleep 600"]
"#;

const BROKEN: &str = r#"
name = "broken"
count = 1
restart = { restarts-max = 1, pause-initial = "100ms" }

[process]
program = "sh"
arguments = ["-c", "echo no paper; exit 7"]
"#;

fn described(cluster: &Cluster<'_>, job: &str) -> Value {
    cluster.ask(&["job", "describe", job, "-o", "json"]).json()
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
fn tasks(cluster: &Cluster<'_>) -> usize {
    let listed = cluster.ask(&["task", "ls", "-o", "json"]).json();
    listed["tasks"].as_array().unwrap().iter().filter(|task| task["state"] == "running").count()
}

#[test]
fn a_job_is_kept_at_its_number_whatever_is_lost() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let second = another(&place, "worker-2", &cluster.listen);
    fs::write(place.path("web.toml"), JOB).unwrap();
    let applied = cluster.ask(&["job", "apply", "web.toml", "--wait=30s"]).ends_with(0);
    assert!(applied.err.contains("3 running"), "{applied:?}");
    let job = described(&cluster, "shop/web");
    assert_eq!((&job["status"], &job["count"]), (&"placed".into(), &3.into()), "{job:#}");
    assert_eq!(running(&job).len(), 2, "both workers must run instances: {job:#}");
    let task = job["instances"][0]["task"].as_str().unwrap();
    let logs = eventually("the task has printed its output", || {
        Some(cluster.ask(&["task", "logs", task]).out).filter(|out| !out.is_empty())
    });
    assert_eq!(logs, "up\n");
    let listed = cluster.ask(&["job", "ls", "-o", "json"]).json();
    assert_eq!((&listed[0]["name"], &listed[0]["running"]), (&"shop/web".into(), &3.into()), "{listed:#}");

    cluster.ask(&["job", "scale", "shop/web", "4", "--wait=30s"]).ends_with(0);
    assert_eq!(tasks(&cluster), 4);
    cluster.ask(&["job", "scale", "shop/web", "3", "--wait=30s"]).ends_with(0);
    eventually("the surplus task has ended", || (tasks(&cluster) == 3).then_some(()));

    cluster.worker.signal(Signal::KILL);
    cluster.worker.end();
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
    let text = cluster.ask(&["job", "describe", "shop/web"]).ends_with(0).out;
    assert!(text.contains("on worker-1 lost"), "{text}");

    cluster.ask(&["job", "stop", "shop/web", "--wait=30s"]).ends_with(0);
    assert_eq!(described(&cluster, "shop/web")["status"], "stopped");
    cluster.ask(&["job", "start", "shop/web", "--wait=30s"]).ends_with(0);
    let left = cluster.ask(&["job", "rm", "shop/web", "--wait=3s"]).ends_with(1);
    assert!(left.err.contains("phalanx node forget worker-1"), "{left:?}");
    cluster.ask(&["node", "forget", "worker-1"]).ends_with(0);
    eventually("the job is gone", || (cluster.ask(&["job", "describe", "shop/web"]).code == 3).then_some(()));
    cluster.ask(&["job", "rm", "shop/web"]).ends_with(3);
    cluster.ask(&["job", "scale", "shop/web", "1"]).ends_with(3);
    assert_eq!(tasks(&cluster), 0);
    drop(second);
}

#[test]
fn what_fails_and_what_waits_says_why() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    fs::write(place.path("broken.toml"), BROKEN).unwrap();
    let failed = cluster.apply_in_vain("broken.toml");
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
    fs::write(place.path("broken.toml"), BROKEN.replace("echo no paper; exit 7", "exec sleep 600")).unwrap();
    cluster.ask(&["job", "apply", "broken.toml", "--wait=30s"]).ends_with(0);
    let removed = cluster.ask(&["job", "rm", "broken", "--wait=30s", "-o", "json"]).json();
    assert_eq!(removed["gone"], true, "{removed}");

    fs::write(place.path("web.toml"), JOB.replace("\"core\"", "\"moon\"")).unwrap();
    let waits = cluster.ask(&["job", "apply", "web.toml", "--wait=2s"]).ends_with(1);
    assert!(waits.err.contains("no worker matches"), "{waits:?}");
    let why = described(&cluster, "shop/web")["waits"].as_str().unwrap().to_owned();
    assert!(why.contains("no worker matches"), "{why}");

    fs::write(place.path("wrong.toml"), "name = \"a b\"\ncuont = 3\n").unwrap();
    let wrong = cluster.ask(&["job", "apply", "wrong.toml"]).ends_with(2);
    for words in ["wrong.toml: name: ", "cuont: unknown key: did you mean \"count\"?", "process: "] {
        assert!(wrong.err.contains(words), "{words}: {wrong:?}");
    }
}

#[test]
fn a_drain_moves_the_tasks_of_jobs_and_says_why_others_stay() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let web = JOB.replace("count = 3", "count = 2") + "\n[update]\nhealthy-after = \"300ms\"\n";
    fs::write(place.path("web.toml"), web).unwrap();
    fs::write(
        place.path("each.toml"),
        JOB.replace("count = 3", "count = \"per-node\"").replace("shop/web", "each"),
    )
    .unwrap();
    for job in ["web.toml", "each.toml"] {
        cluster.ask(&["job", "apply", job, "--wait=30s"]).ends_with(0);
    }
    let alone = place.run(&at_control(&["task", "run", "worker-1"], &["sleep", "600"])).ends_with(0);

    let drain = ["node", "drain", "worker-1", "--deadline", "1s"];
    let late = cluster.ask(&drain).ends_with(1);
    let reasons = [
        ("job shop/web #0 (worker-1/", "no other worker"),
        ("job shop/web #1 (worker-1/", "no other worker"),
        ("job each worker-1 (worker-1/", "belongs to a per-node job"),
        (alone.out.trim(), "does not belong to a job"),
    ];
    for (task, why) in reasons {
        let is_said = late.err.lines().any(|line| line.starts_with(task) && line.contains(why));
        assert!(is_said, "{task}: {why}: {late:?}");
    }
    let told = cluster.ask(&[&drain[..], &["-o", "json"]].concat()).ends_with(1);
    let last: Value = serde_json::from_str(told.out.lines().last().unwrap()).unwrap();
    assert_eq!((&last["tasks"], last["staying"].as_array().unwrap().len()), (&4.into(), 4), "{last:#}");

    // With a second worker, the drain can move the job's instances.
    cluster.ask(&["node", "ready", "worker-1"]).ends_with(0);
    let _second = another(&place, "worker-2", &cluster.listen);
    cluster.ask(&["job", "rm", "each", "--wait=30s"]).ends_with(0);
    cluster.ask(&["task", "stop", alone.out.trim()]).ends_with(0);
    let gone = cluster.ask(&["node", "drain", "worker-1", "--deadline", "60s"]).ends_with(0);
    assert!(gone.err.contains("2 job instances moved to other workers"), "{gone:?}");
    assert_eq!(running(&described(&cluster, "shop/web")), BTreeMap::from([("worker-2".to_owned(), 2)]));
}

/// A job with the default `on-lost` policy: an instance is replaced only when its task is known to have
/// ended.
const PATIENT: &str = r#"
name = "patient"
count = 4
where = "core"

[process]
program = "sleep"
arguments = ["600"]
"#;

#[test]
fn a_worker_that_is_told_to_leave_gives_up_its_tasks_and_keeps_what_outlives_it() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let kept = PATIENT.replace("patient", "kept").replace("count = 4", "count = 1") + "keep = true\n";
    for (file, job) in [("kept.toml", kept.as_str()), ("patient.toml", PATIENT)] {
        fs::write(place.path(file), job).unwrap();
        cluster.ask(&["job", "apply", file, "--wait=30s"]).ends_with(0);
    }
    let second = another(&place, "worker-2", &cluster.listen);

    cluster.worker.signal(Signal::TERM);
    cluster.worker.ends_with(0);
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
    let first = another(&place, "worker-1", &cluster.listen);
    let job = eventually("the kept program is running", || {
        let job = described(&cluster, "kept");
        (running(&job) == BTreeMap::from([("worker-1".to_owned(), 1)])).then_some(job)
    });
    let instance = &job["instances"][0];
    assert_eq!((&instance["attempt"], &instance["ended"]), (&1.into(), &Value::Array(vec![])), "{job:#}");
    cluster.ask(&["job", "rm", "kept", "--wait=30s"]).ends_with(0);
    drop((first, second));
}
