//! Runs programs on workers for the CLI: builds the request, streams the output and propagates the exit
//! status.

mod attached;
mod input;
mod limits;

use std::time::Duration;

use clap::Args;
use phalanx::{CallError, TaskId, WorkerHandle};
use phalanx_drivers::process::{
    Exit as ProgramExit, Finished, Gap, LogState, ProcessError, Program, Run, follow, run, why_missing,
};
use tokio::time::{sleep, timeout};

pub(crate) use attached::{Attached, attach, read};
pub(crate) use input::{forward_stdin, write};

use super::remote::{
    Interruptible, PAGE_WAIT, START_POLL_INTERVAL, Why, Writer, exit_with, reader, variable,
};
use crate::exit::Failure;
use limits::LimitArguments;

/// Timeout for a task to end after its program's output has stopped without an exit status.
const TASK_END_TIMEOUT: Duration = Duration::from_secs(5);

/// The environment, working directory and limits of a program
#[derive(Debug, Args)]
pub(crate) struct ProgramOptions {
    /// Set an environment variable; the environment is empty by default. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// Working directory: an absolute path under one of the worker's configured roots [default: the first
    /// root]
    #[arg(long, value_name = "PATH")]
    dir: Option<String>,
    #[command(flatten)]
    limits: LimitArguments,
}

impl ProgramOptions {
    /// Builds the request to run `command`, a program followed by its arguments. The output goes to the
    /// program's log, and is not emitted as task events.
    pub(crate) fn into_run(self, command: Vec<String>) -> Run {
        let mut arguments = command.into_iter();
        let mut run =
            Run::new(arguments.next().unwrap_or_default()).arguments(arguments).without_output_events();
        run.environment.extend(self.env);
        run.folder = self.dir;
        run.limits(self.limits.limits())
    }
}

/// Starts a program, and waits until it is running or the worker reports an error. Warns if the worker cannot
/// store the program's output.
pub(crate) async fn start(worker: &WorkerHandle, request: Run) -> Result<Program, Failure> {
    let program = run(worker, request).await?;
    let reader = reader(worker);
    let started = async {
        loop {
            match why_missing(&reader, program.task().id(), 0).await {
                // The log exists only after the worker's policy has accepted the program.
                Err(CallError::Failed(ProcessError::NoSuchLog)) => sleep(START_POLL_INTERVAL).await,
                Ok(Some(reason)) => {
                    errln!("phalanx: the worker cannot write the program's output to disk: {reason}");
                    return Ok(());
                }
                started => return started.map(drop),
            }
        }
    };
    tokio::select! {
        biased;
        end = program.finished() => { end?; }
        started = started => started?,
    }
    Ok(program)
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
    let wait = if should_follow { PAGE_WAIT } else { Duration::ZERO };
    loop {
        let page = follow(reader, task, *from, wait).await?;
        if let Some(gap) = page.gap {
            // Ignore an error from asking for the gap's reason, because the rest of the page is still valid.
            let reason = why_missing(reader, task, gap.to.saturating_sub(1)).await.unwrap_or_default();
            writer.gap(gap, &reason.map_or(Why::Dropped, Why::Disk))?;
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

/// Writes a program's output until it exits, and returns its exit status.
pub(crate) async fn stream_until_exit(
    worker: &WorkerHandle,
    program: &Program,
    writer: &mut Writer,
) -> Result<ProgramExit, Failure> {
    let mut next = 0;
    match pump(&reader(worker), program.task().id(), &mut next, true, writer).await? {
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
