//! Runs agents of either version as child processes, and CLI commands of either version against them.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use test_kit::{Process, poll};

/// How long to wait for a condition on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A cluster's directory. It holds the secret, and each node's data directory, socket and log.
#[derive(Debug)]
pub(super) struct ClusterDir(pub(super) PathBuf);

/// The exit code and output of a CLI command.
pub(super) struct CommandOutput {
    pub(super) code: Option<i32>,
    pub(super) out: String,
    err: String,
}

impl fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = self.code.map_or("a signal".to_owned(), |code| format!("code {code}"));
        write!(f, "the command exited with {code}: {}{}", self.out, self.err.trim_end())
    }
}

impl CommandOutput {
    fn of(command: &mut Command) -> Result<Self, String> {
        let output = command.output();
        let output =
            output.map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Self { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) })
    }

    /// Fails unless the command has exited with `code`.
    pub(super) fn with_code(self, code: i32) -> Result<Self, String> {
        if self.code == Some(code) { Ok(self) } else { Err(self.to_string()) }
    }

    pub(super) fn json(&self) -> Option<Value> {
        serde_json::from_str(&self.out).ok().filter(|_| self.code == Some(0))
    }
}

impl ClusterDir {
    pub(super) fn command(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.0).args(arguments).stdin(Stdio::null());
        command
    }

    /// Runs a command in the cluster's directory, and returns its output.
    pub(super) fn run(&self, program: &Path, arguments: &[&str]) -> Result<CommandOutput, String> {
        CommandOutput::of(&mut self.command(program, arguments))
    }

    /// Like [`run`](Self::run), with the saved logins of the operator `user`.
    pub(super) fn run_as(
        &self,
        user: &str,
        program: &Path,
        arguments: &[&str],
    ) -> Result<CommandOutput, String> {
        CommandOutput::of(self.command(program, arguments).env("XDG_CONFIG_HOME", self.0.join(user)))
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<(), String> {
        let path = self.0.join(name);
        fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}

/// A running agent. Dropping this value kills the process.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: &'static str,
    /// Whether the node runs the current version.
    pub(super) is_new: bool,
    process: Process,
}

impl Node {
    /// Starts an agent with the configuration file `NAME.toml`.
    pub(super) fn start(
        directory: &ClusterDir,
        program: &Path,
        name: &'static str,
        is_new: bool,
    ) -> Result<Self, String> {
        let configuration = format!("{name}.toml");
        let mut command = directory.command(program, &["agent", "--config", &configuration]);
        let process = Process::logged(&mut command, directory.0.join(format!("{name}.log")))?;
        Ok(Self { name, is_new, process })
    }

    pub(super) fn log(&self) -> String {
        self.process.log()
    }

    /// Waits for the agent to exit with an error, and returns its log.
    pub(super) fn wait_for_failure(mut self) -> Result<String, String> {
        match self.process.wait_for_exit(TIMEOUT) {
            Ok(status) if matches!(status.code(), Some(1 | 2)) => Ok(self.log()),
            outcome => Err(format!("{} should have exited with an error: {outcome:?}", self.name)),
        }
    }

    /// Stops the agent with `SIGTERM`, as a service manager does, and waits for it to exit.
    pub(super) fn stop(&mut self) -> Result<(), String> {
        self.process.signal("TERM")?;
        match self.process.wait_for_exit(TIMEOUT) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{} failed while stopping: {status}", self.name)),
            Err(error) => Err(format!("{} did not stop: {error}", self.name)),
        }
    }
}

/// Polls `check` until it succeeds. After `TIMEOUT`, returns an error with `what` and the last failure.
pub(super) fn eventually<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    poll(TIMEOUT, what, check)
}
