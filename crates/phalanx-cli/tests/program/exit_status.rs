//! Tests that every command reports a task's exit status in the same way, and never reports a failure as a
//! success.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::agents::{TestEnv, eventually};
use crate::workers::{Cluster, start_worker, via_control};

/// Starts a program on `worker-1`, and returns the task's name.
fn run(env: &TestEnv, program: &[&str]) -> String {
    let output = env.run(&via_control(&["task", "run", "worker-1"], program)).exits_with(0);
    output.out.trim().to_owned()
}

/// A task's exit status as one command reports it: the state, the description, the exit code and the signal
/// name.
type Status = [Value; 4];

fn exit_status(json: &Value, text_key: &str) -> Status {
    [&json["state"], &json[text_key], &json["exit_code"], &json["exit_signal_name"]].map(Clone::clone)
}

/// Waits for a task to end, and returns the three exit statuses that the commands `task ls`, `task describe`
/// and `events` report for it.
fn exit_statuses(cluster: &Cluster, task: &str) -> [Status; 3] {
    let listed = eventually("the task has ended", || {
        let listed = cluster.cli(&["task", "ls", "--all", "-o", "json"]).json();
        let mut tasks = listed["tasks"].as_array().unwrap().iter();
        tasks.find(|row| row["task"] == task && !row["end"].is_null()).cloned()
    });
    let described = cluster.cli(&["task", "describe", task, "-o", "json"]).json();
    let id = task.split_once('/').unwrap().1;
    let event = eventually("the task-stopped event is reported", || {
        let events = cluster.cli(&["events", "-o", "json"]).exits_with(0).out;
        let mut events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.find(|event| event["event"] == "task-stopped" && event["task"] == id)
    });
    [exit_status(&listed, "end"), exit_status(&described, "end"), exit_status(&event, "reason")]
}

#[test]
fn every_command_reports_the_same_exit_status() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let graceful = "trap 'exit 0' TERM; touch ready; while :; do sleep 0.05; done";
    let tasks = ["exit 4", "kill -9 $$", "exit 0", graceful].map(|script| run(&env, &["sh", "-c", script]));
    eventually("the script has installed its signal handler", || {
        env.path("work/ready").exists().then_some(())
    });
    let stopped = cluster.cli(&["task", "stop", &tasks[3], "-o", "json"]).json();
    let expected = [
        json!(["failed", "exited with code 4", 4, null]),
        json!(["failed", "killed by SIGKILL", null, "SIGKILL"]),
        json!(["succeeded", "exited with code 0", 0, null]),
        json!(["killed", "it was told to stop: exited with code 0", 0, null]),
    ];
    assert_eq!(json!(exit_status(&stopped, "end")), expected[3]);
    for (task, expected) in tasks.iter().zip(&expected) {
        for status in exit_statuses(&cluster, task) {
            assert_eq!(json!(status), *expected, "{task}");
        }
    }
    let listed = cluster.cli(&["task", "ls", "--all"]).exits_with(0).out;
    assert!(listed.contains("sh -c 'exit 4'") && listed.contains("killed by SIGKILL"), "{listed}");
    let described = cluster.cli(&["task", "describe", &tasks[0]]).exits_with(0).out;
    for line in ["program   sh -c 'exit 4'", "state     failed", "result    exited with code 4"] {
        assert!(described.lines().any(|other| other == line), "{line}: {described}");
    }
}

#[test]
fn every_command_reports_why_a_program_cannot_start() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let refused = [
        ("program = \"serve\"", "the worker's policy does not allow the program \"serve\""),
        ("program = \"sh\"\nfolder = \"/nowhere\"", "the directory \"/nowhere\" does not exist under a root"),
    ];
    for (at, (process, why)) in refused.iter().enumerate() {
        let name = format!("web-{at}");
        let job =
            format!("name = \"{name}\"\ncount = 1\nrestart = {{ when = \"never\" }}\n[process]\n{process}\n");
        fs::write(env.path("web.toml"), job).unwrap();
        let failed = cluster.apply_failing("web.toml");
        let reason = format!("not started: {why}");
        assert!(failed.err.contains(&reason), "{failed:?}");
        let job = cluster.cli(&["job", "describe", &name, "-o", "json"]).json();
        let ended = &job["instances"][0]["ended"][0];
        assert!(ended["reason"].as_str().unwrap().starts_with(&reason), "{job:#}");
        assert_eq!((&ended["state"], &ended["exit_code"]), (&"failed".into(), &Value::Null), "{job:#}");
        let task = job["instances"][0]["task"].as_str().unwrap();
        for status in exit_statuses(&cluster, task) {
            assert!(status[0] == "failed" && status[1].as_str().unwrap().starts_with(&reason), "{status:?}");
        }
        assert!(cluster.cli(&["job", "describe", &name]).exits_with(0).out.contains(&reason));
    }
    // A job that is waiting to restart reports its last failure.
    let job = "name = \"again\"\ncount = 1\n[process]\nprogram = \"serve\"\narguments = [\"-p\", \"80\"]\n\
               environment = { TOKEN = \"hidden\" }\n";
    fs::write(env.path("again.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "again.toml"]).exits_with(0);
    for command in [&["job", "describe", "again"][..], &["job", "ls"], &["task", "explain"]] {
        eventually(&format!("{command:?} reports the reason"), || {
            let output = cluster.cli(command).exits_with(0).out;
            assert!(!output.contains("hidden"), "{output}");
            output.contains("does not allow the program \"serve\"").then_some(())
        });
    }
    let job = cluster.cli(&["job", "describe", "again", "-o", "json"]).json();
    assert_eq!(job["program"], json!(["serve", "-p", "80"]), "{job:#}");
}

/// A job's record keeps the exit status even after the worker that reported it is gone.
#[test]
fn exit_status_survives_the_death_of_its_worker() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let job = "name = \"once\"\ncount = 1\nrestart = { when = \"never\" }\n[process]\nprogram = \"sh\"\n\
               arguments = [\"-c\", \"kill -SEGV $$\"]\n";
    fs::write(env.path("once.toml"), job).unwrap();
    let failed = cluster.apply_failing("once.toml");
    assert!(failed.err.contains("killed by SIGSEGV"), "{failed:?}");
    let kept = env.run(&via_control(
        &["task", "run", "worker-1", "--keep"],
        &["sh", "-c", "while [ ! -e go ]; do sleep 0.05; done; exit 6"],
    ));
    let kept = kept.exits_with(0).out.trim().to_owned();
    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    let job = cluster.cli(&["job", "describe", "once", "-o", "json"]).json();
    let ended = &job["instances"][0]["ended"][0];
    assert_eq!(
        (&ended["exit_signal"], &ended["exit_signal_name"]),
        (&11.into(), &"SIGSEGV".into()),
        "{job:#}"
    );

    // Let the kept program exit while its worker is down.
    fs::write(env.path("work/go"), "").unwrap();
    eventually("the program has exited", || {
        let dirs = fs::read_dir(env.path("worker-1.data/programs")).ok()?;
        let ended = dirs.flatten().filter(|dir| dir.path().join("kept").exists());
        ended.last().filter(|dir| dir.path().join("end").exists()).map(|_| ())
    });
    cluster.worker = start_worker(&env, "worker-1", &cluster.listen);
    for status in exit_statuses(&cluster, &kept) {
        assert_eq!(json!(status), json!(["failed", "exited with code 6", 6, null]));
    }
}
