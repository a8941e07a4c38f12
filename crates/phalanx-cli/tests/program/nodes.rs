//! Tests that label, pause, stop and drain workers, and use a worker's key-value store.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::agents::{Running, TestEnv, eventually};
use crate::workers::{Cluster, start_worker, via_control};

#[test]
fn worker_labels_and_state_can_be_changed() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let labelled = cluster.cli(&["node", "label", "worker-1", "gpu", "zone=a", "group-"]).exits_with(0);
    assert_eq!(labelled.out, "core,gpu,zone=a\n");
    eventually("the control node knows the new labels", || {
        let described = cluster.cli(&["node", "describe", "worker-1", "-o", "json"]).json();
        (described["worker"]["labels"] == "core,gpu,zone;zone=a").then_some(())
    });
    assert_eq!(cluster.cli(&["node", "standby", "worker-1"]).exits_with(0).out, "worker-1 is on standby\n");
    let refused = env.run(&via_control(&["task", "run", "worker-1"], &["sh"])).exits_with(1);
    assert!(refused.err.contains("standby"), "{refused:?}");
    let ready = cluster.cli(&["node", "ready", "worker-1", "-o", "json"]).json();
    assert_eq!(ready, serde_json::json!({"node": "worker-1", "status": "ready"}));
    cluster.cli(&["node", "ready", "nobody"]).exits_with(3);
    cluster.cli(&["node", "label", "worker-1", "=a"]).exits_with(2);

    let top = cluster.cli(&["top"]).exits_with(0).out;
    assert!(top.starts_with("2 nodes, 2 ready, 0 tasks\n") && top.contains("worker-1"), "{top}");
    let twice = cluster.cli(&["top", "-n", "2", "--interval", "100ms", "-o", "json"]).exits_with(0).out;
    assert_eq!(twice.lines().count(), 2, "{twice}");
    assert!(env.run(&["completion", "bash"]).exits_with(0).out.contains("phalanx"));
}

#[test]
fn kv_values_are_stored_updated_and_removed() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let kv = |arguments: &[&str]| cluster.cli(&[&["kv"], arguments].concat());
    kv(&["put", "worker-1", "mode", "night"]).exits_with(0);
    assert_eq!(kv(&["get", "worker-1", "mode"]).exits_with(0).out, "night");
    let version =
        kv(&["get", "worker-1", "mode", "-o", "json"]).json()["version"].as_str().unwrap().to_owned();
    kv(&["put", "worker-1", "mode", "day", "--if-version", &version]).exits_with(0);
    let late = kv(&["put", "worker-1", "mode", "dusk", "--if-version", &version]).exits_with(1);
    assert!(late.err.contains("read it again"), "{late:?}");
    kv(&["put", "worker-1", "mode", "dusk", "--if-absent"]).exits_with(1);
    let listed = kv(&["ls", "worker-1", "m", "-o", "json"]).json();
    assert_eq!((&listed[0]["key"], &listed[0]["value_bytes"]), (&"mode".into(), &3.into()), "{listed}");
    kv(&["rm", "worker-1", "mode"]).exits_with(0);
    kv(&["rm", "worker-1", "mode"]).exits_with(3);
    kv(&["get", "worker-1", "mode"]).exits_with(3);
    let denied = kv(&["get", "control-1", "mode"]).exits_with(1);
    assert!(denied.err.contains("does not run this job class"), "{denied:?}");
}

/// Starts `count` tasks that run `sleep` on `worker-1`, and returns their names.
fn sleepers(env: &TestEnv, count: usize, seconds: &str) -> BTreeSet<String> {
    const AT_ONCE: usize = 10;
    let start =
        |_: usize| env.start(&via_control(&["task", "run", "worker-1"], &["sleep", seconds]), Stdio::null());
    let mut names = BTreeSet::new();
    while names.len() < count {
        let started: Vec<_> = (0..AT_ONCE.min(count - names.len())).map(start).collect();
        names.extend(started.into_iter().map(|running| running.wait().exits_with(0).out.trim().to_owned()));
    }
    names
}

