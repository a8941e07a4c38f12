//! Tests the container scenario on a real Docker daemon: the machine's own, or one that the demo starts,
//! which requires root.

#![cfg(all(feature = "docker", unix))]

use crate::common::{assert_has_findings, assert_passed, demo, input};

#[test]
#[ignore = "slow: keeps a core busy for up to a minute; needs: docker"]
fn containers_exit_as_expected_and_are_removed() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let only = ["--no-faults", "--with", "docker"];
    let run = demo(
        directory.path(),
        &[&["--controls", "2", "--workers", "2", "--input", &input], &only[..]].concat(),
    );
    assert_passed(&run);
    assert_has_findings(&run, &["docker"]);
    let docker = &run.1["docker"];
    assert_eq!((&docker["images_loaded"], &docker["left"]), (&2.into(), &0.into()), "{docker}");
    for ended in ["succeeded", "failed_as_told", "stopped"] {
        assert!(docker[ended].as_u64() >= Some(2), "{ended}: {docker}");
    }
}
