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