#[test]
fn drain_accounts_for_all_of_a_hundred_tasks() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let names = sleepers(&env, 100, "1000");
    assert_eq!(names.len(), 100);
    let listed = cluster.cli(&["task", "ls", "-o", "json"]).json();
    let listed: BTreeSet<String> = listed["tasks"]
        .as_array()
        .unwrap()
        .iter()
        .map(|task| task["task"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(listed, names);

    let late = cluster.cli(&["node", "drain", "worker-1", "--deadline", "1s"]).exits_with(1);
    assert!(late.err.contains("100 tasks are left") && late.err.contains("still running"), "{late:?}");
    assert_eq!(cluster.status(), "standby", "the drain must not stop any task");

    let drain = ["node", "drain", "worker-1", "--deadline", "1s", "--force", "--grace", "20s", "-o", "json"];
    let output = cluster.cli(&drain).exits_with(0);
    let lines: Vec<Value> = output.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let (last, progress) = lines.split_last().unwrap();
    assert_eq!(progress[0]["tasks"], 100, "{output:?}");
    assert!(progress[0]["blocking"][0]["task"].as_str().unwrap().starts_with("worker-1/"), "{output:?}");
    assert_eq!(progress.last().unwrap()["status"], "stopped", "{output:?}");
    assert!(
        progress.is_sorted_by(|one, other| one["tasks"].as_u64() >= other["tasks"].as_u64()),
        "{output:?}"
    );
    let accounted = last["accounted"].as_array().unwrap();
    let ended: BTreeSet<String> =
        accounted.iter().map(|task| task["task"].as_str().unwrap().to_owned()).collect();
    assert_eq!(ended, names, "every task must be accounted for");
    assert_eq!(accounted.len(), 100);
    let end = "it was told to stop: killed by SIGTERM";
    let was_stopped = |task: &Value| task["state"] == "killed" && task["end"] == end;
    assert!(accounted.iter().all(was_stopped), "{output:?}");
    let none = cluster.cli(&["task", "ls", "-o", "json"]).json();
    assert_eq!(none["tasks"], serde_json::json!([]));
    cluster.cli(&["node", "ready", "worker-1"]).exits_with(0);
    assert_eq!(sleepers(&env, 1, "0").len(), 1, "the worker must accept tasks again");
}

#[test]
fn a_drain_keeps_its_deadline_after_the_cli_is_killed() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    sleepers(&env, 1, "1000");
    let drain = |deadline| start_drain(&env, deadline);
    let waiting = drain("1h");
    // The later drain replaces the deadline of the earlier one, whose command then reports the outcome.
    drain("3s").signal(Signal::KILL);
    let output = waiting.wait().exits_with(0);
    assert!(output.out.contains("killed by SIGTERM"), "{output:?}");
    eventually("the worker has stopped", || (cluster.status() == "stopped").then_some(()));

    cluster.cli(&["node", "ready", "worker-1"]).exits_with(0);
    sleepers(&env, 1, "1000");
    drain("3s").signal(Signal::KILL);
    eventually("the task is stopped without a client", || {
        (cluster.cli(&["task", "ls", "-o", "json"]).json()["tasks"] == serde_json::json!([])).then_some(())
    });
}

/// Starts draining `worker-1` with `--force`, and returns once the node has reported the first progress.
fn start_drain(env: &TestEnv, deadline: &str) -> Running {
    let arguments = ["node", "drain", "worker-1", "--force", "--deadline", deadline, "-o", "json"];
    let mut running = env.start(&via_control(&arguments, &[]), Stdio::null());
    running.stdout().read_exact(&mut [0]).unwrap();
    running
}

