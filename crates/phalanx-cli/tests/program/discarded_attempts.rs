//! Tests the note about printed lines whose attempt does not become the result of its item.

use std::fs;
use std::io::Read;
use std::process::Stdio;

use rustix::process::Signal;

use crate::agents::{Running, TestEnv};
use crate::batches::batch;
use crate::workers::{Cluster, start_worker, via_control};

/// The first attempt waits for the file `$0/code`, and exits with its content. Any other attempt succeeds.
const SCRIPT: &str = "mkdir $0 2>&- || exec echo second; echo first; \
                      until [ -s $0/code ]; do sleep 0.05; done; exit $(cat $0/code)";

/// Starts a command, and waits until it has printed the line of the first attempt.
fn follow(env: &TestEnv, options: &str, command: &[&str]) -> Running {
    let options: Vec<_> = options.split(' ').collect();
    let mut running = env.start(&via_control(&options, command), Stdio::null());

    let mut line = [0; 6];
    running.stdout().read_exact(&mut line).unwrap();
    assert_eq!(&line, b"first\n");
    running
}

fn assert_one_note(running: Running) {
    let rest = running.wait().exits_with(0);
    assert_eq!(rest.out, "second\n");
    assert_eq!(rest.err.matches("was discarded").count(), 1, "{rest:?}");
    assert!(rest.err.contains("attempt 1 of item 1 on worker-1 was discarded"), "{rest:?}");
}

#[test]
fn every_follower_reports_a_retried_attempt() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);

    for (name, verb) in [("a", "batch run --line-buffer --range 1..1"), ("b", "submit --wait --scratch")] {
        let marks = env.path(name);
        let command = ["sh", "-c", SCRIPT, marks.to_str().unwrap()];
        let followers = [
            follow(&env, &format!("{verb} --name {name} --retries 1"), &command),
            follow(&env, &format!("batch logs {name} --follow"), &[]),
            follow(&env, &format!("batch logs {name} 1 --follow"), &[]),
        ];

        fs::write(marks.join("code"), "3").unwrap();
        followers.into_iter().for_each(assert_one_note);
    }
}

#[test]
fn attempt_of_a_stopped_or_killed_worker_is_reported() {
    for signal in [Signal::TERM, Signal::KILL] {
        let env = TestEnv::new();
        let mut cluster = Cluster::start(&env);
        let marks = env.path("marks");
        let command = ["sh", "-c", SCRIPT, marks.to_str().unwrap()];
        batch(&env, "run --name a --detach --range 1..1 --lost-after 3s", &command).exits_with(0);
        let running = follow(&env, "batch logs a --follow", &[]);

        cluster.worker.signal(signal);
        cluster.worker.wait();
        let _successor = start_worker(&env, "worker-2", &cluster.listen);
        assert_one_note(running);
    }
}

#[test]
fn start_of_the_next_attempt_is_marked_after_a_lost_worker() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let command = ["sh", "-c", "echo first; exec sleep 600"];
    batch(&env, "run --name a --detach --range 1..1 --lost-after 3s", &command).exits_with(0);
    let mut running = follow(&env, "batch logs a --follow", &[]);

    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    let _successor = start_worker(&env, "worker-2", &cluster.listen);
    running.stdout().read_exact(&mut [0; 6]).unwrap();

    running.signal(Signal::TERM);
    let notes = running.wait().err;
    assert!(notes.contains("on worker-2 starts here") || notes.contains("was discarded"), "{notes}");
}

#[test]
fn last_attempt_is_not_reported() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);

    for (name, code) in [("succeeds", Some("0")), ("fails", Some("3")), ("cancelled", None)] {
        let marks = env.path(name);
        let options = format!("batch run --line-buffer --range 1..1 --retries 0 --name {name}");
        let running = follow(&env, &options, &["sh", "-c", SCRIPT, marks.to_str().unwrap()]);

        match code {
            Some(code) => fs::write(marks.join("code"), code).unwrap(),
            None => _ = batch(&env, "cancel cancelled", &[]).exits_with(0),
        }
        let rest = running.wait();
        assert!(rest.out.is_empty() && !rest.err.contains("was discarded"), "{name}: {rest:?}");
    }
}
