//! Starts file tasks, sends commands to them, and classifies their errors for retrying.

use std::time::Duration;

use phalanx_jobs::{CallError, Reason, TaskError, TaskHandle};
use tokio::time::{sleep, timeout};

use super::class::{Files, FilesCommand, FilesReply, FilesTask, Receipt};
use super::client::{Call, Ended, FilesClientError};
use super::error::FilesError;

/// How long to wait for an interrupted task's own result. A reachable worker reports it immediately.
pub(super) const LAST_WORD_MAX: Duration = Duration::from_secs(3);

/// The interval between keepalive commands while the caller is busy with local work.
const SIGN_OF_LIFE_INTERVAL: Duration = Duration::from_secs(15);

/// Starts a file task on the worker. On the first attempt, an unreachable worker is a fatal error.
pub(super) async fn start(call: &Call, task: FilesTask, is_first: bool) -> Result<TaskHandle<Files>, Ended> {
    call.worker.start::<Files>(task).await.map_err(|error| match error.reason() {
        Some(reason) if is_first => Ended::Finally(FilesClientError::Call(reason.clone())),
        _ => {
            let was_refused = matches!(error, CallError::NotExecuted(_));
            match of_call(error) {
                Ended::Again(why) if was_refused => Ended::Absent(why),
                Ended::Again(why) => Ended::Away(why),
                ended => ended,
            }
        }
    })
}

/// Sends a command to the task. If the command gets no reply, fetches the task's result to find out why.
pub(super) async fn ask(task: &TaskHandle<Files>, command: FilesCommand) -> Result<FilesReply, Ended> {
    match task.command(command).await {
        Ok(reply) => Ok(reply),
        Err(CallError::Failed(error)) => Err(of_worker(error)),
        Err(error) => Err(last_word(task, of_call(error)).await),
    }
}

/// Runs slow local work while sending keepalives, because the worker ends a task after a minute of silence.
/// `keepalive` must be a command that the worker accepts at this stage.
pub(super) async fn meanwhile<T>(
    task: &TaskHandle<Files>,
    sign: FilesCommand,
    work: impl Future<Output = T>,
) -> Result<T, Ended> {
    let signs = async {
        loop {
            sleep(SIGN_OF_LIFE_INTERVAL).await;
            if let Err(ended) = ask(task, sign).await {
                return ended;
            }
        }
    };
    tokio::select! {
        biased;
        done = work => Ok(done),
        ended = signs => Err(ended),
    }
}

/// Returns the task's own error if it reports one promptly, and `fallback` otherwise.
pub(super) async fn last_word(task: &TaskHandle<Files>, known: Ended) -> Ended {
    match timeout(LAST_WORD_MAX, task.output()).await {
        Ok(Err(error)) => of_task(error),
        Ok(Ok(_)) | Err(_) => known,
    }
}

/// Waits up to `limit` for the result of a task that may have succeeded. Returns `fallback` on timeout.
pub(super) async fn end_of(
    task: &TaskHandle<Files>,
    known: Ended,
    limit: Duration,
) -> Result<Receipt, Ended> {
    match timeout(limit, task.output()).await {
        Ok(ended) => ended.map_err(of_task),
        Err(_elapsed) => Err(known),
    }
}

pub(super) fn of_task(error: TaskError<FilesError>) -> Ended {
    match error {
        TaskError::Failed(error) => of_worker(error),
        TaskError::Aborted(reason) => of_reason(reason),
        TaskError::Unknown(reason) => Ended::Again(reason.to_string()),
        TaskError::Stopped | TaskError::Killed | TaskError::Lost => Ended::Again(error.to_string()),
    }
}

fn of_call(error: CallError<FilesError>) -> Ended {
    match error {
        CallError::Failed(error) => of_worker(error),
        CallError::Aborted(reason) | CallError::NotExecuted(reason) | CallError::Unknown(reason) => {
            of_reason(reason)
        }
    }
}

fn of_worker(error: FilesError) -> Ended {
    if error.may_pass() {
        Ended::Again(error.to_string())
    } else {
        Ended::Finally(FilesClientError::Worker(error))
    }
}

/// Classifies a call failure as fatal or worth retrying.
fn of_reason(reason: Reason) -> Ended {
    match reason {
        Reason::NoSuchClass
        | Reason::OtherVersion { .. }
        | Reason::NotSupported
        | Reason::Malformed
        | Reason::TooLarge { .. }
        | Reason::Panicked(_) => Ended::Finally(FilesClientError::Call(reason)),
        reason => Ended::Again(reason.to_string()),
    }
}

/// Returns the error for a reply of the wrong kind.
pub(super) fn unexpected() -> Ended {
    Ended::Finally(FilesClientError::Worker(FilesError::OutOfTurn))
}
