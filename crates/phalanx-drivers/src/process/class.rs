//! The process job class and the messages exchanged between callers and workers.

use std::fmt;

use bytes::Bytes;
use phalanx_jobs::internal::Extensions;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{JobClass, ProgramExit};
use serde::{Deserialize, Serialize};

pub use super::limits::{InForce, Limits, Means};
pub use super::run::{
    ARGUMENT_BYTES_MAX, ARGUMENTS_BYTES_MAX, ARGUMENTS_MAX, Run, TerminalSize, WhenAgentEnds,
};
use crate::options::RunOptions;
pub use crate::output::{Chunk, Gap, LAST_LINE_BYTES_MAX, LAST_LINES, Stream};

/// The job class for programs. A task is one run of one program.
#[derive(Debug)]
pub struct Process;

impl JobClass for Process {
    const NAME: &'static str = "process";
    const VERSION: u32 = 1;
    type Request = Follow;
    type Reply = Page;
    type Task = Run;
    type Output = Finished;
    type Command = Tell;
    type CommandReply = ();
    type Event = Said;
    type Error = ProcessError;

    fn split_extensions(run: &Run) -> Option<(Run, Extensions)> {
        let (environment, extensions) = RunOptions::split(&run.environment)?;
        Some((Run { environment, ..run.clone() }, extensions))
    }
}

/// The maximum size of one write to a program's standard input, in bytes. [`STDIN_WRITES_MAX`] queued writes
/// total 4 MiB.
pub const WRITE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of stdin writes queued for a program that is not reading.
pub const STDIN_WRITES_MAX: usize = 64;

/// The maximum size of a log page in bytes: half the size limit of a response.
pub const PAGE_BYTES_MAX: usize = 512 << 10;

/// The maximum number of chunks in a log page. Each adds about 20 bytes, and the page must fit in a response.
pub const PAGE_CHUNKS_MAX: usize = 16_384;

/// An event emitted by a program's task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Said {
    /// The first event: the program is being started.
    Started {
        /// The process ID of the program's process group leader on the worker's machine.
        pid: u32,
        /// The canonical path of the working directory.
        folder: String,
        /// The resource limits and how they are enforced.
        in_force: InForce,
    },
    /// The program wrote output.
    Output(Chunk),
    /// The program's output exceeded the event rate limit. This range is available only from the log, until
    /// it is rotated out.
    Skipped {
        /// The offset of the first skipped byte.
        from: u64,
        /// The offset just past the last skipped byte.
        to: u64,
    },
    /// The program closed its standard input. Queued writes are lost.
    StdinClosed,
    /// The worker restarted and resumed the task. This is the first event after the restart. Output events
    /// continue from `from` and may repeat earlier output with the same offsets. Any output between the last
    /// event and `from` is in the log.
    Kept {
        /// The process ID of the process group leader, or `None` if the program exited in the meantime.
        pid: Option<u32>,
        /// The offset at which output events resume.
        from: u64,
    },
}

/// A command for a running program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tell {
    /// Write up to [`WRITE_BYTES_MAX`] bytes to standard input. A successful reply means that the bytes are
    /// queued.
    Write(Bytes),
    /// Close standard input after the queued writes. A terminal cannot be closed, so it gets Ctrl-D instead,
    /// which line-oriented programs treat as end of file.
    CloseStdin,
    /// Send this signal to the program's process group.
    Signal(i32),
    /// Send SIGTERM to the process group, preceded by SIGHUP if the program has a terminal. After the grace
    /// period, kill the program and its descendants.
    Stop {
        /// The grace period in milliseconds.
        grace_ms: u64,
    },
    /// Resize the program's terminal, which sends it SIGWINCH.
    Resize(TerminalSize),
}

/// The exit status of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exit {
    /// The program exited with this code.
    Code(i32),
    /// The program was killed by this signal.
    Signal(i32),
}

impl Exit {
    /// Returns whether the program exited with code 0.
    #[must_use]
    pub fn is_success(&self) -> bool {
        *self == Self::Code(0)
    }
}

impl From<Exit> for ProgramExit {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Code(code) => Self::Code(code.into()),
            Exit::Signal(signal) => Self::Signal(signal),
        }
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(_) => ProgramExit::from(*self).fmt(f),
        }
    }
}

/// The result of a program's run. This is the task's output for any exit status, unless the program [must
/// succeed](Run::must_succeed).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    /// The program's exit status.
    pub exit: Exit,
    /// The last [`LAST_LINES`] lines of stdout and stderr in the order in which they were read, with invalid
    /// UTF-8 replaced.
    pub last_lines: Vec<String>,
    /// The number of bytes that the program wrote to standard output.
    pub stdout_bytes: u64,
    /// The number of bytes that the program wrote to standard error.
    pub stderr_bytes: u64,
    /// Whether the kernel killed one of the program's processes for lack of memory. Detected only if a cgroup
    /// enforces the memory limit.
    pub out_of_memory: bool,
}

