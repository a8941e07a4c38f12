//! Tests of `phalanx cp`, which copies files to and from workers.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use crate::agents::{TestEnv, eventually, within};
use crate::workers::{Cluster, via_control};

/// How long copying part of a large file may take on a busy machine.
const COPY_TIMEOUT: Duration = Duration::from_secs(200);

/// Writes a file of pseudorandom bytes.
fn noise(path: &Path, bytes: usize) {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let noise_bytes = (0..bytes / 8).flat_map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    fs::write(path, noise_bytes.collect::<Vec<u8>>()).unwrap();
}

fn is_same(one: &Path, other: &Path) -> bool {
    fs::read(one).unwrap() == fs::read(other).unwrap()
}

/// Returns the total size of all files under a directory.
fn bytes_in(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let bytes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_in(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

#[test]
fn files_and_directories_are_copied_in_both_directions() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    noise(&env.path("a.bin"), 3 << 20);
    let sent = cluster.cli(&["cp", "a.bin", "worker-1:box/", "-o", "json"]).json();
    assert_eq!((&sent[0]["bytes"], &sent[0]["files"]), (&(3 << 20).into(), &1.into()), "{sent}");
    assert!(is_same(&env.path("a.bin"), &env.path("box/a.bin")));
    let got = cluster.cli(&["cp", "worker-1:box/a.bin", "b.bin"]).exits_with(0);
    assert!(got.err.contains("verified"), "{got:?}");
    assert!(is_same(&env.path("a.bin"), &env.path("b.bin")));

    fs::create_dir_all(env.path("site/sub")).unwrap();
    fs::write(env.path("site/index"), "page").unwrap();
    noise(&env.path("site/sub/image"), 100_000);
    let refused = cluster.cli(&["cp", "site", "worker-1:box/"]).exits_with(2);
    assert!(refused.err.contains("-r"), "{refused:?}");
    cluster.cli(&["cp", "-r", "site", "worker-1:box/"]).exits_with(0);
    assert!(is_same(&env.path("site/sub/image"), &env.path("box/site/sub/image")));
    let refused = cluster.cli(&["cp", "worker-1:box/site", "back"]).exits_with(2);
    assert!(refused.err.contains("worker-1:box/site is a directory: use -r to copy it"), "{refused:?}");
    assert!(!env.path("back").exists(), "nothing may be downloaded");
    cluster.cli(&["cp", "-r", "worker-1:box/site", "back"]).exits_with(0);
    assert_eq!(fs::read_to_string(env.path("back/index")).unwrap(), "page");

    let denied = cluster.cli(&["cp", "a.bin", "worker-1:shelf/"]).exits_with(1);
    assert!(denied.err.contains("does not allow write access"), "{denied:?}");
    let out = cluster.cli(&["cp", "a.bin", "worker-1:box/../out"]).exits_with(1);
    assert!(out.err.contains("invalid path"), "{out:?}");
    let absent = cluster.cli(&["cp", "a.bin", "worker-1:absent/a", "-o", "json"]).exits_with(3);
    assert!(
        absent.out.contains(r#""code": 3"#) && absent.out.contains(r#""kind": "not-found""#),
        "{absent:?}"
    );
    for wrong in [["a.bin", "b.bin"], ["worker-1:box/a", "worker-1:box/b"], ["absent", "worker-1:box/"]] {
        cluster.cli(&["cp", wrong[0], wrong[1]]).exits_with(2);
    }
    fs::create_dir(env.path("box2")).unwrap();
    let several = cluster.cli(&["cp", "a.bin", "worker-1,control-1:box/c.bin", "-o", "json"]).exits_with(1);
    assert!(several.err.contains("control-1: ") && !several.err.contains("worker-1: "), "{several:?}");
    assert!(
        is_same(&env.path("a.bin"), &env.path("box/c.bin")),
        "a failure on one node must not stop the copy to the others"
    );
    let second = env.agent(
        "worker-2",
        &[
            "--role",
            "worker",
            "--worker-credential-file",
            "worker",
            "--discover",
            &cluster.listen,
            "--drivers.files.write",
            &format!("box={}", env.path("box2").display()),
        ],
    );
    second.wait_until_ready();
    let both = ["cp", "-r", "site", "worker-1,worker-2:box/both", "-o", "json"];
    let both = eventually("both workers accept the copy", || {
        Some(cluster.cli(&both)).filter(|output| output.code == 0)
    })
    .json();
    assert_eq!((&both[0]["node"], &both[1]["node"]), (&"worker-1".into(), &"worker-2".into()), "{both}");
    for dir in ["box", "box2"] {
        assert!(is_same(&env.path("site/sub/image"), &env.path(dir).join("both/sub/image")));
    }
}

/// Kills `phalanx cp` when it has copied half of a file, runs the command again, and returns the JSON output
/// of the second run.
fn killed_at_half(env: &TestEnv, bytes: usize) -> serde_json::Value {
    noise(&env.path("big"), bytes);
    let copy = via_control(&["cp", "big", "worker-1:box/"], &[]);
    let mut first = env.start(&copy, Stdio::null());
    within(COPY_TIMEOUT, "half of the file is copied", || {
        assert_eq!(first.child().try_wait().unwrap(), None, "the copy finished before it could be killed");
        bytes_in(&env.path("box/.phalanx-partials")) >= bytes as u64 / 2
    });
    first.signal(Signal::KILL);
    first.wait().exits_with(-1);
    assert!(!env.path("box/big").exists(), "an incomplete file must not be visible");
    env.run(&[&copy[..], &["-o", "json"]].concat()).json()
}

#[test]
fn killed_copy_resumes_from_the_transferred_bytes() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let again = killed_at_half(&env, 64 << 20);
    let resumed = again[0]["resumed_bytes"].as_u64().unwrap();
    assert!(resumed >= 30 << 20, "{again}");
    assert!(is_same(&env.path("big"), &env.path("box/big")));
    cluster.cli(&["cp", "worker-1:box/big", "back"]).exits_with(0);
    assert!(is_same(&env.path("big"), &env.path("back")));
}

#[test]
fn remote_operator_copies_in_both_directions() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    noise(&env.path("sent"), 12 << 20);
    let access =
        ["--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret", "-o", "json"];
    for paths in [["cp", "sent", "worker-1:box/"], ["cp", "worker-1:box/sent", "fetched"]] {
        let copied = env.start(&[&paths[..], &access].concat(), Stdio::null()).wait().json();
        assert_eq!(copied[0]["bytes"], 12 << 20, "{copied}");
    }
    assert!(is_same(&env.path("sent"), &env.path("fetched")));
}

