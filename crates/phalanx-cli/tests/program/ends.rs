//! Tests that every command reports a task's exit status in the same way, and never reports a failure as a
//! success.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::agents::{Place, eventually};
use crate::workers::{Cluster, another, at_control};

/// Starts a program on `worker-1`, and returns the task's name.
fn run(place: &Place, program: &[&str]) -> String {
    let said = place.run(&at_control(&["task", "run", "worker-1"], program)).ends_with(0);
    said.out.trim().to_owned()
}

/// A task's exit status as one command reports it: the state, the description, the exit code and the signal
/// name.
type End = [Value; 4];

fn end(told: &Value, words: &str) -> End {
    [&told["state"], &told[words], &told["exit_code"], &told["exit_signal_name"]].map(Clone::clone)
}

/// Waits for a task to end, and returns its exit status according to `task ls`, `task describe` and `events`.
fn ends(cluster: &Cluster<'_>, task: &str) -> [End; 3] {
    let listed = eventually("the task has ended", || {
        let listed = cluster.ask(&["task", "ls", "--all", "-o", "json"]).json();
        let mut tasks = listed["tasks"].as_array().unwrap().iter();
        tasks.find(|row| row["task"] == task && !row["end"].is_null()).cloned()
    });
    let described = cluster.ask(&["task", "describe", task, "-o", "json"]).json();
    let id = task.split_once('/').unwrap().1;
    let event = eventually("the task-stopped event is reported", || {
        let events = cluster.ask(&["events", "-o", "json"]).ends_with(0).out;
        let mut events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.find(|event| event["event"] == "task-stopped" && event["task"] == id)
    });
    [end(&listed, "end"), end(&described, "end"), end(&event, "reason")]
}

#[test]
fn every_command_tells_the_end_of_a_program_in_the_same_way() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let polite = "trap 'exit 0' TERM; touch ready; while :; do sleep 0.05; done";
    let tasks = ["exit 4", "kill -9 $$", "exit 0", polite].map(|script| run(&place, &["sh", "-c", script]));
    eventually("the script has installed its signal handler", || {
        place.path("work/ready").exists().then_some(())
    });
    let stopped = cluster.ask(&["task", "stop", &tasks[3], "-o", "json"]).json();
    let expected = [
        json!(["failed", "exited with code 4", 4, null]),
        json!(["failed", "killed by SIGKILL", null, "SIGKILL"]),
        json!(["succeeded", "exited with code 0", 0, null]),
        json!(["killed", "it was told to stop: exited with code 0", 0, null]),
    ];
    assert_eq!(json!(end(&stopped, "end")), expected[3]);
    for (task, expected) in tasks.iter().zip(&expected) {
        for told in ends(&cluster, task) {
            assert_eq!(json!(told), *expected, "{task}");
        }
    }
    let listed = cluster.ask(&["task", "ls", "--all"]).ends_with(0).out;
    assert!(listed.contains("sh -c 'exit 4'") && listed.contains("killed by SIGKILL"), "{listed}");
    let described = cluster.ask(&["task", "describe", &tasks[0]]).ends_with(0).out;
    for line in ["program   sh -c 'exit 4'", "state     failed", "result    exited with code 4"] {
        assert!(described.lines().any(|other| other == line), "{line}: {described}");
    }
}

#[test]
fn a_program_that_cannot_start_says_why_everywhere() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let refused = [
        ("program = \"serve\"", "the worker's policy does not allow the program \"serve\""),
        ("program = \"sh\"\nfolder = \"/nowhere\"", "the directory \"/nowhere\" does not exist under a root"),
    ];
    for (at, (process, why)) in refused.iter().enumerate() {
        let name = format!("web-{at}");
        let job =
            format!("name = \"{name}\"\ncount = 1\nrestart = {{ when = \"never\" }}\n[process]\n{process}\n");
        fs::write(place.path("web.toml"), job).unwrap();
        let failed = cluster.apply_in_vain("web.toml");
        let words = format!("not started: {why}");
        assert!(failed.err.contains(&words), "{failed:?}");
        let job = cluster.ask(&["job", "describe", &name, "-o", "json"]).json();
        let ended = &job["instances"][0]["ended"][0];
        assert!(ended["reason"].as_str().unwrap().starts_with(&words), "{job:#}");
        assert_eq!((&ended["state"], &ended["exit_code"]), (&"failed".into(), &Value::Null), "{job:#}");
        let task = job["instances"][0]["task"].as_str().unwrap();
        for told in ends(&cluster, task) {
            assert!(told[0] == "failed" && told[1].as_str().unwrap().starts_with(&words), "{told:?}");
        }
        assert!(cluster.ask(&["job", "describe", &name]).ends_with(0).out.contains(&words));
    }
    // A job that is waiting to restart reports its last failure.
    let job = "name = \"again\"\ncount = 1\n[process]\nprogram = \"serve\"\narguments = [\"-p\", \"80\"]\n\
               environment = { TOKEN = \"hidden\" }\n";
    fs::write(place.path("again.toml"), job).unwrap();
    cluster.ask(&["job", "apply", "again.toml"]).ends_with(0);
    for command in [&["job", "describe", "again"][..], &["job", "ls"], &["task", "explain"]] {
        eventually(&format!("{command:?} reports the reason"), || {
            let said = cluster.ask(command).ends_with(0).out;
            assert!(!said.contains("hidden"), "{said}");
            said.contains("does not allow the program \"serve\"").then_some(())
        });
    }
    let job = cluster.ask(&["job", "describe", "again", "-o", "json"]).json();
    assert_eq!(job["program"], json!(["serve", "-p", "80"]), "{job:#}");
}

/// A job's record keeps the exit status even after the worker that reported it is gone.
#[test]
fn the_exits_of_a_job_outlive_its_worker() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let job = "name = \"once\"\ncount = 1\nrestart = { when = \"never\" }\n[process]\nprogram = \"sh\"\n\
               arguments = [\"-c\", \"kill -SEGV $$\"]\n";
    fs::write(place.path("once.toml"), job).unwrap();
    let failed = cluster.apply_in_vain("once.toml");
    assert!(failed.err.contains("killed by SIGSEGV"), "{failed:?}");
    let kept = place.run(&at_control(
        &["task", "run", "worker-1", "--keep"],
        &["sh", "-c", "while [ ! -e go ]; do sleep 0.05; done; exit 6"],
    ));
    let kept = kept.ends_with(0).out.trim().to_owned();
    cluster.worker.signal(Signal::KILL);
    cluster.worker.end();
    let job = cluster.ask(&["job", "describe", "once", "-o", "json"]).json();
    let ended = &job["instances"][0]["ended"][0];
    assert_eq!(
        (&ended["exit_signal"], &ended["exit_signal_name"]),
        (&11.into(), &"SIGSEGV".into()),
        "{job:#}"
    );

    // Let the kept program exit while its worker is down.
    fs::write(place.path("work/go"), "").unwrap();
    eventually("the program has exited", || {
        let folders = fs::read_dir(place.path("worker-1.data/programs")).ok()?;
        let ended = folders.flatten().filter(|folder| folder.path().join("kept").exists());
        ended.last().filter(|folder| folder.path().join("end").exists()).map(|_| ())
    });
    cluster.worker = another(&place, "worker-1", &cluster.listen);
    for told in ends(&cluster, &kept) {
        assert_eq!(json!(told), json!(["failed", "exited with code 6", 6, null]));
    }
}
