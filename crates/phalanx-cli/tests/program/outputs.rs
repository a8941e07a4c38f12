//! Tests of slow readers. `exec` delivers all output or fails, and following a log never slows the program.

use std::io::Read;
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::json;

use crate::agents::{Place, Running, eventually};
use crate::workers::{Cluster, at_control};

/// A script that prints far more than a program's log retains and the buffers in between hold.
const SCRIPT: &str = "echo first; head -c 20000000 /dev/zero; echo last; exit 4";
const BYTES: usize = 20_000_000 + "first\nlast\n".len();

/// Starts a command, and reads exactly its first line of output.
fn start(place: &Place, arguments: &[&str]) -> Running {
    let mut running = place.start(arguments, Stdio::null());
    let mut line = [0; 6];
    running.child().stdout.as_mut().unwrap().read_exact(&mut line).unwrap();
    assert_eq!(&line, b"first\n");
    running
}

fn tasks(cluster: &Cluster<'_>) -> Vec<String> {
    let listed = cluster.ask(&["task", "ls", "-o", "json"]).json();
    let tasks = listed["tasks"].as_array().unwrap();
    tasks.iter().map(|task| task["task"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_program_waits_until_its_output_is_read_here() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let exec = at_control(&["exec", "-n", "worker-1"], &["sh", "-c", SCRIPT]);
    let slow = start(&place, &exec);
    // Meanwhile, a second `exec` whose output is read gets all of it.
    assert_eq!(place.run(&exec).ends_with(4).out.len(), BYTES);
    eventually("only the blocked task is left", || (tasks(&cluster).len() == 1).then_some(()));
    let said = slow.end();
    assert_eq!((said.code, said.out.len(), said.err.as_str()), (4, BYTES - 6, ""));
    assert!(said.out.ends_with("last\n"));
}

/// Signals must get through even while `exec` is blocked writing output that is not read.
#[test]
fn who_waits_for_a_reader_can_be_ended() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let mut stuck = start(&place, &at_control(&["exec", "-n", "worker-1"], &["sh", "-c", SCRIPT]));
    // Send two different signals, because two of the same kind may be merged.
    stuck.signal(Signal::TERM);
    stuck.signal(Signal::HUP);
    let ended =
        eventually("exec exits although its output is not read", || stuck.child().try_wait().unwrap());
    assert_eq!(ended.code(), Some(130));
    eventually("the remote program has ended too", || tasks(&cluster).is_empty().then_some(()));
}

#[test]
fn output_that_was_cut_short_is_no_success() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let slow = start(&place, &at_control(&["exec", "-n", "worker-1"], &["sh", "-c", SCRIPT]));
    let [task] = &tasks(&cluster)[..] else { panic!("expected exactly one task") };
    cluster.ask(&["task", "kill", task]).ends_with(0);
    let said = slow.end();
    assert_eq!(said.code, 255, "{}", said.err);
    assert!(said.err.contains("the output ends after") && said.out.len() < BYTES, "{}", said.err);
}

#[test]
fn who_follows_a_log_slows_no_program_and_hears_what_is_missing() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let script = format!("echo first; while [ ! -e go ]; do sleep 0.05; done; {SCRIPT}");
    let name = place.run(&at_control(&["task", "run", "worker-1"], &["sh", "-c", &script])).ends_with(0).out;
    let slow = start(&place, &at_control(&["task", "logs", "-f", name.trim()], &[]));
    std::fs::write(place.path("work/go"), "").unwrap();
    eventually("the program ends although its log is not read", || tasks(&cluster).is_empty().then_some(()));
    let said = slow.end().ends_with(0);
    assert!(said.out.ends_with("last\n") && said.err.contains("exit code 4"), "{}", said.err);
    assert!(said.err.contains("bytes were written faster than they were read"), "{}", said.err);
    let again = place.run(&at_control(&["task", "logs", "-o", "json", name.trim()], &[])).ends_with(0);
    let gap: serde_json::Value = serde_json::from_str(again.out.lines().next().unwrap()).unwrap();
    assert_eq!((&gap["gap"]["from"], &gap["gap"]["reason"]), (&json!(0), &json!("dropped")));
}
