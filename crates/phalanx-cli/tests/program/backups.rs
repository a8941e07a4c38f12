//! Tests `phalanx backup`.

use std::fs;

use crate::agents::{Agent, CommandOutput, TestEnv};

fn cli(agent: &Agent, line: &str) -> CommandOutput {
    agent.cli(&line.split(' ').collect::<Vec<_>>())
}

/// Starts a cluster of one empty node that runs items and stores data sets.
fn start(env: &TestEnv, node: &str) -> Agent {
    let flags = format!(
        "--drivers.process.programs cp --drivers.process.roots {} --drivers.data.directory {} \
         --drivers.data.bytes-max 1GiB",
        env.path("").display(),
        env.path(&format!("{node}.objects")).display(),
    );
    let agent = env.agent(node, &flags.split(' ').collect::<Vec<_>>());
    agent.wait_until_ready();
    agent
}

#[test]
fn backup_is_incremental_verified_restored_and_pruned() {
    let env = TestEnv::new();
    let (old, content) = (start(&env, "old"), vec![7; 100_000]);
    fs::create_dir(env.path("in")).unwrap();
    fs::write(env.path("in/a"), &content).unwrap();
    cli(&old, "data create set --replicas 1").exits_with(0);
    for name in ["first", "second", "third --data set"] {
        cli(&old, &format!("batch run --name {name} --each in --detach -- cp {{in}} {{out}}")).exits_with(0);
    }
    let names = ["first", "second", "third"];
    let each = |agent, verb| names.map(|name| cli(agent, &format!("batch {verb} {name}")).exits_with(0));
    each(&old, "wait");
    assert!(cli(&old, "snapshot save a.snap").exits_with(0).err.contains("first, second, third"));
    let transferred = |agent, line| cli(agent, line).exits_with(0).json()["transferred_bytes"].clone();
    cli(&old, "backup save in").exits_with(2);
    assert_eq!(transferred(&old, "backup save saved -o json"), 100_000);
    assert_eq!(transferred(&old, "backup save saved -o json"), 0);

    let hash = blake3::hash(&content).to_hex();
    let (chunk, new) = (env.path(&format!("saved/chunks/{}/{hash}", &hash[..2])), start(&env, "new"));
    fs::write(&chunk, "damaged").unwrap();
    assert!(env.run(&["backup", "verify", "saved"]).exits_with(1).out.contains("first, second, third"));
    cli(&new, "backup restore saved").exits_with(1);
    cli(&new, "batch describe first").exits_with(3);
    assert_eq!(transferred(&old, "backup save saved -o json"), 100_000);
    env.run(&["backup", "verify", "saved"]).exits_with(0);

    // Bit rot changes no modification time.
    cli(&old, "backup save rotten").exits_with(0);
    let rotten = env.path("rotten").join(chunk.strip_prefix(env.path("saved")).unwrap());
    fs::write(&rotten, "damaged").unwrap();
    fs::File::open(rotten).unwrap().set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(transferred(&old, "backup save rotten --recheck -o json"), 100_000);

    assert_eq!(transferred(&new, "backup restore saved -o json"), 200_000);
    for name in names {
        cli(&new, &format!("batch get {name} {name}")).exits_with(0);
        assert!(fs::read(env.path(name).join("a")).unwrap() == content);
    }

    // A cluster that has lost its files must not displace the last backup that has them.
    let bare = start(&env, "bare");
    cli(&old, "data rm -r set/batches/").exits_with(0);
    assert!(cli(&old, "backup save lossy").exits_with(1).err.contains("lacks files of third"));
    cli(&old, "batch rm third").exits_with(0);
    cli(&old, "snapshot save a.snap").exits_with(0);
    cli(&bare, "snapshot restore a.snap").exits_with(0);
    assert!(cli(&bare, "backup save saved --keep 1").exits_with(1).err.contains("first, second"));
    env.run(&["backup", "verify", "saved", "--backup", "3"]).exits_with(0);

    each(&new, "rm");
    assert!(cli(&new, "backup save saved --keep 1").exits_with(1).err.contains("--force"));
    cli(&new, "backup save saved --force").exits_with(0);
    fs::write(env.path("saved/backups/5/state.snap"), "damaged").unwrap();
    env.run(&["backup", "ls", "saved"]).exits_with(1);
    env.run(&["backup", "prune", "saved", "--keep", "1"]).exits_with(0);
    env.run(&["backup", "verify", "saved", "--backup", "3"]).exits_with(0);
    cli(&new, "backup save saved --keep 1").exits_with(0);
    assert!(!chunk.exists() && fs::read_dir(env.path("saved/backups")).unwrap().count() == 1);
}

#[test]
fn snapshot_names_only_the_batches_whose_results_it_omits() {
    let env = TestEnv::new();
    let old = start(&env, "old");
    let save = || cli(&old, "snapshot save a.snap").exits_with(0).err;
    let run = |name: &str, bytes| {
        fs::create_dir(env.path(name)).unwrap();
        fs::write(env.path(name).join("a"), "x".repeat(bytes)).unwrap();
        cli(&old, &format!("batch run --name {name} --each {name} -- cp {{in}} /dev/stdout")).exits_with(0);
    };

    run("short", 5);
    assert!(!save().contains("results"));
    run("long", 100_000);
    let warning = save();
    assert!(
        warning.contains("omits results of long, because") && warning.contains("backup save"),
        "{warning}"
    );

    let new = start(&env, "new");
    cli(&new, "snapshot restore a.snap").exits_with(0);
    assert_eq!(cli(&new, "batch logs short").exits_with(0).out, "xxxxx");
    cli(&new, "batch logs long").exits_with(1);
}
