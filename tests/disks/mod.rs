//! Tests of agents whose disk fills up, and of commands whose disk loses power.
//!
//! These tests need Linux, root and util-linux. Each disk is a small tmpfs or image in a mount namespace
//! that ends with its test.

mod budget;
mod data;
mod disk;
mod local_runs;
mod power_cut;
mod programs;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use test_kit::{Agent, Launcher, within};
use tests::program;

use disk::Disk;

/// The timeout of every wait. It exceeds the store's longest retry backoff, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the spec of a job with no instances, padded with `bytes` bytes to control its stored size.
fn job(name: &str, bytes: usize) -> String {
    let padding = "x".repeat(bytes);
    format!("name = \"{name}\"\ncount = 0\n[process]\nprogram = \"sh\"\narguments = [\"{padding}\"]\n")
}

/// A control node whose store is on a small disk that survives agent restarts.
struct Fixture {
    agent: Option<Agent>,
    disk: Disk,
    launcher: Launcher,
}

impl Fixture {
    fn new() -> Self {
        Self::with_disk("4m")
    }

    fn with_disk(size: &str) -> Self {
        let launcher = Launcher::temporary(program()).with_secrets().unwrap();
        Self { disk: Disk::mount(&launcher.path("disk"), size), launcher, agent: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.launcher.path(name)
    }

    fn start(&mut self) {
        self.start_with(&[]);
    }

    fn start_with(&mut self, arguments: &[&str]) {
        let arguments = [&["--data-dir", "disk/c1"], arguments].concat();
        self.agent.insert(self.disk.attach(&self.launcher).agent("c1", &arguments)).wait_until_ready();
    }

    fn kill(&mut self) {
        self.agent = None;
    }

    /// Runs a CLI command against the node and returns its stdout, ignoring the exit status.
    fn cli(&self, arguments: &[&str]) -> String {
        self.launcher.cli("c1", arguments).out
    }

    fn status(&self) -> Value {
        serde_json::from_str(&self.cli(&["status", "-o", "json"])).unwrap_or_default()
    }

    /// Applies a job, and returns whether that was acknowledged.
    fn apply(&self, name: &str, bytes: usize) -> bool {
        let path = self.path("job.toml");
        fs::write(&path, job(name, bytes)).unwrap();
        self.cli(&["job", "apply", path.to_str().unwrap(), "-o", "json"]).contains(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("c1.log")).unwrap_or_default()
    }

    fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        within(TIMEOUT, what, || holds(self));
    }
}

#[test]
#[ignore = "needs: mounts"]
fn full_disk_refuses_changes_and_loses_no_acknowledged_one() {
    let mut fixture = Fixture::with_disk("16m");
    fixture.start();
    assert!(fixture.apply("before", 1), "{}", fixture.log());
    let mut acknowledged = vec!["before".to_owned(), "afterwards".to_owned()];
    assert!((0..7).all(|number| fixture.apply(&format!("unflushed-{number}"), 30_000)));
    fixture.disk.fill();
    // The first jobs may still fit into pages that the file already has.
    within(TIMEOUT, "a change fails, and the node reports the reason", || {
        let name = format!("meanwhile-{}", acknowledged.len());
        if fixture.apply(&name, 30_000) {
            acknowledged.push(name);
            return false;
        }
        let state: Value = serde_json::from_str(&fixture.cli(&["state", "-o", "json"])).unwrap();
        state["quota_bytes"] == 0
    });
    // Together, the refused jobs are larger than the reserve.
    assert!((0..20).all(|_| !fixture.apply("refused", 30_000)));
    fixture.launcher.cli("c1", &["job", "rm", "unflushed-0"]).exits_with(0);
    assert_eq!(fixture.status()["ready"], true, "the node should stay ready");
    fixture.disk.free_space();
    fixture.until("a change is acknowledged again", |fixture| fixture.apply("afterwards", 1));
    fixture.kill();
    fixture.start();
    let jobs: Vec<Value> = serde_json::from_str(&fixture.cli(&["job", "ls", "-o", "json"])).unwrap();
    for name in acknowledged {
        assert!(jobs.iter().any(|job| job["name"] == name), "{name} is missing from {jobs:?}");
    }
}

#[test]
#[ignore = "needs: mounts"]
fn mandatory_audit_rejects_changes_while_the_disk_is_full() {
    let mut fixture = Fixture::new();
    fixture.start_with(&["--audit", "must"]);
    let publish =
        |fixture: &Fixture, name: &str| fixture.cli(&["publish", name, "-o", "json"]).contains(name);
    assert!(publish(&fixture, "before"));
    fixture.disk.fill();
    for _ in 0..20 {
        assert!(publish(&fixture, &"x".repeat(100)), "the log should use its reserve");
    }
    fixture.disk.use_up("c1/audit/.reserve");
    // Retry until a change is rejected, because a few more lines fit in the last disk block of the audit log.
    fixture.until("a change is rejected", |fixture| !publish(fixture, "meanwhile"));
    assert_eq!(fixture.status()["ready"], true, "the node should stay ready");
    fixture.disk.free_space();
    assert!(publish(&fixture, "afterwards"));
    fixture.kill();
    fixture.start_with(&["--audit", "must"]);
    let audit = fixture.cli(&["audit", "--who", "uid:0", "-o", "json"]);
    let audit: Value = serde_json::from_str(&audit).unwrap();
    let lines = audit.as_array().unwrap();
    let ends = [lines.first(), lines.last()].map(|line| line.unwrap()["object"].as_str().unwrap());
    assert_eq!(ends, ["before", "afterwards"], "the audit log should contain only complete lines: {audit}");
}
