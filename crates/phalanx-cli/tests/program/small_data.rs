//! Tests that a worker's key-value store survives crashes and reports disk errors.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::Signal;

use crate::agents::{Place, eventually};
use crate::workers::{Cluster, another};

fn value(cluster: &Cluster<'_>, key: &str) -> String {
    cluster.ask(&["kv", "get", "worker-1", key]).ends_with(0).out
}

#[test]
fn every_change_that_was_answered_outlives_a_kill() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    let put =
        |cluster: &Cluster<'_>, key: &str, value: &str| cluster.ask(&["kv", "put", "worker-1", key, value]);
    put(&cluster, "mode", "day").ends_with(0);
    put(&cluster, "gone", "soon").ends_with(0);
    cluster.ask(&["kv", "rm", "worker-1", "gone"]).ends_with(0);
    // Kill the worker during a series of writes.
    let answered = std::thread::scope(|scope| {
        let writing = scope
            .spawn(|| (0..).take_while(|round| put(&cluster, "round", &round.to_string()).code == 0).last());
        eventually("the fifth write is stored", || {
            let round = cluster.ask(&["kv", "get", "worker-1", "round"]).out;
            round.parse().is_ok_and(|round: u32| round >= 5).then_some(())
        });
        cluster.worker.signal(Signal::KILL);
        writing.join().unwrap().unwrap()
    });
    cluster.worker.end();
    start_again(&mut cluster, &place);
    let round: u32 = value(&cluster, "round").parse().unwrap();
    assert!(round == answered || round == answered + 1, "{answered} was acknowledged, but {round} is stored");
    assert_eq!(value(&cluster, "mode"), "day");
    cluster.ask(&["kv", "get", "worker-1", "gone"]).ends_with(3);

    // Redirect the worker's next temporary file to a device that is always full.
    let writing = place.path("worker-1.data/kv/.writing");
    // The kill may have left a partly written temporary file.
    let _ = fs::remove_file(&writing);
    symlink("/dev/full", writing).unwrap();
    let full = put(&cluster, "mode", "night").ends_with(1);
    assert!(full.err.contains("nothing has changed: No space left"), "{full:?}");
    assert_eq!(value(&cluster, "mode"), "day");
    put(&cluster, "mode", "night").ends_with(0);
}

/// Restarts `worker-1` after its process has exited, and waits until it is ready.
fn start_again<'a>(cluster: &mut Cluster<'a>, place: &'a Place) {
    cluster.worker = another(place, "worker-1", &cluster.listen);
    eventually("the worker is ready again", || (cluster.status() == "ready").then_some(()));
}

/// Returns the paths of the value files in the worker's key-value store.
fn files(place: &Place) -> Vec<PathBuf> {
    let files = fs::read_dir(place.path("worker-1.data/kv")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some()).collect()
}

#[test]
fn a_damaged_file_is_told_and_never_taken_for_none() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    cluster.ask(&["kv", "put", "worker-1", "mode", "day"]).ends_with(0);
    cluster.worker.signal(Signal::KILL);
    cluster.worker.end();
    let file = files(&place).remove(0);
    let whole = fs::read(&file).unwrap();
    fs::write(&file, &whole[..whole.len() - 1]).unwrap();
    let told = ["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen];
    let mut worker = place.agent("worker-1", &told);
    worker.ends_with(1);
    let log = worker.log();
    assert!(
        log.contains(file.file_name().unwrap().to_str().unwrap()) && log.contains("restore it from a backup"),
        "{log}"
    );
    fs::write(&file, &whole).unwrap();
    start_again(&mut cluster, &place);
    assert_eq!(value(&cluster, "mode"), "day");
}

#[test]
fn small_data_of_format_1_is_there() {
    let place = Place::new();
    let mut cluster = Cluster::start(&place);
    cluster.worker.signal(Signal::KILL);
    cluster.worker.end();
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/small-data-1");
    for entry in fs::read_dir(stored).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), place.path("worker-1.data/kv").join(entry.file_name())).unwrap();
    }
    start_again(&mut cluster, &place);
    assert_eq!(value(&cluster, "mode"), "night");
    assert_eq!(value(&cluster, "größe/東京"), "a\nb");
}

#[test]
fn an_agent_without_a_data_folder_says_that_it_keeps_nothing() {
    let place = Place::new();
    let arguments =
        ["agent", "--node", "n", "--cluster", "media", "--secret-file", "secret", "--listen", "127.0.0.1:0"];
    let kv = ["--preset", "local", "--socket", "n.sock", "--drivers.kv.enabled"];
    let mut agent = place.start(&[&arguments[..], &kv].concat(), Stdio::null());
    eventually("the agent is running", || place.path("n.sock").exists().then_some(()));
    let said = place.run(&["status", "--socket", "n.sock", "--wait", "30s"]).ends_with(0);
    agent.signal(Signal::TERM);
    let log = agent.end();
    assert!(log.err.contains("the key-value store will be lost when the agent exits"), "{said:?} {log:?}");
}
