//! Programs on a worker with a full disk. Tasks still run, and the CLI reports any output that could not be
//! stored. Batch items wait.

use std::fs;
use std::process::{Command, Output, Stdio};

use test_kit::{Process, within};
use tests::program;

use crate::disk::Disk;
use crate::{TIMEOUT, write_secret};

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
roots = ["ROOT/disk", "ROOT"]
"#;

/// A control node on the host's disk, and a worker on a small disk that the test fills.
struct Fixture {
    agents: Vec<Process>,
    disk: Disk,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn start(size: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().to_owned();
        write_secret(&root, "secret", &["secret", "generate"]);
        write_secret(&root, "credential", &["secret", "generate", "--worker", "secret"]);
        let disk = Disk::mount(&root.join("disk"), size);
        let mut fixture = Self { directory, disk, agents: Vec::new() };
        let mut control = Command::new(program());
        control.args(["agent", "--cluster", "disks", "--node", "c1", "--listen", "127.0.0.1:0"]);
        control.args(["--preset", "local", "--secret-file", "secret", "--socket", "c1.sock"]);
        fixture.run(control, "c1.log");
        let status = fixture.until("the control node is ready", &["status", "-o", "json"], |output| {
            serde_json::from_slice::<serde_json::Value>(&output.stdout)
                .is_ok_and(|status| status["ready"] == true)
        });
        let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
        let text = WORKER.replace("ADDRESS", status["listen"].as_str().unwrap());
        fs::write(root.join("w1.toml"), text.replace("ROOT", root.to_str().unwrap())).unwrap();
        fixture.start_worker();
        fixture
    }

    fn start_worker(&mut self) {
        let mut worker = self.disk.command(&program());
        worker.args(["agent", "--config"]).arg(self.directory.path().join("w1.toml"));
        self.run(worker, "w1.log");
        self.until("the worker runs programs", &["exec", "w1", "-n", "--", "sh", "-c", "exit 0"], |output| {
            output.status.success()
        });
    }

    fn run(&mut self, mut agent: Command, log: &str) {
        let directory = self.directory.path();
        self.agents.push(Process::logged(agent.current_dir(directory), directory.join(log)).unwrap());
    }

    fn run_cli(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(program());
        command.args(arguments).env("PHALANX_SOCKET", "c1.sock").current_dir(self.directory.path());
        command.stdin(Stdio::null()).output().unwrap()
    }

    fn until(&self, what: &str, arguments: &[&str], holds: impl Fn(&Output) -> bool) -> Output {
        within(TIMEOUT, what, || match self.run_cli(arguments) {
            output if holds(&output) => Ok(output),
            output => Err(format!("{output:?}")),
        })
    }
}

/// Returns a command's stdout, stderr and exit code.
fn outcome(output: &Output) -> (&str, &str, i32) {
    let text = |bytes| std::str::from_utf8(bytes).unwrap();
    (text(&output.stdout), text(&output.stderr), output.status.code().unwrap())
}

#[test]
fn programs_run_on_a_full_disk_and_lost_output_is_reported() {
    let fixture = Fixture::start("4m");
    let version = ["exec", "w1", "-n", "--", "sh", "-c", "echo version 7; exit 3"];
    assert_eq!(outcome(&fixture.run_cli(&version)), ("version 7\n", "", 3));
    fixture.disk.fill();
    let full = fixture.run_cli(&version);
    let (out, stderr, code) = outcome(&full);
    assert_eq!((out, code), ("version 7\n", 3), "{stderr}");
    assert!(stderr.contains("cannot write the program's") && stderr.contains("No space left"), "{stderr}");

    let run = fixture.run_cli(&["task", "run", "w1", "--", "sh", "-c", "echo version 8; exit 4"]);
    let (name, stderr, code) = outcome(&run);
    assert!(code == 0 && stderr.contains("No space left"), "{stderr}");
    let logs = fixture.run_cli(&["task", "logs", "-f", name.trim()]);
    let (out, stderr, code) = outcome(&logs);
    assert_eq!((out, code), ("", 0), "{stderr}");
    assert!(stderr.contains("the worker could not write 10 bytes to disk (No space left"), "{stderr}");
    assert!(stderr.contains("exit code 4"), "{stderr}");

    let followed =
        fixture.run_cli(&["task", "run", "w1", "--follow", "--", "sh", "-c", "echo version 9; exit 5"]);
    let (out, stderr, code) = outcome(&followed);
    assert!((out, code) == ("", 5) && stderr.contains("could not write 10 bytes"), "{stderr}");
}

