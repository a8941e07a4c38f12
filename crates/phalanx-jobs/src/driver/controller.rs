//! An event handler as the controller of its task: the handles through which it acts, and the reading of its state.

use std::any::TypeId;

use super::control::ControlService;
use super::event_dispatch::current_service;
use super::operation_error::{OperationError, UNEXPECTED};
use super::task_handle::TaskHandle;
use super::task_queries::is_unsupported;
use super::worker_handle::WorkerHandle;
use crate::class::JobClass;
use crate::codec;
use crate::handler::{EventContext, EventHandler};
use crate::outcome::CallError;
use crate::task_queries::{StoredState, TaskAnswer, TaskQuestion, TaskQuestions};

/// An error from [`TaskHandle::state`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadStateError {
    /// The task has ended, and its handler has had the end.
    #[error("the task has ended, so its event handler no longer has a state for it")]
    Ended,
    /// This control node has no such handler for the class, or the worker has no copy of the state.
    #[error(
        "the state of the event handler is not stored: register the handler on every control node, and keep \
         the state serializable and below 64 KiB"
    )]
    NotStored,
    /// The worker cannot answer the query.
    #[error("the task's worker is too old to return the state of its event handler: upgrade it to 0.1.16")]
    WorkerTooOld,
    /// The query failed, or the state cannot be decoded. A retry is safe.
    #[error("cannot read the state of the event handler: {0}")]
    Call(#[from] OperationError),
}

impl EventContext {
    /// Returns a handle to the task's worker. The handle can be kept, and does not keep the node alive.
    ///
    /// Call this directly in the handler. It returns `None` in async tasks and threads that the handler spawns, and once
    /// the node has stopped.
    #[must_use]
    pub fn worker(&self) -> Option<WorkerHandle> {
        let service = ControlService(current_service()?.downcast().ok()?);
        Some(service.worker(self.worker.clone()))
    }

    /// Returns a handle to the task, whose class is `C`. The rules of [`worker`](Self::worker()) apply.
    #[must_use]
    pub fn task<C: JobClass>(&self) -> Option<TaskHandle<C>> {
        Some(self.worker()?.task_handle(self.generation, self.task.clone()))
    }
}

impl<C: JobClass> TaskHandle<C> {
    /// Returns the state that the event handler `H` has for this task, from any control node. Cancellation safe.
    ///
    /// The state includes every event that the task had sent before this call, such as those that precede the reply to a
    /// command. So the call waits for a busy handler, and the task's own handler must not make it.
    ///
    /// # Errors
    /// Returns a [`ReadStateError`] if the task has ended, or its worker is unreachable or lacks the state.
    pub async fn state<H: EventHandler<C>>(&self) -> Result<H::State, ReadStateError> {
        // An owner without the handler would never store a state for the query to wait for.
        if let Some(service) = self.entry_point.local_service()
            && service.0.surroundings.state_types.get(&codec::class_id::<C>())
                != Some(&TypeId::of::<H::State>())
        {
            return Err(ReadStateError::NotStored);
        }

        let worker = WorkerHandle::new(self.entry_point.clone(), self.worker().clone());
        let query = TaskQuestion::State(self.id().clone());

        match worker.with(self.options.clone()).request::<TaskQuestions>(query).await {
            Ok(TaskAnswer::State(StoredState::Stored(state))) => {
                codec::decode(&state).map_err(|reason| CallError::Aborted(reason).into())
            }
            Ok(TaskAnswer::State(StoredState::Missing)) => Err(ReadStateError::NotStored),
            Ok(TaskAnswer::State(StoredState::Ended)) => Err(ReadStateError::Ended),
            Ok(_) => Err(UNEXPECTED.into()),
            Err(error) if is_unsupported(&error) => Err(ReadStateError::WorkerTooOld),
            Err(error) => Err(error.into()),
        }
    }
}
