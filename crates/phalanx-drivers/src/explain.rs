//! Gives operators a readable reason for task failures, since only callers can decode a task's typed error.

use phalanx_jobs::{JobClass, TaskContext};

/// Returns the task's result `ended` unchanged. If the result is an error and `reason` returns a text for it,
/// first records that text as the reason why the task ended.
pub(crate) async fn explained<C: JobClass, T, E>(
    cx: &TaskContext<C>,
    ended: Result<T, E>,
    reason: impl FnOnce(&E) -> Option<String>,
) -> Result<T, E> {
    if let Err(error) = &ended
        && let Some(reason) = reason(error)
    {
        cx.explain_end(reason).await;
    }
    ended
}

/// Records the first line of `why` as the reason why a task has failed. The rest goes only to the task's log,
/// because reading task output needs a separate permission.
#[cfg(any(feature = "process", feature = "docker"))]
pub(crate) async fn explain_failure<C: JobClass>(cx: &TaskContext<C>, why: &str) {
    let (reason, details) = why.split_once('\n').unwrap_or((why, ""));
    if !details.is_empty() {
        cx.log(details).await;
    }
    cx.log(reason).await;
    cx.explain_end(reason).await;
}
