//! The control nodes' reports on the demo's job.

use serde::{Deserialize, Serialize};

/// An attempt of a job instance that a worker reports as running.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RunningAttempt {
    pub(crate) instance: String,
    pub(crate) attempt: u64,
    pub(crate) worker: String,
}

/// A control node's view of the demo's job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobSnapshot {
    /// The number of running instances according to the job's stored state.
    pub(crate) running: usize,
    /// The running attempts according to the workers.
    pub(crate) held: Vec<RunningAttempt>,
}
