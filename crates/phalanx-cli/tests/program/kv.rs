//! Tests that a worker's key-value store survives crashes and reports disk errors.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::Signal;

use crate::agents::{TestEnv, eventually};
use crate::workers::{Cluster, start_worker};

fn value(cluster: &Cluster, key: &str) -> String {
    cluster.cli(&["kv", "get", "worker-1", key]).exits_with(0).out
}

#[test]
fn acknowledged_changes_survive_a_kill() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    let put = |cluster: &Cluster, key: &str, value: &str| cluster.cli(&["kv", "put", "worker-1", key, value]);
    put(&cluster, "mode", "day").exits_with(0);
    put(&cluster, "gone", "soon").exits_with(0);
    cluster.cli(&["kv", "rm", "worker-1", "gone"]).exits_with(0);
    // Kill the worker during a series of writes.
    let acknowledged = std::thread::scope(|scope| {
        let writing = scope
            .spawn(|| (0..).take_while(|round| put(&cluster, "round", &round.to_string()).code == 0).last());
        eventually("the fifth write is stored", || {
            let round = cluster.cli(&["kv", "get", "worker-1", "round"]).out;
            round.parse().is_ok_and(|round: u32| round >= 5).then_some(())
        });
        cluster.worker.signal(Signal::KILL);
        writing.join().unwrap().unwrap()
    });
    cluster.worker.wait();
    start_again(&mut cluster, &env);
    let round: u32 = value(&cluster, "round").parse().unwrap();
    assert!(
        round == acknowledged || round == acknowledged + 1,
        "{acknowledged} was acknowledged, but {round} is stored"
    );
    assert_eq!(value(&cluster, "mode"), "day");
    cluster.cli(&["kv", "get", "worker-1", "gone"]).exits_with(3);

    // Redirect the worker's next temporary file to a device that is always full.
    let writing = env.path("worker-1.data/kv/.writing");
    // The kill may have left a partly written temporary file.
    let _ = fs::remove_file(&writing);
    symlink("/dev/full", writing).unwrap();
    let full = put(&cluster, "mode", "night").exits_with(1);
    assert!(full.err.contains("nothing has changed: No space left"), "{full:?}");
    assert_eq!(value(&cluster, "mode"), "day");
    put(&cluster, "mode", "night").exits_with(0);
}

/// Restarts `worker-1` after its process has exited, and waits until it is ready.
fn start_again(cluster: &mut Cluster, env: &TestEnv) {
    cluster.worker = start_worker(env, "worker-1", &cluster.listen);
    eventually("the worker is ready again", || (cluster.status() == "ready").then_some(()));
}

/// Returns the paths of the value files in the worker's key-value store.
fn files(env: &TestEnv) -> Vec<PathBuf> {
    let files = fs::read_dir(env.path("worker-1.data/kv")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some()).collect()
}

#[test]
fn damaged_file_is_reported_and_never_treated_as_absent() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    cluster.cli(&["kv", "put", "worker-1", "mode", "day"]).exits_with(0);
    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    let file = files(&env).remove(0);
    let intact = fs::read(&file).unwrap();
    fs::write(&file, &intact[..intact.len() - 1]).unwrap();
    let role = ["--role", "worker", "--config", "worker.toml", "--discover", &cluster.listen];
    let mut worker = env.agent("worker-1", &role);
    worker.exits_with(1);
    let log = worker.log();
    assert!(
        log.contains(file.file_name().unwrap().to_str().unwrap()) && log.contains("restore it from a backup"),
        "{log}"
    );
    fs::write(&file, &intact).unwrap();
    start_again(&mut cluster, &env);
    assert_eq!(value(&cluster, "mode"), "day");
}

#[test]
fn store_of_format_1_is_readable() {
    let env = TestEnv::new();
    let mut cluster = Cluster::start(&env);
    cluster.worker.signal(Signal::KILL);
    cluster.worker.wait();
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/small-data-1");
    for entry in fs::read_dir(stored).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), env.path("worker-1.data/kv").join(entry.file_name())).unwrap();
    }
    start_again(&mut cluster, &env);
    assert_eq!(value(&cluster, "mode"), "night");
    assert_eq!(value(&cluster, "größe/東京"), "a\nb");
}

#[test]
fn agent_without_a_data_directory_warns_that_values_are_not_persisted() {
    let env = TestEnv::new();
    let arguments =
        ["agent", "--node", "n", "--cluster", "media", "--secret-file", "secret", "--listen", "127.0.0.1:0"];
    let kv = ["--preset", "local", "--socket", "n.sock", "--drivers.kv.enabled"];
    let mut agent = env.start(&[&arguments[..], &kv].concat(), Stdio::null());
    eventually("the agent is running", || env.path("n.sock").exists().then_some(()));
    let status = env.run(&["status", "--socket", "n.sock", "--wait", "30s"]).exits_with(0);
    agent.signal(Signal::TERM);
    let log = agent.wait();
    assert!(log.err.contains("the key-value store will be lost when the agent exits"), "{status:?} {log:?}");
}
