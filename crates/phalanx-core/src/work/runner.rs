//! Drives one task from the choice of its worker to its output.

use std::sync::Arc;

use phalanx_base::{NodeId, NodeStatus};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, EncodedTask, EndSummary, JobClass, Reason, TaskError};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::error::RunError;
use super::pool::{Slot, WorkerPool};
use super::progress::ProgressTracker;
use crate::log;

type Outcome<C> = Result<<C as JobClass>::Output, RunError<<C as JobClass>::Error>>;

/// The moment from which a task's deadline is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeadlineStart {
    /// When the task is submitted.
    Submission,
    /// The deadline counts from when the task is first assigned a worker.
    FirstSlot,
}

/// Runs a task in the background and returns a future for its output. Dropping the future stops the task,
/// wherever it is running.
pub(super) fn spawn_task<C: JobClass>(
    pool: &Arc<WorkerPool>,
    task: EncodedTask<C>,
    deadline_start: DeadlineStart,
    tracker: Option<ProgressTracker>,
) -> impl Future<Output = Outcome<C>> + Send + use<C> {
    let cancelled = CancellationToken::new();
    let guard: DropGuard = cancelled.clone().drop_guard();
    let due = match deadline_start {
        DeadlineStart::Submission => pool.options.deadline.and_then(|time| Instant::now().checked_add(time)),
        DeadlineStart::FirstSlot => None,
    };
    let runner = TaskRunner { pool: pool.clone(), task, cancelled, due, tracker };
    let outcome = pool.handles.spawn.spawn_with_output(runner.run());
    async move {
        let outcome = outcome.await;
        drop(guard);
        outcome.unwrap_or(Err(RunError::NodeStopped))
    }
}

struct TaskRunner<C> {
    pool: Arc<WorkerPool>,
    task: EncodedTask<C>,
    /// A token that is cancelled when the caller drops the future that awaits the task.
    cancelled: CancellationToken,
    due: Option<Instant>,
    tracker: Option<ProgressTracker>,
}

/// The outcome of one attempt to run the task.
enum Attempt<C: JobClass> {
    Ended(Outcome<C>),
    /// The worker refused the task.
    Refused(Slot, Reason),
    /// The worker was lost while it had the task.
    Lost(Slot, TaskId),
}

impl<C: JobClass> TaskRunner<C> {
    async fn run(mut self) -> Outcome<C> {
        let mut restarts = 0;
        loop {
            let slot = tokio::select! {
                biased;
                () = self.cancelled_or_expired() => return Err(RunError::TooLate),
                slot = self.pool.acquire_slot() => slot.map_err(RunError::NoWorker)?,
            };
            if self.due.is_none() {
                self.due = self.pool.options.deadline.and_then(|time| Instant::now().checked_add(time));
            }

            let (slot, task) = match self.attempt(slot).await {
                Attempt::Ended(outcome) => return outcome,
                Attempt::Refused(slot, reason) => {
                    slot.refused(&reason);
                    continue;
                }
                Attempt::Lost(slot, task) => (slot, task),
            };

            let worker = slot.worker().clone();
            slot.lost();
            if restarts == self.pool.options.restarts {
                return Err(RunError::Lost { worker, task, restarts });
            }

            restarts += 1;
            log::info!(class = C::NAME, %worker, %task, restarts, "restarting a task whose worker was lost");
            self.pool.orphans.stop(&self.pool.handles, worker, task);
            if let Some(tracker) = &self.tracker {
                tracker.update(|progress| progress.restarts += 1);
            }
        }
    }

    /// Resolves when the caller cancels or the deadline passes.
    async fn cancelled_or_expired(&self) {
        tokio::select! {
            biased;
            () = self.cancelled.cancelled() => {}
            () = sleep_until(self.due.unwrap_or_else(Instant::now)), if self.due.is_some() => {}
        }
    }

    async fn attempt(&self, slot: Slot) -> Attempt<C> {
        let worker = slot.worker().clone();
        // Cancellation must not interrupt the start; only the deadline can. Otherwise a task could start
        // without this runner learning its ID, and could never be stopped.
        let handle = match slot.handle_near(self.due).await {
            Ok(handle) => handle,
            Err(reason) => {
                log::debug!(%worker, %reason, "the worker refused the task");
                return Attempt::Refused(slot, reason);
            }
        };

        let (task, started) = handle.start_in::<C>(slot.generation(), &self.task).await;
        match started {
            // If the outcome of the start is unknown, the request for the output resolves it.
            Ok(()) | Err(CallError::Unknown(_)) => {}
            Err(CallError::NotExecuted(reason)) if !is_permanent(&reason) => {
                return Attempt::Refused(slot, reason);
            }
            Err(CallError::NotExecuted(reason) | CallError::Aborted(reason)) => {
                return Attempt::Ended(Err(RunError::Refused { worker, reason }));
            }
            Err(CallError::Failed(error)) => return Attempt::Ended(Err(RunError::Failed { worker, error })),
        }

        let ended = tokio::select! {
            biased;
            ended = task.output() => ended,
            () = self.cancelled_or_expired() => {
                self.pool.orphans.stop(&self.pool.handles, worker, task.id().clone());
                return Attempt::Ended(Err(RunError::TooLate));
            }
        };

        let error = match ended {
            Ok(output) => return Attempt::Ended(Ok(output)),
            Err(TaskError::Lost) => return Attempt::Lost(slot, task.id().clone()),
            Err(TaskError::Unknown(reason)) if !is_permanent(&reason) => {
                return Attempt::Lost(slot, task.id().clone());
            }
            Err(error) => error,
        };
        if self.pool.options.restarts > 0 && ended_by_worker_shutdown(&slot, self.due).await {
            return Attempt::Lost(slot, task.id().clone());
        }
        Attempt::Ended(Err(failure(worker, error)))
    }
}

fn failure<E>(worker: NodeId, error: TaskError<E>) -> RunError<E> {
    let end = match error {
        TaskError::Failed(error) => return RunError::Failed { worker, error },
        TaskError::Stopped => EndSummary::Stopped,
        TaskError::Killed => EndSummary::Killed,
        TaskError::Lost => EndSummary::Lost,
        TaskError::Aborted(reason) | TaskError::Unknown(reason) => EndSummary::Aborted(reason),
    };
    RunError::Ended { worker, end }
}

/// Returns whether a worker's refusal of a task is permanent, meaning that other workers would refuse it for
/// the same reason. A missing job class is not permanent, because it only means that the worker was chosen
/// from a stale list.
fn is_permanent(reason: &Reason) -> bool {
    matches!(reason, Reason::NotSupported | Reason::TooLarge { .. } | Reason::Malformed | Reason::Panicked(_))
        && !reason.is_no_capacity()
}

/// Returns whether a worker shutdown is the reason why a task ended without an output. A worker that shuts
/// down stops its tasks first.
async fn ended_by_worker_shutdown(slot: &Slot, due: Option<Instant>) -> bool {
    match slot.handle(due).info().await {
        Ok(info) => {
            info.boot.generation != slot.generation()
                || matches!(info.status, NodeStatus::Stopping | NodeStatus::Stopped)
        }
        Err(_) => true,
    }
}
