//! Runs agents of either version as child processes, and CLI commands of either version against them.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// How long to wait for a condition on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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
        let output = self.command(program, arguments).output();
        let output = output.map_err(|error| format!("cannot run {}: {error}", program.display()))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(CommandOutput { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) })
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
    process: Child,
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
        let log = File::options().create(true).append(true).open(directory.0.join(format!("{name}.log")));
        let log = log.map_err(|error| format!("cannot open the log of {name}: {error}"))?;
        let mut command = directory.command(program, &["agent", "--config", &configuration]);
        let process = command.stdout(Stdio::null()).stderr(log).spawn();
        let process = process.map_err(|error| format!("cannot run {}: {error}", program.display()))?;
        Ok(Self { name, is_new, process })
    }

    /// Stops the agent with `SIGTERM`, as a service manager does, and waits for it to exit.
    pub(super) fn stop(&mut self) -> Result<(), String> {
        let pid = self.process.id().to_string();
        let signalled = Command::new("kill").args(["-TERM", &pid]).status();
        signalled.map_err(|error| format!("cannot run kill: {error}"))?;
        eventually(&format!("{} stops", self.name), || match self.process.try_wait() {
            Ok(Some(status)) if status.success() => Ok(()),
            Ok(Some(status)) => Err(format!("the agent failed: {status}")),
            Ok(None) => Err("the agent is still running".to_owned()),
            Err(error) => Err(error.to_string()),
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // This fails if the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Polls `check` until it succeeds. After `TIMEOUT`, returns an error with `what` and the last failure.
#[expect(clippy::disallowed_methods, reason = "waits for real processes in real time")]
pub(super) fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match check() {
            Ok(found) => return Ok(found),
            Err(why) if Instant::now() >= deadline => {
                return Err(format!("check \"{what}\" did not pass within {TIMEOUT:?}: {why}"));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
