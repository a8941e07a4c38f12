//! Drives one task from the choice of its worker to its output.

use std::sync::Arc;

use phalanx_base::{NodeId, NodeStatus};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, EncodedTask, EndSummary, JobClass, Reason, TaskError};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::crew::{Crew, Place};
use super::error::RunError;
use super::progress::Tally;

type Outcome<C> = Result<<C as JobClass>::Output, RunError<<C as JobClass>::Error>>;

/// The moment from which a task's deadline is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timed {
    /// When the task is submitted.
    FromHere,
    /// When the task first gets a worker.
    FromStart,
}

/// Runs a task in the background and returns a future for its output. Dropping the future stops the task,
/// wherever it is running.
pub(super) fn send_out<C: JobClass>(
    crew: &Arc<Crew>,
    task: EncodedTask<C>,
    timed: Timed,
    tally: Option<Tally>,
) -> impl Future<Output = Outcome<C>> + Send + use<C> {
    let left = CancellationToken::new();
    let guard: DropGuard = left.clone().drop_guard();
    let due = match timed {
        Timed::FromHere => crew.options.deadline.and_then(|time| Instant::now().checked_add(time)),
        Timed::FromStart => None,
    };
    let errand = Errand { crew: crew.clone(), task, left, due, tally };
    let outcome = crew.hands.spawn.spawn_for(errand.run());
    async move {
        let outcome = outcome.await;
        drop(guard);
        outcome.unwrap_or(Err(RunError::NodeStopped))
    }
}

struct Errand<C> {
    crew: Arc<Crew>,
    task: EncodedTask<C>,
    /// Cancelled when the caller drops the future.
    left: CancellationToken,
    due: Option<Instant>,
    tally: Option<Tally>,
}

/// The outcome of one attempt to run the task.
enum Attempt<C: JobClass> {
    Ended(Outcome<C>),
    /// The worker refused the task.
    Refused(Place),
    /// The worker was lost with the task.
    Lost(Place, TaskId),
}

impl<C: JobClass> Errand<C> {
    async fn run(mut self) -> Outcome<C> {
        let mut restarts = 0;
        loop {
            let place = tokio::select! {
                biased;
                () = self.is_over() => return Err(RunError::TooLate),
                place = self.crew.place() => place.map_err(RunError::NoWorker)?,
            };
            if self.due.is_none() {
                self.due = self.crew.options.deadline.and_then(|time| Instant::now().checked_add(time));
            }
            let (place, task) = match self.attempt(place).await {
                Attempt::Ended(outcome) => return outcome,
                Attempt::Refused(place) => {
                    place.refused();
                    continue;
                }
                Attempt::Lost(place, task) => (place, task),
            };
            let worker = place.worker().clone();
            place.lost();
            if restarts == self.crew.options.restarts {
                return Err(RunError::Lost { worker, task, restarts });
            }
            restarts += 1;
            tracing::info!(class = C::NAME, %worker, %task, restarts, "restarting a task whose worker was lost");
            self.crew.strays.stop(&self.crew.hands, worker, task);
            if let Some(tally) = &self.tally {
                tally.note(|progress| progress.restarts += 1);
            }
        }
    }

    /// Resolves when the caller cancels or the deadline passes.
    async fn is_over(&self) {
        tokio::select! {
            biased;
            () = self.left.cancelled() => {}
            () = sleep_until(self.due.unwrap_or_else(Instant::now)), if self.due.is_some() => {}
        }
    }

    async fn attempt(&self, place: Place) -> Attempt<C> {
        let worker = place.worker().clone();
        // Only the deadline may interrupt the start. Otherwise a task could start without its ID being known,
        // and could not be stopped.
        let handle = match place.handle_near(self.due).await {
            Ok(handle) => handle,
            Err(reason) => {
                tracing::debug!(%worker, %reason, "the worker refused the task");
                return Attempt::Refused(place);
            }
        };
        let (task, started) = handle.start_in::<C>(place.generation(), &self.task).await;
        match started {
            // If the outcome of the start is unknown, the request for the output resolves it.
            Ok(()) | Err(CallError::Unknown(_)) => {}
            Err(CallError::NotExecuted(reason)) if !is_lasting(&reason) => return Attempt::Refused(place),
            Err(CallError::NotExecuted(reason) | CallError::Aborted(reason)) => {
                return Attempt::Ended(Err(RunError::Refused { worker, reason }));
            }
            Err(CallError::Failed(error)) => return Attempt::Ended(Err(RunError::Failed { worker, error })),
        }
        let ended = tokio::select! {
            biased;
            ended = task.output() => ended,
            () = self.is_over() => {
                self.crew.strays.stop(&self.crew.hands, worker, task.id().clone());
                return Attempt::Ended(Err(RunError::TooLate));
            }
        };
        let error = match ended {
            Ok(output) => return Attempt::Ended(Ok(output)),
            Err(TaskError::Lost) => return Attempt::Lost(place, task.id().clone()),
            Err(TaskError::Unknown(reason)) if !is_lasting(&reason) => {
                return Attempt::Lost(place, task.id().clone());
            }
            Err(error) => error,
        };
        if self.crew.options.restarts > 0 && went_with_its_worker(&place, self.due).await {
            return Attempt::Lost(place, task.id().clone());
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

/// Returns whether other workers would refuse the task for the same reason. A missing class does not count,
/// because the worker was chosen from a stale list.
fn is_lasting(reason: &Reason) -> bool {
    matches!(reason, Reason::NotSupported | Reason::TooLarge { .. } | Reason::Malformed | Reason::Panicked(_))
}

/// Returns whether a task ended without an output because its worker is shutting down, which stops its tasks
/// first.
async fn went_with_its_worker(place: &Place, due: Option<Instant>) -> bool {
    match place.handle(due).info().await {
        Ok(info) => {
            info.boot.generation != place.generation()
                || matches!(info.status, NodeStatus::Stopping | NodeStatus::Stopped)
        }
        Err(_) => true,
    }
}
