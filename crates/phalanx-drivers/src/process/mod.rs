//! Runs programs on a worker's machine as tasks. The worker needs Linux, and a caller may use any Unix.
//!
//! A task runs one program with the given arguments, without a shell, in an environment that contains only
//! the given variables. Its output is emitted as events and stored in a size-limited log that outlives the
//! task. Input and signals are sent as commands, and the exit code or signal is the task's output. A worker
//! runs nothing unless its application's [`Policy`] allows it.
//!
//! No processes are left behind. The worker starts a small supervisor process for each program; see
//! [`supervise_if_asked`]. The supervisor kills the program and all its descendants when the task is dropped,
//! the node stops, or the worker's process dies for any reason. The exception is a program with
//! [`WhenAgentEnds::Keep`], whose supervisor waits for the worker's next process to resume the task.
//!
//! This driver is not a sandbox. An allowed program can do anything that its user can, restricted only by
//! [`Policy::run_as`] and the resource limits.
//!
//! # Example
//!
//! ```no_run
//! use std::time::Duration;
//! use phalanx_drivers::process::{
//!     Limits, Policy, PolicyError, ProcessError, Programs, Run, Supervisor, run, supervise_if_asked,
//! };
//! use phalanx_jobs::{CallError, WorkerHandle};
//!
//! /// Creates the handler for `.job::<Process>(…)`. Anything that the policy does not allow is denied.
//! fn main() -> Result<(), PolicyError> {
//!     supervise_if_asked(); // must be the first call in `main`
//!     let policy = Policy::new("/var/lib/app/programs", Supervisor::ThisProgram)
//!         .allow_program("gzip")
//!         .allow_root("/srv/data")
//!         .limits(Limits { memory_bytes: Some(1 << 30), ..Limits::default() });
//!     let _programs = Programs::new(policy)?;
//!     Ok(())
//! }
//!
//! async fn use_it(worker: WorkerHandle) -> Result<(), CallError<ProcessError>> {
//!     let program = run(&worker, Run::new("gzip").arguments(["--keep", "report.csv"])).await?;
//!     let page = program.follow(0, Duration::from_secs(10)).await?; // reads the log from offset 0
//!     println!("{} pieces of output, {:?}", page.chunks.len(), page.state);
//!     if let Ok(finished) = program.finished().await {
//!         println!("{}: {:?}", finished.exit, finished.last_lines);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Keep a program running across worker restarts
//!
//! A program that is started with `keep()` survives the exit or crash of its worker's process. The policy must
//! permit this with `allow_keeping`. The program's supervisor waits on a socket in the task's directory until
//! the worker restarts. The worker then resumes the task under the same id, with its input and output. The exit
//! status is reported even if the program exited while the worker was down. Disk space for the status is
//! reserved at the start, so a full disk loses it only if the disk was already full then, or if the file system
//! is copy-on-write.
//!
//! Even with `keep()`, a program does not survive a worker restart in these cases:
//!
//! - The worker is killed while the program is still starting, before the task has emitted its `Started` event.
//! - The task had been asked to stop before the worker exited.
//! - The helper process that watches the program (its supervisor) dies, or the machine reboots.
//!
//! After a restart, the worker resumes sending the program's output as task events. It resends the last part of
//! the earlier output, which may have been lost in transit, so some output may arrive twice. Each piece of
//! output carries its byte offset, which readers can use to discard duplicates. Output that exceeds the rate
//! limit for events is only in the task's log.
//!
//! Unlike output, the program's exit status is never sent twice. If the worker dies while sending it, the
//! status appears only in the log.

mod class;
mod client;
mod environment;
mod flow;
mod limits;
#[cfg(target_os = "linux")]
mod linux;
mod run;

pub use class::{
    ARGUMENT_BYTES_MAX, ARGUMENTS_BYTES_MAX, ARGUMENTS_MAX, Chunk, Exit, Finished, Follow, Gap, InForce,
    LAST_LINE_BYTES_MAX, LAST_LINES, Limits, LogState, Means, PAGE_BYTES_MAX, PAGE_CHUNKS_MAX, Page, Process,
    ProcessError, Run, STDIN_WRITES_MAX, Said, Stream, Tell, TerminalSize, WRITE_BYTES_MAX, WhenAgentEnds,
};
pub use client::{Program, ProgramError, follow, run, why_missing};
pub use environment::CODE as CODE_VARIABLES;
pub use flow::{Output, OutputError};
#[cfg(target_os = "linux")]
pub use linux::{Interpreters, Policy, PolicyError, Programs, Python, Supervisor, supervise_if_asked};
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub use linux::{Isolation, IsolationLevel};
