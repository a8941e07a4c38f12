//! The Docker job class and the messages exchanged between callers and workers.

use std::collections::BTreeMap;

use bytes::Bytes;
use phalanx_jobs::JobClass;
use phalanx_jobs::internal::Extensions;
use phalanx_jobs::wire::TaskId;
use serde::{Deserialize, Serialize};

pub use crate::output::{Chunk, Gap, LAST_LINE_BYTES_MAX, LAST_LINES, Stream};

use super::error::DockerError;
use super::run::Run;
use crate::options::RunOptions;

/// The job class for containers. A task runs one container, or pulls or loads an image.
#[derive(Debug)]
pub struct Docker;

impl JobClass for Docker {
    const NAME: &'static str = "docker";
    const VERSION: u32 = 1;
    type Request = Ask;
    type Reply = Answer;
    type Task = Work;
    type Output = Done;
    type Command = Tell;
    type CommandReply = ();
    type Event = Said;
    type Error = DockerError;

    fn split_extensions(work: &Work) -> Option<(Work, Extensions)> {
        let Work::Run(run) = work else { return None };
        let (environment, extensions) = RunOptions::split(&run.environment)?;
        Some((Work::Run(Box::new(Run { environment, ..Run::clone(run) })), extensions))
    }
}

/// The maximum size of an output chunk in bytes. Matches what the daemon sends at a time.
pub const CHUNK_BYTES_MAX: usize = 32 << 10;

/// The maximum number of orphans, containers or images in one response. Each entry takes a few hundred bytes.
pub const ORPHANS_MAX: usize = 1_000;

/// The maximum size of an output page in bytes: half the size limit of a response. Each chunk also counts a
/// small overhead.
pub const PAGE_BYTES_MAX: usize = 512 << 10;

/// The input of a Docker task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Run a container.
    Run(Box<Run>),
    /// Pull the image with this reference.
    Pull(String),
    /// Load the image archive sent as the task's first transfer.
    Load,
}

impl Work {
    /// Returns the command line shown to operators: the image and, if the task specifies one, the command.
    pub(super) fn command_line(&self) -> Vec<String> {
        match self {
            Self::Run(run) => run.words(),
            Self::Pull(image) => vec!["pull".to_owned(), image.clone()],
            Self::Load => vec!["load".to_owned()],
        }
    }
}

/// The output of a Docker task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// The container has exited.
    Ended(Finished),
    /// The image was pulled. Holds its ID.
    Pulled(String),
    /// The archive was loaded. Holds the full references of its images.
    Loaded(Vec<String>),
}

/// The result of a container that has exited, with any exit code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    /// The container's exit code, or 128 plus the signal number if a signal killed it.
    pub exit_code: i64,
    /// Whether the kernel killed a process in the container for lack of memory. The daemon learns this
    /// separately from the exit and sometimes too late, so a kill may be missed.
    pub oom_killed: bool,
    /// The last [`LAST_LINES`] lines of stdout and stderr in arrival order, with invalid UTF-8 replaced.
    pub last_lines: Vec<String>,
    /// The number of bytes that the container wrote to standard output.
    pub stdout_bytes: u64,
    /// The number of bytes that the container wrote to standard error.
    pub stderr_bytes: u64,
    /// The container's ID if it was kept after exiting, or `None` if it was removed.
    pub kept: Option<String>,
}

/// The progress of an image pull: the daemon's latest report, emitted a few times per second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The layer that the report is about, or empty for the image as a whole.
    pub layer: String,
    /// The daemon's status text for the layer or image.
    pub status: String,
    /// The number of bytes of the layer processed so far.
    pub bytes: u64,
    /// The size of the layer in bytes, or 0 if it is not known yet.
    pub bytes_total: u64,
}

/// An event emitted by a Docker task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Said {
    /// The image is being pulled.
    Pulling(Progress),
    /// The container has started.
    Started {
        /// The container's ID.
        container: String,
        /// The ID of the container's image.
        image: String,
    },
    /// The container wrote output.
    Output(Chunk),
    /// This range of the container's output was not emitted, because it exceeded the rate limit for events.
    /// The range cannot be read later. The task's result still has the last lines of the whole output.
    Skipped {
        /// The offset of the first skipped byte.
        from: u64,
        /// The offset just past the last skipped byte.
        to: u64,
    },
    /// The daemon is unreachable and the worker is retrying. Output written in the meantime is delivered once
    /// the daemon is back. Any of it that the daemon's log no longer holds is reported as skipped, with an
    /// estimated size.
    DaemonLost(String),
    /// The daemon is reachable again and the container is still running.
    DaemonBack,
}

