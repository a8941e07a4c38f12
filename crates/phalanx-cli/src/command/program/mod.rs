//! Runs programs on workers for the CLI: builds the request, streams the output and propagates the exit
//! status.

mod feeding;
mod limits;
mod reading;

use std::time::Duration;

use clap::Args;
use phalanx::{CallError, TaskId, WorkerHandle};
use phalanx_drivers::process::{
    Exit as ProgramExit, Finished, Gap, LogState, ProcessError, Program, Run, follow, run, why_missing,
};
use tokio::time::{sleep, timeout};

pub(crate) use feeding::{feed, write};
pub(crate) use reading::{Attached, attach, read};

use super::remote::{Interruptible, PAGE_WAIT, START_PAUSE, Why, Writer, end_with, reader, variable};
use crate::exit::Failure;
use limits::LimitArguments;

/// Timeout for a task to end after its program's output has stopped without an exit status.
const LAST_WORD: Duration = Duration::from_secs(5);

/// The environment, working directory and limits of a program
#[derive(Debug, Args)]
pub(crate) struct Surroundings {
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

impl Surroundings {
    /// Builds the request to run `command`, a program followed by its arguments. The output goes to the
    /// program's log, and is not emitted as task events.
    pub(crate) fn run(self, command: Vec<String>) -> Run {
        let mut words = command.into_iter();
        let mut run = Run::new(words.next().unwrap_or_default()).arguments(words).without_output_events();
        run.environment.extend(self.env);
        run.folder = self.dir;
        run.limits(self.limits.limits())
    }
}

/// Starts a program, and waits until it is running or the worker reports an error. Warns if the worker cannot
/// store the program's output.
pub(crate) async fn begin(worker: &WorkerHandle, what: Run) -> Result<Program, Failure> {
    let program = run(worker, what).await?;
    let reader = reader(worker);
    let started = async {
        loop {
            match why_missing(&reader, program.task().id(), 0).await {
                // The log exists only after the worker's policy has accepted the program.
                Err(CallError::Failed(ProcessError::NoSuchLog)) => sleep(START_PAUSE).await,
                Ok(Some(why)) => {
                    say!("phalanx: the worker cannot write the program's output to disk: {why}");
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
pub(crate) enum Reached {
    /// The program has exited with this status.
    Ended(ProgramExit),
    /// The program is still running.
    Goes,
    /// The process that wrote the log is gone, and recorded no exit status.
    Lost,
}

/// Writes a program's log, starting at offset `from`, and advances `from`. If `should_follow` is set, also
/// waits for new output.
pub(crate) async fn pump(
    reader: &WorkerHandle,
    task: &TaskId,
    from: &mut u64,
    goes_on: bool,
    writer: &mut Writer,
) -> Result<Reached, Failure> {
    let wait = if goes_on { PAGE_WAIT } else { Duration::ZERO };
    loop {
        let page = follow(reader, task, *from, wait).await?;
        if let Some(gap) = page.gap {
            // If the worker cannot explain the gap, the rest of the page is still valid.
            let why = why_missing(reader, task, gap.to.saturating_sub(1)).await.unwrap_or_default();
            writer.gap(gap, &why.map_or(Why::Dropped, Why::Disk))?;
        }
        writer.output(page.chunks).await?;
        let is_empty = page.next == *from;
        *from = page.next;
        match page.state {
            LogState::Ended(exit) => return Ok(Reached::Ended(exit)),
            LogState::Lost => return Ok(Reached::Lost),
            LogState::GoesOn if is_empty && !goes_on => return Ok(Reached::Goes),
            LogState::GoesOn => {}
        }
    }
}

/// Writes a program's output until it exits, and returns its exit status.
pub(crate) async fn attend(
    worker: &WorkerHandle,
    program: &Program,
    writer: &mut Writer,
) -> Result<ProgramExit, Failure> {
    let mut next = 0;
    match pump(&reader(worker), program.task().id(), &mut next, true, writer).await? {
        Reached::Ended(exit) => Ok(exit),
        Reached::Goes | Reached::Lost => match timeout(LAST_WORD, program.finished()).await {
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

    async fn end(&self) -> bool {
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
pub(crate) fn tell_end(writer: &mut Writer, exit: ProgramExit) -> Result<(), Failure> {
    match exit {
        ProgramExit::Code(code) => writer.end(Some(code.into()), None),
        ProgramExit::Signal(signal) => writer.end(None, Some(signal)),
    }
}

/// Returns the result that makes the CLI exit with the remote program's status.
pub(crate) fn end_like(exit: ProgramExit) -> Result<(), Failure> {
    end_with(code(exit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_shells() {
        let codes = [(0, 0), (7, 7), (255, 255), (256, 0)];
        assert!(codes.iter().all(|(exit, expected)| code(ProgramExit::Code(*exit)) == *expected));
        assert_eq!((code(ProgramExit::Signal(15)), code(ProgramExit::Signal(9))), (143, 137));
        assert!(end_like(ProgramExit::Code(0)).is_ok());
        assert_eq!(end_like(ProgramExit::Signal(2)).unwrap_err().to_string(), "");
    }
}
