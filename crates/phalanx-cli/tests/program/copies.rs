//! Tests of `phalanx cp`, which copies files to and from workers.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use crate::agents::{Place, eventually};
use crate::workers::{Cluster, at_control};

/// Writes a file of pseudorandom bytes.
fn noise(path: &Path, bytes: usize) {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let words = (0..bytes / 8).flat_map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    fs::write(path, words.collect::<Vec<u8>>()).unwrap();
}

fn is_same(one: &Path, other: &Path) -> bool {
    fs::read(one).unwrap() == fs::read(other).unwrap()
}

/// Returns the total size of all files under a directory.
fn bytes_in(folder: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    let bytes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(known) if known.is_dir() => bytes_in(&entry.path()),
        Ok(known) => known.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

#[test]
fn files_and_folders_are_copied_both_ways() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    noise(&place.path("a.bin"), 3 << 20);
    let sent = cluster.ask(&["cp", "a.bin", "worker-1:box/", "-o", "json"]).json();
    assert_eq!((&sent[0]["bytes"], &sent[0]["files"]), (&(3 << 20).into(), &1.into()), "{sent}");
    assert!(is_same(&place.path("a.bin"), &place.path("box/a.bin")));
    let got = cluster.ask(&["cp", "worker-1:box/a.bin", "b.bin"]).ends_with(0);
    assert!(got.err.contains("verified"), "{got:?}");
    assert!(is_same(&place.path("a.bin"), &place.path("b.bin")));

    fs::create_dir_all(place.path("site/sub")).unwrap();
    fs::write(place.path("site/index"), "page").unwrap();
    noise(&place.path("site/sub/image"), 100_000);
    let refused = cluster.ask(&["cp", "site", "worker-1:box/"]).ends_with(2);
    assert!(refused.err.contains("-r"), "{refused:?}");
    cluster.ask(&["cp", "-r", "site", "worker-1:box/"]).ends_with(0);
    assert!(is_same(&place.path("site/sub/image"), &place.path("box/site/sub/image")));
    let refused = cluster.ask(&["cp", "worker-1:box/site", "back"]).ends_with(2);
    assert!(refused.err.contains("worker-1:box/site is a directory: use -r to copy it"), "{refused:?}");
    assert!(!place.path("back").exists(), "nothing may be downloaded");
    cluster.ask(&["cp", "-r", "worker-1:box/site", "back"]).ends_with(0);
    assert_eq!(fs::read_to_string(place.path("back/index")).unwrap(), "page");

    let denied = cluster.ask(&["cp", "a.bin", "worker-1:shelf/"]).ends_with(1);
    assert!(denied.err.contains("does not allow write access"), "{denied:?}");
    let out = cluster.ask(&["cp", "a.bin", "worker-1:box/../out"]).ends_with(1);
    assert!(out.err.contains("invalid path"), "{out:?}");
    for wrong in [["a.bin", "b.bin"], ["worker-1:box/a", "worker-1:box/b"], ["absent", "worker-1:box/"]] {
        cluster.ask(&["cp", wrong[0], wrong[1]]).ends_with(2);
    }
    fs::create_dir(place.path("box2")).unwrap();
    let several = cluster.ask(&["cp", "a.bin", "worker-1,control-1:box/c.bin", "-o", "json"]).ends_with(1);
    assert!(several.err.contains("control-1: ") && !several.err.contains("worker-1: "), "{several:?}");
    assert!(
        is_same(&place.path("a.bin"), &place.path("box/c.bin")),
        "a failure on one node must not stop the copy to the others"
    );
    let second = place.agent(
        "worker-2",
        &[
            "--role",
            "worker",
            "--worker-credential-file",
            "worker",
            "--discover",
            &cluster.listen,
            "--drivers.files.write",
            &format!("box={}", place.path("box2").display()),
        ],
    );
    second.wait_until_ready();
    let both = ["cp", "-r", "site", "worker-1,worker-2:box/both", "-o", "json"];
    let both =
        eventually("both workers accept the copy", || Some(cluster.ask(&both)).filter(|said| said.code == 0))
            .json();
    assert_eq!((&both[0]["node"], &both[1]["node"]), (&"worker-1".into(), &"worker-2".into()), "{both}");
    for folder in ["box", "box2"] {
        assert!(is_same(&place.path("site/sub/image"), &place.path(folder).join("both/sub/image")));
    }
}

