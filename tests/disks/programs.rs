//! Programs on a worker with a full disk. They still run, and the CLI reports any output that could not be
//! stored.

use std::fs;
use std::process::{Child, Command, Output, Stdio};

use tests::program;

use crate::disk::Disk;
use crate::{PATIENCE, PAUSE, write_secret};

/// The worker's configuration, with placeholders for the test directory and the control node's address.
const WORKER: &str = r#"
cluster = "disks"
role = "worker"
node = "w1"
worker-credential-file = "ROOT/credential"
listen = "127.0.0.1:0"
discover = ["phalanx://ADDRESS"]
data-dir = "ROOT/disk/w1"
socket = "ROOT/w1.sock"
preset = "local"

[drivers.process]
programs = ["sh"]
roots = ["ROOT"]
"#;

/// A control node on the host's disk, and a worker on a small disk that the test fills.
struct Stage {
    folder: tempfile::TempDir,
    disk: Disk,
    agents: Vec<Child>,
}

impl Stage {
    fn start(size: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().to_owned();
        write_secret(&root, "secret", &["secret", "generate"]);
        write_secret(&root, "credential", &["secret", "generate", "--worker", "secret"]);
        let disk = Disk::mount(&root.join("disk"), size);
        let mut stage = Self { folder, disk, agents: Vec::new() };
        let mut control = Command::new(program());
        control.args(["agent", "--cluster", "disks", "--node", "c1", "--listen", "127.0.0.1:0"]);
        control.args(["--preset", "local", "--secret-file", "secret", "--socket", "c1.sock"]);
        stage.run(control, "c1.log");
        let status = stage.until("the control node is ready", &["status", "-o", "json"], |said| {
            serde_json::from_slice::<serde_json::Value>(&said.stdout)
                .is_ok_and(|status| status["ready"] == true)
        });
        let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
        let text = WORKER.replace("ADDRESS", status["listen"].as_str().unwrap());
        fs::write(root.join("w1.toml"), text.replace("ROOT", root.to_str().unwrap())).unwrap();
        let mut worker = stage.disk.command(&program());
        worker.args(["agent", "--config"]).arg(root.join("w1.toml"));
        stage.run(worker, "w1.log");
        stage.until("the worker runs programs", &["exec", "w1", "-n", "--", "sh", "-c", "exit 0"], |said| {
            said.status.success()
        });
        stage
    }

    fn run(&mut self, mut agent: Command, log: &str) {
        let log = fs::File::create(self.folder.path().join(log)).unwrap();
        agent.current_dir(self.folder.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.agents.push(agent.spawn().unwrap());
    }

    fn ask(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(program());
        command.args(arguments).env("PHALANX_SOCKET", "c1.sock").current_dir(self.folder.path());
        command.stdin(Stdio::null()).output().unwrap()
    }

    fn until(&self, what: &str, arguments: &[&str], holds: impl Fn(&Output) -> bool) -> Output {
        for _ in 0..PATIENCE.as_millis() / PAUSE.as_millis() {
            let said = self.ask(arguments);
            if holds(&said) {
                return said;
            }
            std::thread::sleep(PAUSE);
        }
        panic!("timed out after {PATIENCE:?} waiting until {what}; {:?}", self.ask(arguments));
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            // `kill` may fail if the process has already exited.
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

/// Returns a command's stdout, stderr and exit code.
fn said(output: &Output) -> (&str, &str, i32) {
    let text = |bytes| std::str::from_utf8(bytes).unwrap();
    (text(&output.stdout), text(&output.stderr), output.status.code().unwrap())
}

#[test]
fn programs_run_and_what_is_not_kept_is_told() {
    let stage = Stage::start("4m");
    let version = ["exec", "w1", "-n", "--", "sh", "-c", "echo version 7; exit 3"];
    assert_eq!(said(&stage.ask(&version)), ("version 7\n", "", 3));
    stage.disk.fill();
    let full = stage.ask(&version);
    let (out, words, code) = said(&full);
    assert_eq!((out, code), ("version 7\n", 3), "{words}");
    assert!(words.contains("cannot write the program's") && words.contains("No space left"), "{words}");

    let run = stage.ask(&["task", "run", "w1", "--", "sh", "-c", "echo version 8; exit 4"]);
    let (name, words, code) = said(&run);
    assert!(code == 0 && words.contains("No space left"), "{words}");
    let logs = stage.ask(&["task", "logs", "-f", name.trim()]);
    let (out, words, code) = said(&logs);
    assert_eq!((out, code), ("", 0), "{words}");
    assert!(words.contains("the worker could not write 10 bytes to disk (No space left"), "{words}");
    assert!(words.contains("exit code 4"), "{words}");

    let followed = stage.ask(&["task", "run", "w1", "--follow", "--", "sh", "-c", "echo version 9; exit 5"]);
    let (out, words, code) = said(&followed);
    assert!((out, code) == ("", 5) && words.contains("could not write 10 bytes"), "{words}");
}

/// If a task's directory cannot be created, the worker deletes that of the oldest finished task to make
/// space.
#[test]
fn programs_run_where_not_even_a_folder_fits() {
    let stage = Stage::start("4m,nr_inodes=100");
    let version = ["exec", "w1", "-n", "--", "sh", "-c", "echo version 7; exit 3"];
    for _ in 0..3 {
        assert_eq!(said(&stage.ask(&version)), ("version 7\n", "", 3));
    }
    stage.disk.fill_with_files();
    for _ in 0..3 {
        let full = stage.ask(&version);
        assert_eq!((said(&full).0, said(&full).2), ("version 7\n", 3), "{full:?}");
    }
}
