//! Gives operators a readable reason for task failures, since only callers can decode a task's typed error.

use phalanx_jobs::{JobClass, TaskContext};

/// Returns `ended` unchanged. If it is an error for which `reason` returns a text, records that text as the
/// reason the task ended.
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