/// Kills a copy halfway, runs it again, and returns the JSON output of the second run.
fn killed_at_half(place: &Place, bytes: usize) -> serde_json::Value {
    noise(&place.path("big"), bytes);
    let copy = at_control(&["cp", "big", "worker-1:box/"], &[]);
    let mut first = place.start(&copy, Stdio::null());
    // Poll for a few minutes at most, at an interval that is short compared with the copy.
    let is_half = (0..200_000).any(|_| {
        assert_eq!(first.child().try_wait().unwrap(), None, "the copy finished before it could be killed");
        std::thread::sleep(Duration::from_millis(1));
        bytes_in(&place.path("box/.phalanx-partials")) >= bytes as u64 / 2
    });
    assert!(is_half, "the copy never reached the halfway point");
    first.signal(Signal::KILL);
    first.end().ends_with(-1);
    assert!(!place.path("box/big").exists(), "an incomplete file must not be visible");
    place.run(&[&copy[..], &["-o", "json"]].concat()).json()
}

#[test]
fn a_copy_that_was_killed_goes_on_from_what_has_arrived() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let again = killed_at_half(&place, 64 << 20);
    let resumed = again[0]["resumed_bytes"].as_u64().unwrap();
    assert!(resumed >= 30 << 20, "{again}");
    assert!(is_same(&place.path("big"), &place.path("box/big")));
    cluster.ask(&["cp", "worker-1:box/big", "back"]).ends_with(0);
    assert!(is_same(&place.path("big"), &place.path("back")));
}

/// The message that the CLI prints when it loses its control node during a copy.
const GOES_ON: &str = "resuming the copy through another one";

#[test]
fn a_copy_goes_on_when_its_control_node_is_killed() {
    let place = Place::new();
    let cluster = Cluster::start(&place);
    let second = place.agent("control-2", &["--discover", &cluster.listen]);
    second.wait_until_ready();
    let listen = second.listen();
    let bytes = 64 << 20;
    noise(&place.path("big"), bytes);
    // The copy first connects to the second control node, which is killed and not restarted.
    let ways =
        ["--address", &listen, "--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret"];
    let copy = [&["cp", "big", "worker-1:box/", "-o", "json"], &ways[..]].concat();
    let mut copying = place.start(&copy, Stdio::null());
    let has_begun = (0..200_000).any(|_| {
        assert_eq!(copying.child().try_wait().unwrap(), None, "the copy finished too early");
        std::thread::sleep(Duration::from_millis(1));
        bytes_in(&place.path("box/.phalanx-partials")) >= bytes as u64 / 4
    });
    assert!(has_begun, "the copy never transferred a quarter of the file");
    second.signal(Signal::KILL);
    // The test's timeout is half as long as a copy waits for an unreachable worker.
    eventually("the copy finishes", || copying.child().try_wait().unwrap());
    let said = copying.end();
    assert_eq!(said.err.matches(GOES_ON).count(), 1, "{said:?}");
    let copied = said.json();
    assert!(copied[0]["resumed_bytes"].as_u64().unwrap() >= bytes as u64 / 4, "{copied}");
    assert!(is_same(&place.path("big"), &place.path("box/big")));
}

#[test]
#[ignore = "a gigabyte takes a minute or more without optimisation"]
fn a_gigabyte_that_was_killed_goes_on_from_what_has_arrived() {
    let place = Place::new();
    let _cluster = Cluster::start(&place);
    let again = killed_at_half(&place, 1 << 30);
    println!("{again:#}");
    assert!(again[0]["resumed_bytes"].as_u64().unwrap() >= 500 << 20, "{again}");
    assert!(is_same(&place.path("big"), &place.path("box/big")));
}
