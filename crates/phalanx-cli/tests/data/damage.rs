//! Tests that corrupt objects and a lost index on a worker's disk are reported, and repaired from the other
//! replicas.

use std::fs;
use std::time::Duration;

use crate::agents::{Agent, Place, within};

/// A timeout that covers several of the control node's repair rounds.
const PATIENCE: Duration = Duration::from_secs(90);

#[test]
fn damage_is_reported_never_served_and_repaired() {
    let place = Place::new();
    let control = place.agent("control", &[]);
    let listen = format!("phalanx://{}", control.listen());
    let start = |name: &str| -> Agent<'_> {
        let folder = place.path(&format!("{name}-objects"));
        let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
        let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
        let worker = place.agent(name, &[&role[..], &data].concat());
        worker.wait_until_ready();
        worker
    };
    let (mut bad, _good) = (start("bad"), start("good"));
    let doctor = || control.ask(&["doctor", "-o", "json"]).out;
    control.ask(&["data", "create", "films", "--copies", "2"]).ends_with(0);
    let film: Vec<u8> = (0..1_000_000_u32).map(|at| (at % 251) as u8).collect();
    fs::write(place.path("film"), &film).unwrap();
    control.ask(&["data", "put", "films/a", "film"]).ends_with(0);
    control.ask(&["data", "scrub"]).ends_with(0);
    control.ask(&["data", "scrub", "absent"]).ends_with(3);

    let first = |folder| fs::read_dir(folder).unwrap().next().unwrap().unwrap().path();
    let file = first(first(place.path("bad-objects/objects")));
    let mut flipped = film.clone();
    flipped[600_000] ^= 1;
    fs::write(&file, &flipped).unwrap();
    let scrubbed = control.ask(&["data", "scrub", "films", "-o", "json"]).ends_with(1);
    let scrubbed: serde_json::Value = serde_json::from_str(&scrubbed.out).unwrap();
    assert_eq!((&scrubbed[0]["node"], &scrubbed[0]["damaged"]), (&"bad".into(), &1.into()));
    assert!(doctor().contains("data-damage"));
    control.ask(&["data", "get", "films/a", "back"]).ends_with(0);
    assert_eq!(fs::read(place.path("back")).unwrap(), film);
    within(PATIENCE, "the file is repaired", || (fs::read(&file).unwrap() == film).then_some(()));

    bad.signal(rustix::process::Signal::TERM);
    bad.end();
    fs::remove_file(place.path("bad-objects/index.redb")).unwrap();
    let _bad = start("bad");
    assert!(file.exists());
    within(PATIENCE, "the loss is reported", || doctor().contains("data-index-lost").then_some(()));
    within(PATIENCE, "the index is refilled", || {
        let scrubbed = control.ask(&["data", "scrub", "-o", "json"]);
        (scrubbed.code == 0 && scrubbed.json()[0]["objects"] == 1).then_some(())
    });
    within(PATIENCE, "all replicas are filled", || {
        (control.ask(&["data", "scrub", "--acknowledge", "bad"]).code == 0).then_some(())
    });
    assert!(!doctor().contains("data-index-lost"));
}

#[test]
fn the_last_files_of_a_set_are_kept_and_an_emptied_directory_is_reported() {
    let place = Place::new();
    let folder = place.path("disk");
    let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let mut only = place.agent("only", &data);
    only.wait_until_ready();
    only.ask(&["data", "create", "films", "--copies", "1"]).ends_with(0);
    fs::write(place.path("film"), vec![7; 100_000]).unwrap();
    only.ask(&["data", "put", "films/a", "film"]).ends_with(0);
    only.signal(rustix::process::Signal::TERM);
    only.end();

    fs::remove_file(folder.join("index.redb")).unwrap();
    let only = place.agent("only", &data);
    only.wait_until_ready();
    for command in [&["data", "scrub"][..], &["data", "scrub", "--acknowledge", "only"]] {
        let refused = only.ask(command).ends_with(1);
        assert!(refused.err.contains("is unavailable"), "{refused:?}");
    }
    assert!(folder.join("index.lost").exists());

    fs::rename(&folder, place.path("unmounted")).unwrap();
    fs::create_dir(&folder).unwrap();
    only.ask(&["data", "put", "films/b", "secret"]).ends_with(1);
    within(PATIENCE, "doctor asks for a restart", || {
        only.ask(&["doctor", "-o", "json"]).out.contains("unmounted, restart the agent").then_some(())
    });
    assert!(!folder.join("index.redb").exists());
}
