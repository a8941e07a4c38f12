//! Starting and awaiting tasks in encoded form, for supervisors that keep tasks running without knowing their
//! classes.

use bytes::Bytes;
use phalanx_base::Generation;

use super::operation_error::OperationError;
use super::worker_handle::WorkerHandle;
use crate::class::{JobClass, Nothing};
use crate::lifecycle::EndSummary;
use crate::outcome::{CallError, Outcome, Reason, TaskError};
use crate::wire::{ClassId, TaskId};

/// A placeholder for any job class. The output and the error both decode as `()`, which consumes no bytes, so
/// their contents are ignored.
enum Any {}

impl JobClass for Any {
    const NAME: &'static str = "phalanx.any";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = Nothing;
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = ();
}

impl WorkerHandle {
    /// Starts a task of any class, only if the worker's current process has the given `generation`. The task
    /// starts at most once. Dropping the future does not stop a task that has started.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the task may have started.
    pub async fn start_encoded(
        &self,
        class: ClassId,
        body: Bytes,
        generation: Generation,
    ) -> Result<TaskId, OperationError> {
        let called = self.start_body(class, body, None, Some(generation)).await;
        match called.outcome {
            Outcome::Done(_) => Ok(TaskId(called.id)),
            outcome => match outcome.typed() {
                Err(error) => Err(error),
                Ok(()) => Err(CallError::Unknown(Reason::Malformed)),
            },
        }
    }

    /// Waits until a task has ended, like [`task_outcome`](Self::task_outcome), and discards the outcome.
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Lost`] if the task was lost with the worker process that ran it, and
    /// [`TaskError::Unknown`] if the worker cannot be reached.
    pub async fn task_ended(&self, task: &TaskId, generation: Generation) -> Result<(), TaskError<Nothing>> {
        self.task_outcome(task, generation).await.map(drop)
    }

    /// Waits until a task has ended and returns a summary of its outcome. The wait has no timeout, and
    /// survives lost links and moves of the worker's proxy.
    ///
    /// A stopped task may still have an output, which [`task_details`](Self::task_details) returns for as
    /// long as the worker retains it. Cancellation safe.
    ///
    /// # Errors
    ///
    /// Same as [`task_ended`](Self::task_ended).
    pub async fn task_outcome(
        &self,
        task: &TaskId,
        generation: Generation,
    ) -> Result<EndSummary, TaskError<Nothing>> {
        match self.task_handle::<Any>(generation, task.clone()).output().await {
            Ok(()) => Ok(EndSummary::Done),
            Err(TaskError::Failed(())) => Ok(EndSummary::Failed),
            Err(TaskError::Stopped) => Ok(EndSummary::Stopped),
            Err(TaskError::Killed) => Ok(EndSummary::Killed),
            Err(TaskError::Aborted(reason)) => Ok(EndSummary::Aborted(reason)),
            Err(TaskError::Lost) => Err(TaskError::Lost),
            Err(TaskError::Unknown(reason)) => Err(TaskError::Unknown(reason)),
        }
    }
}
