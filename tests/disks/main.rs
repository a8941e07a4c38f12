//! Agents on small disks of their own, which are full for a while.
//!
//! Needs Linux, root, and util-linux: the disks are file systems in memory, in a mount namespace that ends with its test.

#![allow(clippy::unwrap_used, reason = "a scenario that cannot go on has failed")]

mod data;
mod disk;
mod programs;

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tests::program;

use disk::Disk;

/// How long anything may take on a busy machine: longer than the longest pause of a store that fails.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// A job that runs nowhere, of which its name is enough, or with so much to store.
fn job(name: &str, bytes: usize) -> String {
    let words = "x".repeat(bytes);
    format!("name = \"{name}\"\ncount = 0\n[process]\nprogram = \"sh\"\narguments = [\"{words}\"]\n")
}

/// Writes down what a command says, for its owner alone.
fn write_secret(folder: &Path, file: &str, arguments: &[&str]) {
    let secret = Command::new(program()).args(arguments).current_dir(folder).output().unwrap();
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create(true).mode(0o600).open(folder.join(file)).unwrap();
    file.write_all(&secret.stdout).unwrap();
}

/// One control node, whose store is on a disk that outlives it.
struct Stage {
    folder: tempfile::TempDir,
    disk: Disk,
    agent: Option<Child>,
}

impl Stage {
    fn new() -> Self {
        Self::with_disk("4m")
    }

    fn with_disk(size: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        write_secret(folder.path(), "secret", &["secret", "generate"]);
        let disk = Disk::mount(&folder.path().join("disk"), size);
        Self { folder, disk, agent: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn start(&mut self) {
        self.start_with(&[]);
    }

    fn start_with(&mut self, arguments: &[&str]) {
        let mut agent = self.disk.command(&program());
        agent.args([
            "agent",
            "--cluster",
            "disks",
            "--node",
            "c1",
            "--listen",
            "127.0.0.1:0",
            "--preset",
            "local",
        ]);
        agent.arg("--secret-file").arg(self.path("secret")).arg("--socket").arg(self.path("c1.sock"));
        agent.arg("--data-dir").arg(self.path("disk").join("c1")).args(arguments);
        let log = fs::OpenOptions::new().append(true).create(true).open(self.path("log")).unwrap();
        self.agent = Some(agent.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap());
        self.until("the node serves", |stage| stage.status()["ready"] == true);
    }

    fn kill(&mut self) {
        let mut agent = self.agent.take().unwrap();
        agent.kill().unwrap();
        agent.wait().unwrap();
    }

    /// What a command says, which may fail.
    fn ask(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(program());
        command.args(arguments).arg("--socket").arg(self.path("c1.sock")).stdin(Stdio::null());
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    }

    fn status(&self) -> Value {
        serde_json::from_str(&self.ask(&["status", "-o", "json"])).unwrap_or_default()
    }

    fn apply(&self, name: &str, bytes: usize) {
        let path = self.path("job.toml");
        fs::write(&path, job(name, bytes)).unwrap();
        let applied = self.ask(&["job", "apply", path.to_str().unwrap(), "-o", "json"]);
        assert!(applied.contains(name), "{name} was not accepted: {applied}; {}", self.log());
    }

    fn jobs(&self) -> Vec<String> {
        let names = ["before", "meanwhile", "afterwards"];
        let listed = self.ask(&["job", "ls", "-o", "json"]);
        names.into_iter().filter(|name| listed.contains(name)).map(str::to_owned).collect()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    fn until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..PATIENCE.as_millis() / PAUSE.as_millis() {
            if holds(self) {
                return;
            }
            std::thread::sleep(PAUSE);
        }
        panic!("not within {PATIENCE:?}: {what}; {}", self.log());
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if let Some(agent) = &mut self.agent {
            // One that has ended already cannot be killed.
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

#[test]
fn what_was_accepted_while_the_disk_was_full_is_there_after_a_crash() {
    let mut stage = Stage::new();
    stage.start();
    stage.apply("before", 1);
    stage.disk.fill();
    stage.apply("meanwhile", 30_000);
    stage.until("the node says that its store is behind", |stage| {
        stage.status()["notices"][0]["notice"] == "store-behind"
    });
    let status = stage.status();
    assert_eq!(status["ready"], true, "it serves all the same");
    assert!(status["explanation"].as_str().unwrap().contains("changes are not stored"), "{status}");
    stage.disk.make_room();
    stage.apply("afterwards", 1);
    stage.until("all is stored", |stage| stage.status()["notices"] == Value::Array(Vec::new()));
    let told = |words| stage.log().matches(words).count();
    assert_eq!(
        (told("WARN phalanx::runtime::storing"), told("the store works again")),
        (1, 1),
        "{}",
        stage.log()
    );
    // What was applied last waits for the next turn of the store.
    stage.until("the last job is stored too", |stage| stage.disk.contains("c1/node.redb", "afterwards"));
    stage.kill();
    stage.start();
    stage.until("all jobs are back", |stage| stage.jobs() == ["before", "meanwhile", "afterwards"]);
}

#[test]
fn what_must_be_written_down_is_refused_while_the_disk_is_full() {
    let mut stage = Stage::new();
    stage.start_with(&["--audit", "must"]);
    let publish = |stage: &Stage, name: &str| stage.ask(&["publish", name, "-o", "json"]).contains(name);
    assert!(publish(&stage, "before"));
    stage.disk.fill();
    // The last page of the file has room for some lines.
    stage.until("a change is refused", |stage| !publish(stage, "meanwhile"));
    assert_eq!(stage.status()["ready"], true, "it serves all the same");
    stage.disk.make_room();
    assert!(publish(&stage, "afterwards"));
    stage.kill();
    stage.start_with(&["--audit", "must"]);
    let audit = stage.ask(&["audit", "--who", "uid:0", "-o", "json"]);
    let audit: Value = serde_json::from_str(&audit).unwrap();
    let lines = audit.as_array().unwrap();
    let ends = [lines.first(), lines.last()].map(|line| line.unwrap()["object"].as_str().unwrap());
    assert_eq!(ends, ["before", "afterwards"], "whole lines only: {audit}");
}