#[test]
fn exit_status_is_stored_although_the_program_fills_the_disk() {
    let mut fixture = Fixture::start("4m");
    // The last lines of this output exceed the space that is reserved for the status.
    let script = "seq -f %500g 50; cat /dev/zero >fill; exit 7";
    let run = fixture.run_cli(&["task", "run", "w1", "--", "sh", "-c", script]);
    let logs = ["task", "logs", "-f", outcome(&run).0.trim()];
    let has_status = |output: &Output| outcome(output).1.contains("exit code 7");
    fixture.until("the program has exited", &logs, has_status);
    fixture.agents.pop();
    fixture.disk.free_space();
    fixture.start_worker();
    let stored = fixture.run_cli(&logs);
    assert!(has_status(&stored), "{stored:?}");
}

/// If a new task's directory cannot be created, the worker deletes the directory of the oldest finished task
/// to make space. Programs must therefore still run.
#[test]
fn programs_run_when_the_disk_has_no_free_inodes() {
    let fixture = Fixture::start("4m,nr_inodes=100");
    let version = ["exec", "w1", "-n", "--", "sh", "-c", "echo version 7; exit 3"];
    for _ in 0..3 {
        assert_eq!(outcome(&fixture.run_cli(&version)), ("version 7\n", "", 3));
    }
    fixture.disk.fill_with_files();
    for _ in 0..3 {
        let full = fixture.run_cli(&version);
        assert_eq!((outcome(&full).0, outcome(&full).2), ("version 7\n", 3), "{full:?}");
    }
}

#[test]
fn batch_items_wait_until_the_disk_has_space() {
    let fixture = Fixture::start("16m");
    fixture.disk.fill();
    // The script ignores a failed write, so an item that ran now would leave an empty file.
    let command = "batch run --name b --detach --range 1..4 -- sh -c".split(' ');
    let command: Vec<_> = command.chain([r#"echo "$1" >"$2"; true"#, "sh", "{}", "{out}"]).collect();
    let submitted = fixture.run_cli(&command);
    assert!(submitted.status.success(), "{submitted:?}");
    fixture.until("the batch names the disk and the worker", &["batch", "describe", "b"], |output| {
        ["disk is full", "(w1)"].iter().all(|text| outcome(output).0.contains(text))
    });
    fixture.disk.free_space();
    let saved = fixture.run_cli(&["batch", "get", "b", "results", "--follow"]);
    assert!(saved.status.success(), "{saved:?}");
    for item in 1..=4 {
        let path = fixture.directory.path().join(format!("results/{item}"));
        assert_eq!(fs::read_to_string(path).unwrap(), format!("{item}\n"));
    }
}

#[test]
fn item_that_fails_as_the_disk_fills_up_is_a_storage_error() {
    let fixture = Fixture::start("16m");
    let script = format!("cat /dev/zero >{}/disk/fill 2>/dev/null", fixture.directory.path().display());
    fixture.run_cli(&["batch", "run", "--name", "b", "--range", "1..1", "--", "sh", "-c", &script]);
    let described = fixture.run_cli(&["batch", "describe", "b"]);
    assert!(outcome(&described).0.contains("exit code 1 with a full disk"), "{described:?}");
}
