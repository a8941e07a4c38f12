//! Runs a command with a time limit, measures its CPU time, and leaves none of its processes behind.
//!
//! Unlike elapsed time, CPU time excludes the waits for other steps. It includes every descendant that its parent waited
//! for, and so omits daemons and orphans.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::time::Duration;
use std::{fs, io};

use crate::Workspace;

const SCRIPT: &str = include_str!("supervisor.sh");

/// The exit code of `timeout` when the time is up.
const TIMED_OUT: i32 = 124;

/// Supervises the commands of one step.
pub(crate) struct Supervisor {
    /// A file in `target/cpu-time` to which the commands append their CPU time.
    cpu_log: PathBuf,
    /// The time after which a command is assumed to hang.
    timeout: Option<Duration>,
}

impl Supervisor {
    /// Creates the supervisor of the step `name`, with an empty log.
    pub(crate) fn new(workspace: &Workspace, name: &str, timeout: Option<Duration>) -> Result<Self, String> {
        let directory = workspace.target.join("cpu-time");
        let cpu_log = directory.join(name.replace([' ', ':'], "-"));

        let written = fs::create_dir_all(directory).and_then(|()| fs::write(&cpu_log, ""));
        written.map_err(|error| format!("cannot write {}: {error}", cpu_log.display()))?;
        Ok(Self { cpu_log, timeout })
    }

    /// Returns a command that runs `program` without input. Pass its child to [`wait`](Self::wait). If there is a timeout and
    /// this process ends first, the program is stopped, and the directory `scratch` is deleted.
    pub(super) fn command(&self, program: impl AsRef<OsStr>, scratch: Option<&Path>) -> Process {
        let seconds = self.timeout.unwrap_or_default().as_secs().to_string();
        let mut process = Process::new("bash");
        process.args(["-c", SCRIPT, "bash"]).arg(&self.cpu_log).arg(seconds);
        process.arg(scratch.unwrap_or(Path::new(""))).arg(program).stdin(Stdio::piped());
        process
    }

    pub(super) fn has_timeout(&self) -> bool {
        self.timeout.is_some()
    }

    /// Waits for a command, and returns why it has failed, if it has.
    pub(super) fn wait(&self, mut child: Child) -> io::Result<Result<(), String>> {
        // `Child::wait` would close the input, and so stop the program.
        let _input = child.stdin.take();
        let status = child.wait()?;

        Ok(match self.timeout {
            _ if status.success() => Ok(()),
            Some(timeout) if status.code() == Some(TIMED_OUT) => {
                Err(format!("still running after {} minutes", timeout.as_secs() / 60))
            }
            _ => Err(status.to_string()),
        })
    }

    /// Returns the CPU seconds of all commands, or `None` if none was measured.
    pub(super) fn cpu_seconds(&self) -> Option<f64> {
        total(&fs::read_to_string(&self.cpu_log).ok()?)
    }
}

fn total(log: &str) -> Option<f64> {
    // The shell uses the locale's decimal separator.
    let seconds = |field: &str| field.replace(',', ".").parse::<f64>().ok();
    let of_line = |line: &str| {
        let (user, system) = line.split_once(' ')?;
        Some(seconds(user)? + seconds(system)?)
    };
    log.lines().filter_map(of_line).reduce(|a, b| a + b)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use test_kit::{TestDirectory, TimedReader, eventually};

    use super::*;

    /// Starts a script that has a child. Returns the script's output, which ends only when both have exited.
    fn start(supervisor: &Supervisor, then: &str, scratch: Option<&Path>) -> (Child, impl Read + use<>) {
        let mut command = supervisor.command("sh", scratch);
        command.args(["-c", &format!("sleep 600 & echo; {then}")]).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();

        let mut output = TimedReader::new(child.stdout.take().unwrap());
        output.read_exact(&mut [0]).unwrap();
        (child, output)
    }

    fn supervisor(directory: &TestDirectory, seconds: u64) -> Supervisor {
        Supervisor { cpu_log: directory.path().join("cpu"), timeout: Some(Duration::from_secs(seconds)) }
    }

    #[test]
    fn no_process_outlives_a_command_that_fails_or_hangs() {
        let directory = TestDirectory::new();
        for (then, seconds, reason) in [("exit 3", 600, "exit status: 3"), ("wait", 2, "still running")] {
            let supervisor = supervisor(&directory, seconds);
            let (child, mut output) = start(&supervisor, then, None);

            assert!(supervisor.wait(child).unwrap().unwrap_err().contains(reason));
            assert_eq!(output.read(&mut [0]).unwrap(), 0);
        }
    }

    #[test]
    fn interrupted_run_leaves_no_process_and_no_file() {
        let directory = TestDirectory::new();
        let scratch = TestDirectory::new();
        let (mut child, mut output) = start(&supervisor(&directory, 600), "wait", Some(scratch.path()));

        // Waiting closes the input, as the end of this process would.
        child.wait().unwrap();
        assert_eq!(output.read(&mut [0]).unwrap(), 0);
        eventually("the directory is deleted", || !scratch.path().exists());
    }

    #[test]
    fn user_and_system_time_add_up() {
        assert_eq!(total("2.0 0.5\nline 4: Killed\n1,5 1,5\n"), Some(5.5));
        assert_eq!(total(""), None);
    }
}
