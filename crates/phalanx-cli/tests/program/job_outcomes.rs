//! Tests of failed jobs and paused updates: what the commands report, and how an operator recovers.

use std::fs;

use serde_json::Value;

use crate::agents::{TestEnv, eventually};
use crate::workers::Cluster;

fn write(env: &TestEnv, count: u32, script: &str, policies: &str) {
    let job = format!(
        "name = 'job'\ncount = {count}\n{policies}\n[process]\nprogram = 'sh'\narguments = ['-c', '{script}']\n"
    );
    fs::write(env.path("job.toml"), job).unwrap();
}

fn described(cluster: &Cluster) -> Value {
    cluster.cli(&["job", "describe", "job", "-o", "json"]).json()
}

fn attempts(cluster: &Cluster) -> Vec<u64> {
    let job = described(cluster);
    job["instances"]
        .as_array()
        .unwrap()
        .iter()
        .map(|instance| instance["attempt"].as_u64().unwrap())
        .collect()
}

#[test]
fn a_failed_job_is_visible_and_only_its_failed_instances_are_retried() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let script = "echo try $PHALANX_ATTEMPT; [ $PHALANX_INSTANCE = 0 ] || [ $PHALANX_ATTEMPT -gt 2 ]";
    write(&env, 2, script, "restart = { restarts-max = 1, pause-initial = '100ms' }");
    cluster.cli(&["job", "apply", "job.toml"]).exits_with(0);
    let waited = cluster.cli(&["job", "wait", "job"]).exits_with(1);
    assert!(
        waited.err.contains("instance job#1 has failed and will not restart: exited with code 1"),
        "{waited:?}"
    );
    assert_eq!(cluster.cli(&["job", "ls", "-o", "json"]).json()[0]["status"], "failed");
    let doctor = cluster.cli(&["doctor"]);
    assert!(doctor.out.contains("Job job has failed"), "{doctor:?}");
    assert_eq!(
        cluster.cli(&["job", "logs", "job", "--failed"]).exits_with(0).out,
        "job#1 | try 1\njob#1 | try 2\n"
    );

    cluster.cli(&["job", "start", "job"]).exits_with(0);
    cluster.cli(&["job", "wait", "job"]).exits_with(0);
    assert_eq!(attempts(&cluster), [1, 3]);
    cluster.cli(&["job", "restart", "job"]).exits_with(0);
    cluster.cli(&["job", "wait", "job"]).exits_with(0);
    assert_eq!(attempts(&cluster), [2, 4]);
    cluster.cli(&["job", "wait", "other"]).exits_with(3);
}

#[test]
fn a_paused_update_fails_the_wait_and_a_rollback_replaces_only_the_bad_instance() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let apply = |script, healthy_after| {
        let policies =
            format!("restart = {{ pause-initial = '1m' }}\nupdate = {{ healthy-after = '{healthy_after}' }}");
        write(&env, 3, script, &policies);
        cluster.cli(&["job", "apply", "job.toml", "--wait=1m"])
    };
    apply("exec sleep 600", "0s").exits_with(0);
    let paused = apply("echo no database; exit 3", "1m").exits_with(1);
    assert!(paused.err.contains("the update is paused") && paused.err.contains("code 3"), "{paused:?}");
    let listed = cluster.cli(&["job", "ls", "-o", "json"]).json();
    assert_eq!((&listed[0]["status"], &listed[0]["running"]), (&"paused".into(), &2.into()), "{listed:#}");
    assert!(cluster.cli(&["doctor"]).out.contains("the update is paused"));
    assert_eq!(cluster.cli(&["job", "logs", "job"]).exits_with(0).out, "job#0 | no database\n");

    apply("exec sleep 600", "100ms").exits_with(0);
    assert_eq!((&described(&cluster)["status"], attempts(&cluster)), (&"placed".into(), vec![3, 1, 1]));
}

#[test]
fn instances_without_a_worker_are_listed_and_a_wait_can_time_out() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    write(&env, 2, "true", "where = 'moon'");
    cluster.cli(&["job", "apply", "job.toml"]).exits_with(0);
    assert_eq!(attempts(&cluster), [1, 1]);
    let waited = cluster.cli(&["job", "wait", "job", "--timeout", "1s"]).exits_with(1);
    assert!(waited.err.contains("timed out after 1s"), "{waited:?}");
    cluster.cli(&["job", "scale", "job", "0"]).exits_with(0);
    eventually("the job needs no task", || (described(&cluster)["status"] == "placed").then_some(()));
}

#[test]
fn temporary_label_overrides_a_permanent_one() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    cluster.cli(&["node", "label", "worker-1", "zone=a", "group-"]).exits_with(0);
    let relabel =
        |zone| cluster.cli(&["node", "label", "worker-1", zone, "--until-restart"]).exits_with(0).out;
    write(&env, 1, "true", "where = 'zone=b'");
    cluster.cli(&["job", "apply", "job.toml"]).exits_with(0);
    assert_eq!(relabel("zone=b"), "core,zone=b,phalanx.overridden\n");
    cluster.cli(&["job", "wait", "job", "--timeout", "1m"]).exits_with(0);
    assert_eq!(relabel("zone=a"), "core,zone=a\n");
}

#[test]
fn a_wait_fails_if_its_update_is_stopped() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    write(&env, 1, "exec sleep 600", "update = { healthy-after = '10m' }");
    eventually("the job is healthy until the wait ends", || {
        (cluster.cli(&["job", "apply", "job.toml", "--wait=1s"]).code == 0).then_some(())
    });
    std::thread::scope(|scope| {
        let restart = scope.spawn(|| cluster.cli(&["job", "restart", "job", "--wait=1m"]));
        eventually("the update has begun", || (described(&cluster)["status"] == "updating").then_some(()));
        cluster.cli(&["job", "stop", "job"]).exits_with(0);
        let restarted = restart.join().unwrap().exits_with(1);
        assert!(restarted.err.contains("was stopped by another command"), "{restarted:?}");
    });
}
