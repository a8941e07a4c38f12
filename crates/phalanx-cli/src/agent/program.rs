//! Runs the programs that provision workers and deliver notices, and captures the end of their output.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fmt, io};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, interval};

/// Time limit of a program. One that starts or stops a machine should not wait for it.
const RUN_MAX: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long to wait for the end of the output, which a background process may keep open.
const OUTPUT_WAIT: Duration = Duration::from_millis(100);

/// Number of bytes that an error shows from the end of a program's output.
pub(super) const OUTPUT_MAX: usize = 1_024;

/// Number of bytes kept from the end of each output stream.
const STREAM_MAX: usize = 1 << 20;

/// The failure of a program.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    /// The exit status or the error, without the output.
    pub(super) summary: String,
    /// The end of standard output and standard error, on one line.
    output: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The program could not be started.
    NotRun,
    /// The program exited with an error.
    Exited,
    /// The program was killed after its timeout, and may have done its work.
    Unknown,
}

impl Failure {
    /// Returns a failure that has changed no machine.
    pub(super) fn not_run(summary: String) -> Self {
        Self { kind: FailureKind::NotRun, summary, output: String::new() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.output.as_str() {
            "" => f.write_str(&self.summary),
            output => write!(f, "{}: {output}", self.summary),
        }
    }
}

/// The output of a program that has succeeded.
pub(super) struct Printed {
    stdout: String,
    pub(super) stderr: String,
}

impl Printed {
    pub(super) fn complete_stdout(&self) -> Result<&str, Failure> {
        match self.stdout.len() < STREAM_MAX {
            true => Ok(&self.stdout),
            false => Err(Failure::not_run(format!("the program printed {STREAM_MAX} bytes or more"))),
        }
    }
}

/// Returns a command without the agent's own `PHALANX_*` environment variables, which may include the secret.
pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    withhold(&mut command, &["PHALANX_"]);
    // In its own process group the program survives a hangup of the agent's terminal.
    command.env_remove("NOTIFY_SOCKET").process_group(0);
    command
}

/// Removes the inherited environment variables that have one of the `prefixes`.
pub(super) fn withhold(command: &mut Command, prefixes: &[&str]) {
    for (name, _) in std::env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

pub(super) fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Consumes `command`, because it holds the pipes' write ends, which would hide the end of the output.
fn spawn(mut command: Command, input: &str) -> io::Result<(Child, Output, Output)> {
    let (stdin, mut writer) = io::pipe()?;
    writer.write_all(input.as_bytes())?;
    let ((stdout, out), (stderr, err)) = (Output::new()?, Output::new()?);
    Ok((command.stdin(stdin).stdout(out).stderr(err).spawn()?, stdout, stderr))
}

/// The processes that are killed when a program exceeds its time limit.
#[derive(Clone, Copy)]
enum Victims {
    /// Only the program. Its children may include a worker that it has started.
    Program,
    /// The program's process group.
    Group,
}

/// Runs a program. Its `input` must fit into a pipe.
pub(super) async fn run(command: Command, input: &str) -> Result<Printed, Failure> {
    run_and_kill(command, input, Victims::Program).await
}

/// Like [`run`], but kills the program's children too if it exceeds its time limit.
pub(super) async fn run_as_group(command: Command, input: &str) -> Result<Printed, Failure> {
    run_and_kill(command, input, Victims::Group).await
}

async fn run_and_kill(command: Command, input: &str, victims: Victims) -> Result<Printed, Failure> {
    let program = Path::new(command.get_program()).to_owned();
    let (mut child, mut stdout, mut stderr) = spawn(command, input).map_err(|error| {
        Failure::not_run(match std::env::current_dir() {
            Ok(base) if program.is_relative() && program.components().count() > 1 => {
                format!("cannot run {}, which is relative to {}: {error}", program.display(), base.display())
            }
            _ => format!("cannot run {}: {error}", program.display()),
        })
    })?;
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let (deadline, mut polls) = (Instant::now() + RUN_MAX, interval(POLL_INTERVAL));
    let outcome = loop {
        tokio::select! {
            biased;
            _ = polls.tick() => {}
            () = stdout.read() => continue,
            () = stderr.read() => continue,
        }
        match child.try_wait() {
            Ok(Some(status)) if status.success() => break Ok(()),
            Ok(Some(status)) => {
                break Err((FailureKind::Exited, format!("the program {name} failed with {status}")));
            }
            Ok(None) if Instant::now() < deadline => {}
            Ok(None) => {
                // The program may have exited in the meantime.
                let _ = match victims {
                    Victims::Program => child.kill(),
                    Victims::Group => {
                        kill_process_group(Pid::from_child(&child), Signal::KILL).map_err(Into::into)
                    }
                };
                let _ = child.wait();
                break Err((
                    FailureKind::Unknown,
                    format!("the program {name} did not exit within {} seconds", RUN_MAX.as_secs()),
                ));
            }
            Err(error) => break Err((FailureKind::Unknown, error.to_string())),
        }
    };
    let (stdout, stderr) = (stdout.finish().await, stderr.finish().await);
    let Err((kind, summary)) = outcome else { return Ok(Printed { stdout, stderr }) };
    let output = format!("{stdout} {stderr}").into_bytes();
    let output = one_line(&String::from_utf8_lossy(&output[output.len().saturating_sub(OUTPUT_MAX)..]));
    Err(Failure { kind, summary, output })
}

/// Collects the last `STREAM_MAX` bytes of an output stream.
struct Output {
    /// The read end of the output pipe, or `None` once every writer has closed it.
    pipe: Option<Receiver>,
    tail: Vec<u8>,
}

impl Output {
    fn new() -> io::Result<(Self, io::PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        Ok((Self { pipe: Some(Receiver::from_owned_fd(reader.into())?), tail: Vec::new() }, writer))
    }

    /// Reads one chunk of output. Stays pending forever after the end of the output. Cancellation safe.
    async fn read(&mut self) {
        use tokio::io::AsyncReadExt;
        let Some(pipe) = &mut self.pipe else { return std::future::pending().await };
        let mut buffer = vec![0; 1 << 16];
        match pipe.read(&mut buffer).await {
            Ok(0) | Err(_) => self.pipe = None,
            Ok(count) => {
                self.tail.extend(&buffer[..count]);
                self.tail.drain(..self.tail.len().saturating_sub(STREAM_MAX));
            }
        }
    }

    /// Reads what the exited program has left in the pipe, and returns the text.
    async fn finish(mut self) -> String {
        let rest = async {
            while self.pipe.is_some() {
                self.read().await;
            }
        };
        let _ = tokio::time::timeout(OUTPUT_WAIT, rest).await;
        if let Some(Err(error)) = self.pipe.map(discard) {
            tracing::warn!(%error, "cannot run `cat`: background processes of a provisioning program can no longer write \
                 to their output");
        }
        String::from_utf8_lossy(&self.tail).into_owned()
    }
}

/// Passes the pipe to a `cat` process, which discards the output of background processes that inherited the
/// pipe, such as a local worker. Those processes may outlive this agent, and would then get SIGPIPE if the
/// agent were the pipe's reader.
fn discard(pipe: Receiver) -> io::Result<()> {
    let mut command = Command::new("cat");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let mut cat =
        command.stdin(pipe.into_blocking_fd()?).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    std::thread::Builder::new().name("provision-output".to_owned()).spawn(move || cat.wait()).map(drop)
}
