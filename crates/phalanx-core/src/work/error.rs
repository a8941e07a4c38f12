//! Errors from `run` and `map`.

use std::fmt::Debug;

use phalanx_base::NodeId;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{EndSummary, PayloadError, Reason};
use phalanx_placement::NeverPlaceable;

/// The reason why [`Control::run`](crate::Control::run) produced no output.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError<E> {
    /// The task cannot be serialized. It was not started.
    #[error(transparent)]
    Payload(PayloadError),
    /// No worker meets the requirements. The task is not running.
    #[error("no worker can take the task: {0}")]
    NoWorker(#[source] NeverPlaceable),
    /// The chosen worker refused the task for a reason that applies to all workers. The task is not running.
    #[error("{worker} refused the task: {reason}")]
    Refused {
        /// The worker that refused the task.
        worker: NodeId,
        /// The reason for the refusal.
        reason: Reason,
    },
    /// The task failed with its job class's error.
    #[error("the task failed on {worker}: {error:?}")]
    Failed {
        /// The worker that ran the task.
        worker: NodeId,
        /// The error that the task returned.
        error: E,
    },
    /// The task ended without a result: it panicked, or an operator stopped or killed it.
    #[error("the task ended on {worker} without an output: {end}")]
    Ended {
        /// The worker that ran the task.
        worker: NodeId,
        /// How the task ended.
        end: EndSummary,
    },
    /// The task's worker was lost, and no restarts remain. The task may have done its work, and may still be
    /// running: [`Control::task`](crate::Control::task) finds it once the worker is back.
    #[error("the task was lost with worker {worker}{}", advice(*.restarts))]
    Lost {
        /// The most recently lost worker.
        worker: NodeId,
        /// The task's ID on that worker.
        task: TaskId,
        /// The number of times that the task had already been restarted.
        restarts: u32,
    },
    /// The deadline passed. If the task was running, it was asked to stop.
    #[error("the task did not finish by its deadline, and was asked to stop")]
    TooLate,
    /// This control node has stopped. The task may still be running.
    #[error("this control node stopped while waiting for the task")]
    NodeStopped,
}

fn advice(restarts: u32) -> String {
    match restarts {
        0 => "; set `restarts` if the task can safely run twice".to_owned(),
        1 => " after one restart; raise `restarts` if the task can safely run again".to_owned(),
        restarts => format!(" after {restarts} restarts; raise `restarts` if the task can safely run again"),
    }
}

/// The error of a failed task in [`Control::map`](crate::Control::map), with the task's index.
#[derive(Debug, thiserror::Error)]
#[error("task {number}: {error}")]
#[non_exhaustive]
pub struct MapError<E: Debug + 'static> {
    /// The task's zero-based index in the iterator.
    pub number: u64,
    /// The reason why the task produced no output.
    #[source]
    pub error: RunError<E>,
}