/// A command for a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tell {
    /// Send this signal to the container's main process.
    Signal(i32),
    /// Send the image's stop signal (usually SIGTERM), then kill the container after a grace period.
    Stop {
        /// The grace period in milliseconds.
        grace_ms: u64,
    },
}

/// A request to a worker's Docker driver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Run a command in the container of a running task.
    Exec {
        /// The task whose container runs the command.
        task: TaskId,
        /// The command to run.
        exec: Exec,
    },
    /// Get the current resource usage of a task's container.
    Stats(TaskId),
    /// List the worker's containers that belong to no running task.
    Orphans,
    /// Remove the orphan container with this ID.
    Remove(String),
    /// Read a container's output from an offset. Available while the container runs and for a while after.
    Output {
        /// The task whose output is read.
        task: TaskId,
        /// The offset of the first byte to read.
        from: u64,
        /// How long to wait, in milliseconds, if there is no output yet and more may come. Capped at 20
        /// seconds.
        wait_ms: u32,
    },
    /// List all of the worker's containers.
    Containers,
    /// List the local images that the policy allows.
    Images,
}

/// The response to an [`Ask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The exit code and output of the command.
    Exec(ExecOutput),
    /// The container's resource usage.
    Stats(Stats),
    /// The worker's containers that belong to no running task, limited to the oldest [`ORPHANS_MAX`].
    Orphans(Vec<Orphan>),
    /// The container was removed.
    Removed,
    /// A page of the container's output.
    Output(Page),
    /// The worker's containers, limited to the oldest [`ORPHANS_MAX`].
    Containers(Vec<Listed>),
    /// The allowed images sorted by reference, limited to the first [`ORPHANS_MAX`].
    Images(Vec<ImageInfo>),
}

/// A page of a container's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The range of output before the first chunk that is missing because the worker no longer has it.
    pub gap: Option<Gap>,
    /// The output in this page, as contiguous chunks.
    pub chunks: Vec<Chunk>,
    /// The offset at which the next page starts.
    pub next: u64,
    /// Whether more output will follow.
    pub state: OutputState,
}

/// Whether a container's output continues after a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputState {
    /// More output is available or may follow.
    GoesOn,
    /// This is the last page of output. The container exited with this code.
    Ended(i64),
    /// This is the last page of the output, and the task ended without an exit code. The task's result gives
    /// the reason.
    Over,
    /// The container has not started yet, for example because its image is being pulled.
    Begins,
}

/// An entry in the list of a worker's containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// The container and the task that it was created for.
    pub container: Orphan,
    /// Whether the container's task is running. If not, the container is an orphan.
    pub has_task: bool,
}

/// An image stored by the Docker daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageInfo {
    /// The image's full reference.
    pub reference: String,
    /// The image's ID.
    pub id: String,
    /// The image's size on disk in bytes, including layers shared with other images.
    pub bytes: u64,
    /// The image's creation time in seconds since the Unix epoch.
    pub created_s: u64,
}

/// A command to execute in a running container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    /// The program and its arguments. No shell is involved.
    pub command: Vec<String>,
    /// Environment variables to set in addition to the container's.
    pub environment: BTreeMap<String, String>,
    /// The working directory, or `None` for the container's.
    pub folder: Option<String>,
    /// The user to run as, or `None` for the container's user.
    pub user: Option<String>,
}

/// The result of a command executed in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOutput {
    /// The command's exit code.
    pub exit_code: i64,
    /// The command's standard output.
    pub stdout: Bytes,
    /// The command's standard error.
    pub stderr: Bytes,
    /// Whether the output was truncated to [`EXEC_OUTPUT_BYTES_MAX`](super::EXEC_OUTPUT_BYTES_MAX).
    pub is_cut: bool,
}

/// A container's resource usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// CPU time used since the container started, in nanoseconds.
    pub cpu_ns: u64,
    /// Memory in use, in bytes.
    pub memory_bytes: u64,
    /// The memory limit in bytes, or the host's total memory if there is no limit.
    pub memory_bytes_max: u64,
    /// The number of processes and threads.
    pub processes: u64,
    /// Bytes received over the network.
    pub received_bytes: u64,
    /// Bytes sent over the network.
    pub sent_bytes: u64,
}

/// A container of this worker that belongs to no running task, because it predates a restart of the worker or
/// was kept after exiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphan {
    /// The container's ID.
    pub container: String,
    /// The container's image.
    pub image: String,
    /// The task that the container was created for.
    pub task: String,
    /// Whether the container is running.
    pub is_running: bool,
    /// Whether the caller asked to keep the container after it exits.
    pub is_kept: bool,
    /// The container's creation time in seconds since the Unix epoch, by the daemon's clock.
    pub created_s: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("docker": Ask, Answer, Work, Done, Tell, Said, DockerError);
    }
}
