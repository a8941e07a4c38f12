//! Programs on a worker with a full disk. Tasks still run, and the CLI reports any output that could not be
//! stored. Batch items wait.

use std::fs;

use test_kit::{Agent, CommandOutput, Launcher, within};
use tests::program;

use crate::disks::TIMEOUT;
use crate::disks::disk::Disk;

/// The worker's configuration, with placeholders for the test directory and the control node's address.
const WORKER: &str = r#"
cluster = "media"
role = "worker"
worker-credential-file = "ROOT/worker"
listen = "127.0.0.1:0"
discover = ["phalanx://ADDRESS"]
data-dir = "ROOT/disk/w1"
preset = "local"

[drivers.process]
programs = ["sh"]
roots = ["ROOT/disk", "ROOT"]
"#;

/// A control node on the host's disk, and a worker on a small disk that the test fills.
struct Fixture {
    agents: Vec<Agent>,
    disk: Disk,
    launcher: Launcher,
}

impl Fixture {
    fn start(size: &str) -> Self {
        let launcher = Launcher::temporary(program()).with_secrets().unwrap();
        let disk = Disk::mount(&launcher.path("disk"), size);
        let control = launcher.agent_in_memory("c1", &[]);
        control.wait_until_ready();
        let text = WORKER.replace("ADDRESS", &control.listen());
        launcher.write("w1.toml", &text.replace("ROOT", launcher.directory.to_str().unwrap())).unwrap();
        let mut fixture = Self { launcher, disk, agents: vec![control] };
        fixture.start_worker();
        fixture
    }

    fn start_worker(&mut self) {
        let worker = self.disk.attach(&self.launcher).configured_agent("w1").unwrap();
        worker.wait_until_ready();
        self.agents.push(worker);
        self.until("the worker runs programs", &["exec", "w1", "-n", "--", "sh", "-c", "exit 0"], |output| {
            output.code == 0
        });
    }

    fn run_cli(&self, arguments: &[&str]) -> CommandOutput {
        self.launcher.cli("c1", arguments)
    }

    fn until(&self, what: &str, arguments: &[&str], holds: impl Fn(&CommandOutput) -> bool) -> CommandOutput {
        within(TIMEOUT, what, || match self.run_cli(arguments) {
            output if holds(&output) => Ok(output),
            output => Err(format!("{output:?}")),
        })
    }
}

/// Returns a command's stdout, stderr and exit code.
fn outcome(output: &CommandOutput) -> (&str, &str, i32) {
    (&output.out, &output.err, output.code)
}

#[test]
#[ignore = "needs: mounts"]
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
#[ignore = "needs: mounts"]
fn exit_status_is_stored_although_the_program_fills_the_disk() {
    let mut fixture = Fixture::start("4m");
    // The last lines of this output exceed the space that is reserved for the status.
    let script = "seq -f %500g 50; cat /dev/zero >fill; exit 7";
    let run = fixture.run_cli(&["task", "run", "w1", "--", "sh", "-c", script]);
    let logs = ["task", "logs", "-f", outcome(&run).0.trim()];
    let has_status = |output: &CommandOutput| outcome(output).1.contains("exit code 7");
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
#[ignore = "needs: mounts"]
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
#[ignore = "needs: mounts"]
fn batch_items_wait_until_the_disk_has_space() {
    let fixture = Fixture::start("16m");
    fixture.disk.fill();
    // The script ignores a failed write, so an item that ran now would leave an empty file.
    let command = "batch run --name b --detach --range 1..4 -- sh -c".split(' ');
    let command: Vec<_> = command.chain([r#"echo "$1" >"$2"; true"#, "sh", "{}", "{out}"]).collect();
    let submitted = fixture.run_cli(&command);
    assert_eq!(submitted.code, 0, "{submitted:?}");
    fixture.until("the batch names the disk and the worker", &["batch", "describe", "b"], |output| {
        ["disk is full", "(w1)"].iter().all(|text| outcome(output).0.contains(text))
    });
    fixture.disk.free_space();
    let saved = fixture.run_cli(&["batch", "get", "b", "results", "--follow"]);
    assert_eq!(saved.code, 0, "{saved:?}");
    for item in 1..=4 {
        let path = fixture.launcher.directory.join(format!("results/{item}"));
        assert_eq!(fs::read_to_string(path).unwrap(), format!("{item}\n"));
    }
}

#[test]
#[ignore = "needs: mounts"]
fn item_that_fails_as_the_disk_fills_up_is_a_storage_error() {
    let fixture = Fixture::start("16m");
    let script = format!("cat /dev/zero >{}/disk/fill 2>/dev/null", fixture.launcher.directory.display());
    fixture.run_cli(&["batch", "run", "--name", "b", "--range", "1..1", "--", "sh", "-c", &script]);
    let described = fixture.run_cli(&["batch", "describe", "b"]);
    assert!(outcome(&described).0.contains("exit code 1 with a full disk"), "{described:?}");
}