/// The message that the CLI prints when it loses its control node during a copy.
const RESUMING: &str = "resuming the copy through another one";

#[test]
fn copy_fails_over_when_its_control_node_is_killed() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let second = env.agent("control-2", &["--discover", &cluster.listen]);
    second.wait_until_ready();
    let listen = second.listen();
    let bytes = 64 << 20;
    noise(&env.path("big"), bytes);
    // The copy first connects to the second control node, which is killed and not restarted.
    let access =
        ["--address", &listen, "--address", &cluster.listen, "--cluster", "media", "--secret-file", "secret"];
    let copy = [&["cp", "big", "worker-1:box/", "-o", "json"], &access[..]].concat();
    let mut copying = env.start(&copy, Stdio::null());
    within(COPY_TIMEOUT, "a quarter of the file is copied", || {
        assert_eq!(copying.child().try_wait().unwrap(), None, "the copy finished too early");
        bytes_in(&env.path("box/.phalanx-partials")) >= bytes as u64 / 4
    });
    second.signal(Signal::KILL);
    // This wait times out in half the time that a copy waits for an unreachable worker, so the copy must fail
    // over without that wait.
    within(Duration::from_secs(30), "the copy finishes", || copying.child().try_wait().unwrap());
    let output = copying.wait();
    assert_eq!(output.err.matches(RESUMING).count(), 1, "{output:?}");
    let copied = output.json();
    assert!(copied[0]["resumed_bytes"].as_u64().unwrap() >= bytes as u64 / 4, "{copied}");
    assert!(is_same(&env.path("big"), &env.path("box/big")));
}

#[test]
#[ignore = "by hand: a gigabyte takes a minute or more without optimisation"]
fn killed_gigabyte_copy_resumes_from_the_transferred_bytes() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let again = killed_at_half(&env, 1 << 30);
    println!("{again:#}");
    assert!(again[0]["resumed_bytes"].as_u64().unwrap() >= 500 << 20, "{again}");
    assert!(is_same(&env.path("big"), &env.path("box/big")));
}
