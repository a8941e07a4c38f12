//! Tests that corrupt objects and a lost index on a worker's disk are reported, and repaired from the other
//! replicas.

use std::fs;
use std::time::Duration;

use crate::agents::{Agent, TestEnv, within};

/// A timeout that covers several of the control node's repair rounds.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn damage_is_reported_never_served_and_repaired() {
    let env = TestEnv::new();
    let control = env.agent("control", &[]);
    let listen = format!("phalanx://{}", control.listen());
    let start = |name: &str| -> Agent {
        let dir = env.path(&format!("{name}-objects"));
        let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
        let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
        let worker = env.agent(name, &[&role[..], &data].concat());
        worker.wait_until_ready();
        worker
    };
    let (mut bad, _good) = (start("bad"), start("good"));
    let doctor = || control.cli(&["doctor", "-o", "json"]).out;
    control.cli(&["data", "create", "films", "--copies", "2"]).exits_with(0);
    let film: Vec<u8> = (0..1_000_000_u32).map(|at| (at % 251) as u8).collect();
    fs::write(env.path("film"), &film).unwrap();
    control.cli(&["data", "put", "films/a", "film"]).exits_with(0);
    control.cli(&["data", "scrub"]).exits_with(0);
    control.cli(&["data", "scrub", "absent"]).exits_with(3);

    let first = |dir| fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
    let file = first(first(env.path("bad-objects/objects")));
    let mut flipped = film.clone();
    flipped[600_000] ^= 1;
    fs::write(&file, &flipped).unwrap();
    let scrubbed = control.cli(&["data", "scrub", "films", "-o", "json"]).exits_with(1);
    let scrubbed: serde_json::Value = serde_json::from_str(&scrubbed.out).unwrap();
    assert_eq!((&scrubbed[0]["node"], &scrubbed[0]["damaged"]), (&"bad".into(), &1.into()));
    assert!(doctor().contains("data-damage"));
    control.cli(&["data", "get", "films/a", "back"]).exits_with(0);
    assert_eq!(fs::read(env.path("back")).unwrap(), film);
    within(REPAIR_TIMEOUT, "the file is repaired", || (fs::read(&file).unwrap() == film).then_some(()));

    bad.signal(rustix::process::Signal::TERM);
    bad.wait();
    fs::remove_file(env.path("bad-objects/index.redb")).unwrap();
    let _bad = start("bad");
    assert!(file.exists());
    within(REPAIR_TIMEOUT, "the loss is reported", || doctor().contains("data-index-lost").then_some(()));
    within(REPAIR_TIMEOUT, "the index is refilled", || {
        let scrubbed = control.cli(&["data", "scrub", "-o", "json"]);
        (scrubbed.code == 0 && scrubbed.json()[0]["objects"] == 1).then_some(())
    });
    within(REPAIR_TIMEOUT, "all replicas are filled", || {
        (control.cli(&["data", "scrub", "--acknowledge", "bad"]).code == 0).then_some(())
    });
    assert!(!doctor().contains("data-index-lost"));
}

#[test]
fn the_last_files_of_a_set_are_kept_and_an_emptied_directory_is_reported() {
    let env = TestEnv::new();
    let dir = env.path("disk");
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let mut only = env.agent("only", &data);
    only.wait_until_ready();
    only.cli(&["data", "create", "films", "--copies", "1"]).exits_with(0);
    fs::write(env.path("film"), vec![7; 100_000]).unwrap();
    only.cli(&["data", "put", "films/a", "film"]).exits_with(0);
    only.signal(rustix::process::Signal::TERM);
    only.wait();

    fs::remove_file(dir.join("index.redb")).unwrap();
    let only = env.agent("only", &data);
    only.wait_until_ready();
    for command in [&["data", "scrub"][..], &["data", "scrub", "--acknowledge", "only"]] {
        let refused = only.cli(command).exits_with(1);
        assert!(refused.err.contains("is unavailable"), "{refused:?}");
    }
    assert!(dir.join("index.lost").exists());

    fs::rename(&dir, env.path("unmounted")).unwrap();
    fs::create_dir(&dir).unwrap();
    only.cli(&["data", "put", "films/b", "secret"]).exits_with(1);
    within(REPAIR_TIMEOUT, "doctor asks for a restart", || {
        only.cli(&["doctor", "-o", "json"]).out.contains("unmounted, restart the agent").then_some(())
    });
    assert!(!dir.join("index.redb").exists());
}
