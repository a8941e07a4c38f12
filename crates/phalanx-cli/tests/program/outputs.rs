//! Tests of slow readers. `exec` delivers all output or fails, and following a log never slows the program.

use std::io::Read;
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::json;

use crate::agents::{Running, TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// A script that prints far more than a program's log retains and the buffers in between hold.
const SCRIPT: &str = "echo first; head -c 20000000 /dev/zero; echo last; exit 4";
const BYTES: usize = 20_000_000 + "first\nlast\n".len();

/// Starts a command, and reads exactly its first line of output.
fn start(env: &TestEnv, arguments: &[&str]) -> Running {
    let mut running = env.start(arguments, Stdio::null());
    let mut line = [0; 6];
    running.stdout().read_exact(&mut line).unwrap();
    assert_eq!(&line, b"first\n");
    running
}

fn tasks(cluster: &Cluster) -> Vec<String> {
    let listed = cluster.cli(&["task", "ls", "-o", "json"]).json();
    let tasks = listed["tasks"].as_array().unwrap();
    tasks.iter().map(|task| task["task"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn exec_applies_backpressure_to_the_program() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let exec = via_control(&["exec", "-n", "worker-1"], &["sh", "-c", SCRIPT]);
    let slow = start(&env, &exec);
    // Meanwhile, a second `exec` whose output is read gets all of it.
    assert_eq!(env.run(&exec).exits_with(4).out.len(), BYTES);
    eventually("only the blocked task is left", || (tasks(&cluster).len() == 1).then_some(()));
    let output = slow.wait();
    assert_eq!((output.code, output.out.len(), output.err.as_str()), (4, BYTES - 6, ""));
    assert!(output.out.ends_with("last\n"));
}

/// Signals must get through even while `exec` is blocked writing output that is not read.
#[test]
fn blocked_exec_can_be_interrupted() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let mut stuck = start(&env, &via_control(&["exec", "-n", "worker-1"], &["sh", "-c", SCRIPT]));
    // Send two different signals, because two of the same kind may be merged.
    stuck.signal(Signal::TERM);
    stuck.signal(Signal::HUP);
    let ended =
        eventually("exec exits although its output is not read", || stuck.child().try_wait().unwrap());
    assert_eq!(ended.code(), Some(130));
    eventually("the remote program has ended too", || tasks(&cluster).is_empty().then_some(()));
}

#[test]
fn truncated_output_fails_exec() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let slow = start(&env, &via_control(&["exec", "-n", "worker-1"], &["sh", "-c", SCRIPT]));
    let [task] = &tasks(&cluster)[..] else { panic!("expected exactly one task") };
    cluster.cli(&["task", "kill", task]).exits_with(0);
    let output = slow.wait();
    assert_eq!(output.code, 255, "{}", output.err);
    assert!(output.err.contains("the output ends after") && output.out.len() < BYTES, "{}", output.err);
}

#[test]
fn slow_log_follower_does_not_block_the_program_and_reports_gaps() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let script = format!("echo first; while [ ! -e go ]; do sleep 0.05; done; {SCRIPT}");
    let name = env.run(&via_control(&["task", "run", "worker-1"], &["sh", "-c", &script])).exits_with(0).out;
    let slow = start(&env, &via_control(&["task", "logs", "-f", name.trim()], &[]));
    std::fs::write(env.path("work/go"), "").unwrap();
    eventually("the program ends although its log is not read", || tasks(&cluster).is_empty().then_some(()));
    let output = slow.wait().exits_with(0);
    assert!(output.out.ends_with("last\n") && output.err.contains("exit code 4"), "{}", output.err);
    assert!(output.err.contains("bytes were written faster than they were read"), "{}", output.err);
    let again = env.run(&via_control(&["task", "logs", "-o", "json", name.trim()], &[])).exits_with(0);
    let gap: serde_json::Value = serde_json::from_str(again.out.lines().next().unwrap()).unwrap();
    assert_eq!((&gap["gap"]["from"], &gap["gap"]["reason"]), (&json!(0), &json!("dropped")));
}