#[test]
fn a_persistent_drain_outlasts_a_graceful_restart_of_the_worker() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let run = ["task", "run", "worker-1", "--keep"];
    let task = env.run(&via_control(&run, &["sleep", "1000"])).exits_with(0).out;
    let waiting = start_drain(&env, "1h");
    cluster.worker.signal(Signal::TERM);
    cluster.worker.wait();
    cluster.worker = env
        .agent("worker-1", &["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen]);
    eventually("the worker is drained again", || (cluster.status() == "standby").then_some(()));
    cluster.cli(&["task", "kill", task.trim()]).exits_with(0);
    waiting.wait().exits_with(0);
}

#[test]
fn a_kept_task_keeps_its_reservation_when_the_worker_restarts() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let script = format!("touch {}; exec sleep 1000", env.path("up").display());
    let process = format!("[process]\nprogram = \"sh\"\narguments = [\"-c\", {script:?}]\nkeep = true");
    let job = format!("name = \"kept\"\ncount = 1\n[needs]\ncores = 0.5\n{process}");
    fs::write(env.path("job.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "job.toml"]).exits_with(0);
    eventually("the program runs", || fs::remove_file(env.path("up")).ok());
    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    cluster.worker = env
        .agent("worker-1", &["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen]);
    eventually("the cores are reserved again", || {
        cluster.cli(&["node", "describe", "worker-1"]).out.contains("cores 0.5/").then_some(())
    });
    assert!(!env.path("up").exists(), "the program must not have started again");
    cluster.cli(&["job", "rm", "kept", "--wait"]).exits_with(0);
}

#[test]
fn a_forced_drain_bounds_the_grace_period_of_per_node_jobs() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let script = format!("trap '' TERM; touch {}; while :; do sleep 0.1; done", env.path("up").display());
    let process = format!("[process]\nprogram = \"sh\"\narguments = [\"-c\", {script:?}]");
    let job = format!("name = \"collector\"\ncount = \"per-node\"\nstop-grace = \"1h\"\n{process}");
    fs::write(env.path("job.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "job.toml"]).exits_with(0);
    eventually("the task ignores SIGTERM", || env.path("up").exists().then_some(()));
    cluster.cli(&["node", "drain", "worker-1", "--deadline", "500000000000years"]).exits_with(2);
    cluster.cli(&["node", "stop", "worker-1", "--deadline", "500000000000years"]).exits_with(2);
    cluster.cli(&["node", "drain", "worker-1", "--deadline", "1s", "--force", "--grace", "1s"]).exits_with(0);
}

#[test]
fn a_worker_is_stopped_with_a_deadline() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let ignores_term = ["sh", "-c", "trap '' TERM; while :; do sleep 0.1; done"];
    env.run(&via_control(&["task", "run", "worker-1"], &ignores_term)).exits_with(0);
    sleepers(&env, 3, "1000");
    let output = cluster.cli(&["node", "stop", "worker-1", "--deadline", "3s"]).exits_with(0);
    assert!(
        output.err.contains("1 task is left"),
        "the other tasks must have exited on the signal: {output:?}"
    );
    assert!(output.err.contains("worker-1 has stopped: 4 tasks (4 "), "{output:?}");
    let idle = cluster.cli(&["node", "drain", "worker-1"]).exits_with(0);
    assert!(idle.err.contains("it had no tasks"), "{idle:?}");
}

/// Returns the labels of `worker-1` according to the control node.
fn labels(cluster: &Cluster) -> String {
    let described = cluster.cli(&["node", "describe", "worker-1", "-o", "json"]).json();
    described["worker"]["labels"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn only_permanent_labels_survive_a_restart() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    cluster.cli(&["node", "label", "worker-1", "gpu"]).exits_with(0);
    let both = cluster.cli(&["node", "label", "worker-1", "zone=a", "group-"]).exits_with(0);
    assert_eq!(both.out, "core,gpu,zone=a\n", "the second change must build on the first");
    let temporary = cluster.cli(&["node", "label", "worker-1", "night", "--until-restart"]).exits_with(0);
    assert_eq!(temporary.out, "core,gpu,zone=a,night\n");
    cluster.restart_worker(&env);
    eventually("the restarted worker has only the permanent labels", || {
        (labels(&cluster) == "core,gpu,zone;zone=a").then_some(())
    });
    cluster.cli(&["node", "label", "worker-1", "--reset"]).exits_with(0);
    assert_eq!(labels(&cluster), "core,gpu,zone;zone=a", "a reset takes effect at the next start");
    cluster.restart_worker(&env);
    eventually("the restarted worker has its configured labels", || {
        (labels(&cluster) == "core;group=a").then_some(())
    });
    cluster.cli(&["node", "label", "worker-1"]).exits_with(2);
    cluster.cli(&["node", "label", "worker-1", "--reset", "gpu"]).exits_with(2);
}

#[test]
fn a_drain_stops_per_node_jobs_after_all_other_work() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let script = |name: &str, delay: &str| {
        let order = env.path("order");
        let on_stop = format!("sleep {delay}; echo {name} >> {}; exit", order.display());
        format!("trap '{on_stop}' TERM; touch {}; while :; do sleep 0.1; done", env.path(name).display())
    };
    let process = format!("program = \"sh\"\narguments = [\"-c\", {:?}]", script("collector", "0"));
    let job = format!("name = \"collector\"\ncount = \"per-node\"\n[process]\n{process}\n");
    fs::write(env.path("job.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "job.toml"]).exits_with(0);
    env.run(&via_control(&["task", "run", "worker-1"], &["sh", "-c", &script("work", "0.3")])).exits_with(0);
    eventually("both tasks are running", || {
        (env.path("collector").exists() && env.path("work").exists()).then_some(())
    });

    cluster.cli(&["node", "drain", "worker-1", "--deadline", "100ms", "--force"]).exits_with(0);
    assert_eq!(fs::read_to_string(env.path("order")).unwrap(), "work\ncollector\n");

    fs::remove_file(env.path("collector")).unwrap();
    cluster.cli(&["node", "ready", "worker-1"]).exits_with(0);
    eventually("the per-node job runs again", || env.path("collector").exists().then_some(()));
    let alone = cluster.cli(&["node", "drain", "worker-1"]).exits_with(0);
    assert!(alone.err.contains("has stopped: 1 task ("), "{alone:?}");
}

#[test]
fn a_persistent_drain_outlasts_restarts_until_the_worker_is_made_ready() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    cluster.cli(&["node", "drain", "worker-1", "--persist"]).exits_with(0);
    // Neither a drain without `--persist` nor a label change ends the persistent drain.
    cluster.cli(&["node", "drain", "worker-1"]).exits_with(0);
    cluster.cli(&["node", "label", "worker-1", "gpu"]).exits_with(0);
    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    cluster.worker = start_worker(&env, "worker-1", &cluster.listen);
    eventually("the worker is on standby and has its labels", || {
        (cluster.status() == "standby" && labels(&cluster).contains("gpu")).then_some(())
    });
    let listed = cluster.cli(&["node", "ls"]).exits_with(0).out;
    assert!(listed.lines().any(|row| row.starts_with("worker-1") && row.ends_with("persistent")), "{listed}");
    env.run(&via_control(&["task", "run", "worker-1"], &["sh"])).exits_with(1);

    cluster.cli(&["node", "ready", "worker-1"]).exits_with(0);
    cluster.restart_worker(&env);
    // Rolling upgrades rely on the default: a restart ends the drain.
    cluster.cli(&["node", "drain", "worker-1"]).exits_with(0);
    cluster.restart_worker(&env);
    assert!(!labels(&cluster).contains("draining"));
    assert_eq!(sleepers(&env, 1, "0").len(), 1, "the worker must accept tasks again");
}

#[test]
fn concurrent_label_changes_are_all_kept() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let names = ["aa", "bb", "cc", "dd", "ee", "ff"];
    let label = |name| env.start(&via_control(&["node", "label", "worker-1", name], &[]), Stdio::null());
    for running in names.map(label) {
        running.wait().exits_with(0);
    }
    eventually("the worker has every label", || {
        let labels = labels(&cluster);
        names.iter().all(|name| labels.split(',').any(|label| label == *name)).then_some(())
    });
}
