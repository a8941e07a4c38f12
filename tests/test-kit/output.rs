//! The outcome of a command that has run to completion.

use std::process::{Command, Output, Stdio};
use std::time::Duration;
use std::{fmt, io};

use serde_json::Value;

use crate::process::output_within;
use crate::wait::COMMAND_TIMEOUT;

/// Runs a [`Command`] with a timeout that only catches hangs.
pub trait TimedCommand {
    /// Like [`Command::output`], but always captures both streams, and inherits stdin by default.
    fn timed_output(&mut self) -> io::Result<Output>;
}

impl TimedCommand for Command {
    fn timed_output(&mut self) -> io::Result<Output> {
        capture(COMMAND_TIMEOUT, self)
    }
}

fn capture(timeout: Duration, command: &mut Command) -> io::Result<Output> {
    output_within(timeout, command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit code, or -1 if a signal ended the command.
    pub code: i32,
    /// The standard output.
    pub out: String,
    /// The standard error.
    pub err: String,
}

impl CommandOutput {
    /// Runs `command` to completion, as [`TimedCommand::timed_output`] does.
    pub fn of(command: &mut Command) -> Result<Self, String> {
        Self::within(COMMAND_TIMEOUT, command)
    }

    /// Like [`Self::of`], with a custom timeout.
    pub fn within(timeout: Duration, command: &mut Command) -> Result<Self, String> {
        let output = capture(timeout, command).map(Self::from);
        output.map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))
    }

    /// Fails unless the command exited with `code`.
    pub fn with_code(self, code: i32) -> Result<Self, String> {
        if self.code == code { Ok(self) } else { Err(self.to_string()) }
    }

    /// Asserts that the command exited with `code`.
    #[track_caller]
    pub fn exits_with(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// Parses the output of a successful command.
    pub fn try_json(&self) -> Result<Value, String> {
        serde_json::from_str(&self.out).ok().filter(|_| self.code == 0).ok_or_else(|| self.to_string())
    }

    /// Like [`Self::try_json`], but panics on an error.
    #[track_caller]
    pub fn json(&self) -> Value {
        self.try_json().expect("the command should succeed and print JSON")
    }
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).expect("the output should be UTF-8");
        Self { code: output.status.code().unwrap_or(-1), out: text(output.stdout), err: text(output.stderr) }
    }
}

impl fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the command exited with code {}: {}{}", self.code, self.out, self.err.trim_end())
    }
}

/// Runs a shell script up to its first failing command, and returns its standard output.
pub fn shell(script: &str) -> Result<String, String> {
    let output =
        CommandOutput::of(Command::new("sh").args(["-euc", script]).stdin(Stdio::null()))?.with_code(0);
    output.map(|output| output.out).map_err(|error| format!("`{script}` failed: {error}"))
}
