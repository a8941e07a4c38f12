//! The initial state from which a task monitors its program.

use std::path::PathBuf;

use super::class::InForce;
use super::protocol::SupervisorStatus;

/// The settings with which a task monitors its program.
pub(super) struct TaskSettings {
    /// The number of queued stdin writes, or `None` if stdin is closed.
    pub(super) stdin_waiting: Option<usize>,
    pub(super) has_terminal: bool,
    pub(super) must_succeed: bool,
}

/// Whether a task starts a new program or resumes a kept one.
pub(super) enum TaskStart {
    /// The task is starting a new program.
    Started(NewProgram),
    /// The task resumes a program that survived a worker restart.
    Kept(KeptProgram),
}

/// A running program that survived a worker restart.
pub(super) struct KeptProgram {
    pub(super) status: SupervisorStatus,
    /// The offset from which to emit its output.
    pub(super) from: u64,
    pub(super) directory: PathBuf,
    /// Whether the program must be killed because the policy no longer allows keeping it.
    pub(super) must_kill: bool,
}

/// The details needed to report a new program once it has started.
pub(super) struct NewProgram {
    pub(super) in_force: InForce,
    pub(super) working_directory: String,
    pub(super) has_timeout: bool,
}