/// A request for a page of a task's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follow {
    /// The task whose log is read.
    pub task: TaskId,
    /// The offset of the first byte to read.
    pub from: u64,
    /// The maximum number of bytes to return, capped at [`PAGE_BYTES_MAX`]. The value 0 asks why output is
    /// missing: the request fails with [`ProcessError::Disk`] if the worker could not write the output at
    /// `from` to disk. Such a request also waits up to 20 seconds for a program that is still starting, and
    /// fails with [`ProcessError::NoSuchLog`] if it does not start.
    pub bytes_max: u32,
    /// How long to wait, in milliseconds, if there is no output yet and the program is running. Capped at 20
    /// seconds.
    pub wait_ms: u32,
}

/// A page of a program's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The range of output just before this page's first chunk that the log no longer holds, if any.
    pub gap: Option<Gap>,
    /// The output in this page, as contiguous chunks.
    pub chunks: Vec<Chunk>,
    /// The offset at which the next page starts.
    pub next: u64,
    /// Whether more output will follow.
    pub state: LogState,
}

/// Whether a program's log continues after a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogState {
    /// More output is available or may follow.
    GoesOn,
    /// This is the last page of output. The program exited with this status.
    Ended(Exit),
    /// This is the last page of the log. No exit status was recorded, because the machine failed or a signal
    /// killed the program's supervisor.
    Lost,
}

/// An error from running a program or reading its log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProcessError {
    /// The policy does not allow this program. Nothing was started.
    #[error(
        "the worker's policy does not allow the program {0:?}: write it exactly as in the policy, or \
         add it to `programs` in the worker's configuration file and restart the worker"
    )]
    ProgramNotAllowed(String),
    /// The working directory does not exist or is not under a root that the policy allows. Nothing was
    /// started.
    #[error(
        "the directory {0:?} does not exist under a root that the worker's policy allows: choose \
         another one, or add its root (`roots` in the agent's configuration)"
    )]
    FolderNotAllowed(String),
    /// A field of the request is malformed or exceeds its size limit. Nothing was started.
    #[error("invalid program request: {0}")]
    Invalid(String),
    /// The worker already runs the maximum number of programs. Nothing was started.
    #[error("the worker has reached its limit of running programs ({0}): try again when one has exited")]
    TooMany(u32),
    /// The space for logs is reserved by the programs that are already running. Nothing was started.
    #[error(
        "the logs of running programs use all {0} bytes that the worker's policy allows for logs: try \
         again later"
    )]
    LogsFull(u64),
    /// The program could not be started.
    #[error("cannot start the program: {0}")]
    CannotStart(String),
    /// The stdin queue is full because the program is not reading. Nothing was queued.
    #[error(
        "the program is not reading its standard input ({STDIN_WRITES_MAX} writes are queued): try \
         again later"
    )]
    StdinFull,
    /// The program's standard input is closed or was never open. Nothing was queued.
    #[error("the standard input of the program is closed: start it with `--stdin` or `open_stdin`")]
    StdinClosed,
    /// The signal number is invalid.
    #[error("unknown signal {0}: use a number from 1 to 64")]
    NoSuchSignal(i32),
    /// The program's supervisor died, and the program was killed with it.
    #[error("lost the program's supervisor ({0}): check the worker's machine, then start the program again")]
    SupervisorLost(String),
    /// The worker has no log for this task, or has deleted it.
    #[error("the worker has no log for this task, or has deleted it")]
    NoSuchLog,
    /// A disk operation on the worker failed.
    #[error("disk error on the worker: {0}")]
    Disk(String),
    /// The worker is shutting down.
    #[error("the worker is shutting down")]
    ShuttingDown,
    /// The policy does not allow programs to outlive the worker's process. Nothing was started.
    #[error(
        "the worker's policy does not allow programs to outlive the worker's process: run the program \
         without `keep`, or allow it in the policy"
    )]
    KeepNotAllowed,
    /// The program has no terminal to resize.
    #[error("the program has no terminal: start it with one")]
    NoTerminal,
    /// The program failed its health check, timed out, or exited unsuccessfully although
    /// [`Run::must_succeed`] was set.
    #[error("the program ended: {}", .0.exit)]
    ExitedBadly(Box<Finished>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("process": Follow, Page, Run, Finished, Tell, Said, ProcessError);
    }
}
