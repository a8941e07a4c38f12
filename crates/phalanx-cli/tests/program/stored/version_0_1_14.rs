//! Tests that a cluster of version 0.1.14 continues its work. `tests/stored/README.md` lists the fixture's contents.

use std::fs;

use serde_json::json;

use super::{columns, query, run, unpack, words};
use crate::agents::{Agent, CommandOutput, TestEnv, eventually};

const ARCHIVE: &[u8] = include_bytes!("../../stored/version-0.1.14/cluster.tar.gz");

const WORKERS: [&str; 3] = ["worker-1", "worker-2", "worker-3"];

/// The arguments of the batch whose results are in both caches.
const UPPER: &str = "--cache --each texts --upload upper.sh -- ./upper.sh {in} {out}";

const WAL_SECTOR_BYTES: usize = 512;

fn start_control(env: &TestEnv) -> Agent {
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    control
}

fn start_worker(env: &TestEnv, control: &Agent, node: &str) -> Agent {
    let flags = "--role worker --config worker.toml --drivers.process.run-uploads true --store-files 1GiB";
    let worker = env.agent(node, &words(&format!("{flags} --discover {}", control.listen())));
    worker.wait_until_ready();
    worker
}

/// Starts all storage workers, and waits until each serves its replica of the batch `upper`.
fn start_storage(env: &TestEnv, control: &Agent) -> [Agent; 3] {
    let workers = WORKERS.map(|node| start_worker(env, control, node));
    eventually("the files have three replicas", || {
        let storage = query(control, "batch describe upper")["storage"].take();
        let is_complete = storage["nodes"] == 3 && storage["under_replicated"] == false;
        if is_complete { Ok(()) } else { Err(storage.to_string()) }
    });
    workers
}

/// Checks the outputs of [`UPPER`]. An item that ran again would have written `new` in its first line.
fn assert_outputs_are_old(env: &TestEnv, directory: &str) {
    let read = |name| fs::read_to_string(env.path(directory).join(name)).unwrap();
    assert_eq!(read("small"), "old\nONE LINE\n");
    assert!(read("nested/large") == format!("old\n{}", "TWO CHUNKS\n".repeat(30_000)));
}

fn assert_queue_continues(control: &Agent) {
    assert_eq!(query(control, "batch add inbox --range 1..2 --key monday")["added"], 0);
    run(control, "batch add inbox --range 5..5 --close");
    run(control, "batch wait inbox");
}

#[test]
#[ignore = "needs: faketime"]
fn quotas_and_usage_are_read() {
    let env = unpack(ARCHIVE);
    let control = start_control(&env);

    let quotas =
        columns(&query(&control, "quota ls"), "user cores gpus storage_bytes priority timeout batches");
    assert_eq!(quotas, json!([["anna", 8, 4, null, 2, "1h", 9], ["default", 8, 1, 1 << 30, 2, "1h", 9]]));

    let usage = query(&control, "usage")["users"][0].take();
    assert_eq!(usage["user"], "(secret)");
    assert!(usage["core_seconds"].as_f64().unwrap() > 0.0, "{usage}");
}

#[test]
#[ignore = "needs: faketime"]
fn queue_continues_without_adding_or_running_an_item_twice() {
    let env = unpack(ARCHIVE);
    let control = start_control(&env);
    let batches = columns(&query(&control, "batch ls"), "name state items succeeded");
    assert_eq!(batches, json!([["inbox", "running", 4, 2], ["upper", "succeeded", 2, 2]]));
    assert_eq!(query(&control, "batch add inbox --range 3..4 --key tuesday")["added"], 0);

    let _workers = start_storage(&env, &control);
    assert_queue_continues(&control);
    let logs = [1, 2, 3, 4, 5].map(|item| run(&control, &format!("batch logs inbox {item}")));
    assert_eq!(logs.concat(), "1 old\n2 old\n3 new\n4 new\n5 new\n");
}

/// Shows that the tests of the quotas and the queue pass only if the node replays its WAL.
#[test]
#[ignore = "needs: faketime"]
fn last_writes_are_only_in_the_wal() {
    let env = unpack(ARCHIVE);
    let path = env.path("control-1.data/node.redb.state.wal");
    let wal = fs::read(&path).unwrap();
    let unused_sector = &wal[wal.len() - WAL_SECTOR_BYTES..];
    fs::write(&path, unused_sector.repeat(wal.len() / WAL_SECTOR_BYTES)).unwrap();

    let control = start_control(&env);
    assert!(!run(&control, "quota ls").contains("anna"));
    let batches = query(&control, "batch ls");
    assert!(batches.as_array().unwrap().iter().all(|batch| batch["items"] != 4), "{batches}");
}

#[test]
#[ignore = "needs: faketime"]
fn storage_workers_serve_their_packs_and_cached_results() {
    let env = unpack(ARCHIVE);
    assert!(!env.path("control-1.data/node.redb.packs").exists());
    let control = start_control(&env);
    let _workers = start_storage(&env, &control);

    run(&control, "batch get upper stored");
    assert_outputs_are_old(&env, "stored");

    // The results belong to the holder of the secret. On the socket, the user would depend on the machine.
    let target = format!("--address {} --cluster media --secret-file secret", control.listen());
    env.run(&words(&format!("batch run {target} --name again --detach {UPPER}"))).exits_with(0);
    run(&control, "batch wait again");
    assert_eq!(query(&control, "batch describe again")["cached"], 2);
    run(&control, "batch get again cached");
    assert_outputs_are_old(&env, "cached");
}

#[test]
#[ignore = "needs: faketime"]
fn local_run_takes_its_results_from_the_cache_directory() {
    let env = unpack(ARCHIVE);
    let mut command = env.command(&words(&format!("batch run --local --out cached {UPPER}")));

    // The keys cover PATH, HOME, TZ and the locale, so these must be as in `write.py`.
    command.env_clear().envs(env.variables.iter().cloned());
    command.env("PATH", "/usr/bin:/bin").env("XDG_CACHE_HOME", env.path("cache"));

    CommandOutput::of(&mut command).unwrap().exits_with(0);
    assert_outputs_are_old(&env, "cached");
}

#[test]
#[ignore = "needs: faketime"]
fn backup_verifies_and_restores_into_an_empty_cluster() {
    let env = unpack(ARCHIVE);
    for node in WORKERS.into_iter().chain(["control-1"]) {
        fs::remove_dir_all(env.path(&format!("{node}.data"))).unwrap();
    }
    let verified = env.run(&words("backup verify backups -o json")).json();
    assert_eq!(columns(&verified, "backup problem"), json!([[1, null]]));

    let control = start_control(&env);
    run(&control, "backup restore backups --forget-workers");
    assert_eq!(columns(&query(&control, "quota ls"), "user cores"), json!([["default", 8]]));
    run(&control, "batch get upper restored");
    assert_outputs_are_old(&env, "restored");

    let _worker = start_worker(&env, &control, "worker-4");
    assert_queue_continues(&control);
    let logs = [1, 2, 3].map(|item| run(&control, &format!("batch logs inbox {item}")));
    assert_eq!(logs.concat(), "1 old\n2 old\n5 new\n");
}
