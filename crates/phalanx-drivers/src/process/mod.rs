//! Runs programs on a worker's machine as tasks. Linux only.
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

mod cgroup;
mod child;
mod class;
mod client;
mod deadlines;
mod emitter;
mod entry;
mod environment;
mod exit;
mod flow;
mod handler;
mod health_check;
mod inheritance;
mod items;
mod launch;
mod limits;
mod live;
mod log;
mod monitor;
mod orphans;
mod parent;
mod policy;
mod ports;
mod protocol;
mod readopt;
mod record;
mod requests;
mod retention;
mod run;
mod supervision;
mod supervisor;
mod task_dir;
mod terminal;
mod tree;
mod usage;

pub use class::{
    ARGUMENT_BYTES_MAX, ARGUMENTS_BYTES_MAX, ARGUMENTS_MAX, Chunk, Exit, Finished, Follow, Gap, InForce,
    LAST_LINE_BYTES_MAX, LAST_LINES, Limits, LogState, Means, PAGE_BYTES_MAX, PAGE_CHUNKS_MAX, Page, Process,
    ProcessError, Run, STDIN_WRITES_MAX, Said, Stream, Tell, TerminalSize, WRITE_BYTES_MAX, WhenAgentEnds,
};
pub use client::{Program, ProgramError, follow, run, why_missing};
pub use entry::supervise_if_asked;
pub use environment::CODE as CODE_VARIABLES;
pub use flow::{Output, OutputError};
pub use handler::Programs;
pub use items::{Interpreters, Python};
pub use policy::{Policy, PolicyError};
pub use supervisor::Supervisor;
