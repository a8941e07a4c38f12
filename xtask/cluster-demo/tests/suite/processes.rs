//! End-to-end tests that run the demo: real processes on real sockets, killed with `SIGKILL`, with every
//! result verified.
//!
//! These tests check correctness but not timing, which depends more on the machine than on the code. The demo
//! itself fails if a join or a leave loses a request or an event.

use crate::common::{assert_has_findings, assert_passed, demo, input, page};
use serde_json::Value;

#[test]
fn small_cluster_processes_every_file() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let run =
        demo(directory.path(), &["--controls", "2", "--workers", "2", "--no-faults", "--input", &input]);
    assert_passed(&run);
}

#[test]
#[ignore = "slow: keeps a core busy for up to a minute"]
fn cluster_survives_a_killed_control_node_and_worker() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let only = ["--no-faults", "--with", "kill,topics,batches"];
    let run =
        demo(directory.path(), &[&["--workers", "4", "--seed", "7", "--input", &input], &only[..]].concat());
    assert_passed(&run);
    assert_has_findings(&run, &["killed_control", "killed_worker", "topics"]);
    let topics = &run.1["topics"];
    assert_eq!((&topics["missing"], &topics["gone"][0]["node"].is_string()), (&0.into(), &true), "{topics}");
}

#[test]
#[ignore = "slow: keeps a core busy for up to a minute"]
fn control_node_and_worker_join_under_load() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let only = ["--no-faults", "--with", "join"];
    let run = demo(directory.path(), &[&["--workers", "4", "--input", &input], &only[..]].concat());
    assert_passed(&run);
    assert_has_findings(&run, &["joined_control", "joined_worker"]);
}

#[cfg(feature = "services")]
#[test]
fn graceful_leave_appears_in_the_report() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let run = demo(
        directory.path(),
        &["--workers", "3", "--no-faults", "--with", "leave,batches,dashboard", "--input", &input],
    );
    assert_passed(&run);
    let stdout = String::from_utf8_lossy(&run.0.stdout);
    let left = &run.1["left_control"];
    assert!(left["settled_ms"].is_u64(), "the other control nodes take over its workers: {stdout}");
    let node = left["node"].as_str().expect("the report names the node that left");
    let changes = run.1["changes"].as_array().expect("`changes` is an array");
    assert_eq!(changes.len(), 1, "{stdout}");
    assert_eq!((&changes[0]["kind"], &changes[0]["node"]), (&"left".into(), &node.into()));
    let page = std::fs::read_to_string(page(directory.path())).expect("the HTML report was written");
    assert!(page.contains(&format!("ordered control node {node} to leave")) && page.ends_with("</html>\n"));
    let (_, record) =
        page.split_once("id=\"record\">").expect("the report embeds a recording of the API responses");
    let record: Value =
        serde_json::from_str(record.split_once("</script>").expect("the script element is closed").0)
            .expect("the recording is valid JSON");
    let answers = &record["answers"];
    assert_eq!(answers["overview"]["cluster"], "demo", "{answers:#}");
    assert_eq!(
        answers["overview"]["controls"].as_array().map(Vec::len),
        Some(2),
        "the control node that left is not listed"
    );
    assert!(
        answers["node?name=worker-1"]["worker"].is_object() && answers["events"].is_string(),
        "{answers:#}"
    );
}

#[cfg(unix)]
#[test]
#[ignore = "slow: keeps a core busy for up to a minute"]
fn frozen_control_node_rejoins_the_same_cluster() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let only = ["--no-faults", "--with", "pause"];
    let run = demo(directory.path(), &[&["--workers", "3", "--input", &input], &only[..]].concat());
    assert_passed(&run);
    assert_has_findings(&run, &["paused_control"]);
}

#[test]
#[ignore = "slow: keeps a core busy for up to a minute"]
fn job_keeps_its_instance_count() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let only = ["--no-faults", "--with", "jobs"];
    let run = demo(directory.path(), &[&["--workers", "4", "--input", &input], &only[..]].concat());
    assert_passed(&run);
    assert_has_findings(&run, &["jobs"]);
    let jobs = &run.1["jobs"];
    assert_eq!((&jobs["desired"], &jobs["running_at_end"]), (&3.into(), &3.into()), "{jobs}");
}

#[test]
#[ignore = "slow: keeps a core busy for up to a minute"]
fn acknowledged_data_survives_a_killed_control_node_and_worker() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let only = ["--no-faults", "--with", "kill,data"];
    let run = demo(directory.path(), &[&["--workers", "4", "--input", &input], &only[..]].concat());
    assert_passed(&run);
    assert_has_findings(&run, &["killed_control", "killed_worker", "data"]);
}

#[cfg(feature = "wasm")]
#[test]
#[ignore = "slow: keeps a core busy for up to a minute"]
fn wasm_module_is_called_and_upgraded_while_nodes_die_and_join() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let run = demo(directory.path(), &["--workers", "4", "--with", "wasm", "--input", &input]);
    assert_passed(&run);
    assert_has_findings(&run, &["wasm", "killed_control", "killed_worker", "joined_worker"]);
    let wasm = &run.1["wasm"];
    // Four workers are alive at the end, and each has received two versions.
    assert!(wasm["modules_pushed"].as_u64() >= Some(8) && wasm["workers_checked"] == 4, "{wasm}");
}

#[test]
fn missing_prerequisite_is_reported_with_advice() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let input = input(directory.path());
    let refused = |scenario: &str| {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_cluster-demo"))
            .args(["--headless", "--with", scenario, "--input", &input])
            .env("DOCKER_HOST", "unix:///there/is/no/such.sock")
            .output()
            .expect("the demo executable can be run");
        assert_eq!(output.status.code(), Some(1));
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(!stdout.contains("started"), "no node was started: {stdout}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let docker = refused("kill,docker");
    let advice = if cfg!(feature = "docker") { "busybox-static" } else { "--features docker" };
    assert!(docker.contains("--with docker") && docker.contains(advice), "{docker}");
    if !cfg!(feature = "wasm") {
        let wasm = refused("wasm");
        assert!(wasm.contains("--features wasm"), "{wasm}");
    }
}

#[test]
fn unknown_option_is_reported() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let (output, _) = demo(directory.path(), &["--frobnicate"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("--frobnicate"));
}
