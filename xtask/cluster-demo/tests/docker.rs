//! Tests the container scenario on a real Docker daemon: the machine's own, or one that the demo starts,
//! which requires root.

#![cfg(all(feature = "docker", unix))]

mod common;

use common::{demo, input, must_have, must_hold};

#[test]
fn containers_end_as_they_should_and_none_is_left() {
    let folder = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(folder.path());
    let only = ["--no-faults", "--with", "docker"];
    let run =
        demo(folder.path(), &[&["--controls", "2", "--workers", "2", "--input", &input], &only[..]].concat());
    must_hold(&run);
    must_have(&run, &["docker"]);
    let docker = &run.1["docker"];
    assert_eq!((&docker["images_loaded"], &docker["left"]), (&2.into(), &0.into()), "{docker}");
    for ended in ["succeeded", "failed_as_told", "stopped"] {
        assert!(docker[ended].as_u64() >= Some(2), "{ended}: {docker}");
    }
}
