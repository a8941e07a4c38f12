//! Runs programs on workers for the CLI: builds the request, streams the output and propagates the exit
//! status.

mod attached;
mod input;

use std::time::Duration;

use clap::Args;
use phalanx::{TaskId, WorkerHandle};
use phalanx_drivers::process::{Exit as ProgramExit, Finished, Gap, LogState, Program};
use phalanx_operator::api::tasks::program::{RunTask, read_log};
use tokio::time::timeout;

pub(crate) use attached::{Attached, attach, read};
pub(crate) use input::forward_stdin;

use super::remote::{
    Interruptible, Why, Writer, exit_with, persistent_reader, reader, variable, wait_for_worker,
};
use crate::exit::Failure;
use crate::size::MemoryLimit;

/// Timeout for a task to end after its program's output has stopped without an exit status.
const TASK_END_TIMEOUT: Duration = Duration::from_secs(5);

/// The environment, working directory and limits of a program
#[derive(Debug, Args)]
pub(crate) struct ProgramOptions {
    /// Set an environment variable; the environment is empty by default. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// Working directory: an absolute path under one of the worker's configured roots [default: the first
    /// root, or with isolation your own directory in it]
    #[arg(long, value_name = "PATH")]
    dir: Option<String>,
    /// Memory limit, such as 512MiB
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    memory: Option<MemoryLimit>,
    /// Maximum number of processes
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    processes: Option<u64>,
    /// CPU limit in percent; 100 is one core
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    cpu_percent: Option<u32>,
    /// CPU time limit per process, in seconds
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    cpu_seconds: Option<u64>,
    /// Maximum number of open files per process
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    open_files: Option<u64>,
}

impl ProgramOptions {
    /// Builds the request to run `command`, a program followed by its arguments.
    pub(crate) fn into_request(self, command: Vec<String>) -> RunTask {
        RunTask {
            command,
            env: self.env.into_iter().collect(),
            dir: self.dir,
            memory_bytes: self.memory.map(|size| size.0),
            processes: self.processes,
            cpu_percent: self.cpu_percent,
            cpu_seconds: self.cpu_seconds,
            open_files: self.open_files,
            ..RunTask::default()
        }
    }
}

/// The state of a program when the reader reached the end of its log.
pub(crate) enum LogEnd {
    /// The program has exited with this status.
    Ended(ProgramExit),
    /// The program is still running.
    Running,
    /// The process that wrote the log is gone, and recorded no exit status.
    Lost,
}

/// Writes a program's log, starting at offset `from`, and advances `from`. If `should_follow` is set, also
/// waits for new output.
pub(crate) async fn pump(
    reader: &WorkerHandle,
    task: &TaskId,
    from: &mut u64,
    should_follow: bool,
    writer: &mut Writer,
) -> Result<LogEnd, Failure> {
    loop {
        let (page, reason) = read_log(reader, task, *from, should_follow).await?;
        if let Some(gap) = page.gap {
            writer.gap(gap, &reason)?;
        }
        writer.output(page.chunks).await?;
        let is_empty = page.next == *from;
        *from = page.next;
        match page.state {
            LogState::Ended(exit) => return Ok(LogEnd::Ended(exit)),
            LogState::Lost => return Ok(LogEnd::Lost),
            LogState::GoesOn if is_empty && !should_follow => return Ok(LogEnd::Running),
            LogState::GoesOn => {}
        }
    }
}

/// Writes a program's output until it exits, and returns its exit status. If the program `is_kept`, waits
/// for a worker that restarts.
pub(crate) async fn stream_until_exit(
    worker: &WorkerHandle,
    program: &Program,
    is_kept: bool,
    writer: &mut Writer,
) -> Result<ProgramExit, Failure> {
    let mut next = 0;
    let reader = if is_kept { persistent_reader(worker) } else { reader(worker) };
    let end = loop {
        match pump(&reader, program.task().id(), &mut next, true, writer).await {
            Err(failure) if is_kept && failure.is_unreachable() => wait_for_worker(&reader, failure).await?,
            end => break end?,
        }
    };
    match end {
        LogEnd::Ended(exit) => Ok(exit),
        LogEnd::Running | LogEnd::Lost => match timeout(TASK_END_TIMEOUT, program.finished()).await {
            Ok(finished) => {
                let Finished { exit, stdout_bytes, stderr_bytes, .. } = finished?;
                let gap = Gap { from: next, to: stdout_bytes.saturating_add(stderr_bytes) };
                if gap.from < gap.to {
                    writer.gap(gap, &Why::Dropped)?;
                }
                Ok(exit)
            }
            Err(_) => {
                Err(Failure::failed("the program is gone, and the worker did not report its exit status"))
            }
        },
    }
}

impl Interruptible for Program {
    async fn interrupt(&self, signal: i32) -> bool {
        self.signal(signal).await.is_ok()
    }

    async fn force_stop(&self) -> bool {
        self.stop(Duration::ZERO).await.is_ok()
    }
}

/// Converts a remote program's exit status into the CLI's exit code. As in shells, a signal maps to 128 plus
/// its number.
fn code(exit: ProgramExit) -> u8 {
    let number = match exit {
        ProgramExit::Code(code) => code & 0xff,
        ProgramExit::Signal(signal) => 128 + (signal & 0x7f),
    };
    u8::try_from(number).unwrap_or(u8::MAX)
}

/// Writes the remote program's exit status, if the output format is JSON.
pub(crate) fn write_exit(writer: &mut Writer, exit: ProgramExit) -> Result<(), Failure> {
    match exit {
        ProgramExit::Code(code) => writer.end(Some(code.into()), None),
        ProgramExit::Signal(signal) => writer.end(None, Some(signal)),
    }
}

/// Returns the result that makes the CLI exit with the remote program's status.
pub(crate) fn propagate_exit(exit: ProgramExit) -> Result<(), Failure> {
    exit_with(code(exit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_match_shell_conventions() {
        let codes = [(0, 0), (7, 7), (255, 255), (256, 0)];
        assert!(codes.iter().all(|(exit, expected)| code(ProgramExit::Code(*exit)) == *expected));
        assert_eq!((code(ProgramExit::Signal(15)), code(ProgramExit::Signal(9))), (143, 137));
        assert!(propagate_exit(ProgramExit::Code(0)).is_ok());
        assert_eq!(propagate_exit(ProgramExit::Signal(2)).unwrap_err().to_string(), "");
    }
}
