//! Helpers that wait for a condition with a deadline, and panic with a description if it is not met.

use std::future::Future;
use std::time::Duration;

use phalanx::TaskError;
use test_kit::{Outcome, poll_async};
use tokio::time::timeout;

use crate::logs::logs;

/// The default timeout. It is far longer than a loaded machine needs, so it only catches hangs.
pub const DEADLINE: Duration = Duration::from_secs(40);

/// The number of recent log lines shown on a timeout.
const LINES_SHOWN: usize = 30;

/// Awaits `work` with the default timeout. `what` describes the wait in the panic message.
///
/// # Panics
/// Panics with the most recent log lines if `work` does not finish within [`DEADLINE`].
pub fn soon<T>(what: &str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    // Not an `async fn`, because each wrapping future would store another copy of `work`.
    within(DEADLINE, what, work)
}

/// Awaits `work` with a custom timeout, for work that takes long.
///
/// # Panics
/// Panics with the most recent log lines if `work` does not finish within `deadline`.
pub async fn within<T>(deadline: Duration, what: &str, work: impl Future<Output = T>) -> T {
    test_kit::start_watchdog();
    let outcome = timeout(deadline, work).await;
    outcome.unwrap_or_else(|_| fail(&format!("timed out after {deadline:?} waiting for: {what}")))
}

fn fail(error: &str) -> ! {
    let lines = logs().lines();
    panic!("{error}; recent warnings:\n{}", lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n"));
}

/// Polls `check` until it succeeds.
///
/// # Panics
/// Panics if the condition does not hold within [`DEADLINE`].
pub async fn until<O: Outcome>(what: &str, check: impl AsyncFnMut() -> O) -> O::Value {
    test_kit::start_watchdog();
    poll_async(DEADLINE, what, check).await.unwrap_or_else(|error| fail(&error))
}

/// Repeats `attempt` until it returns `Some`, and returns the value.
///
/// # Panics
/// Panics if no attempt succeeds within [`DEADLINE`].
pub async fn first<T>(what: &str, attempt: impl AsyncFnMut() -> Option<T>) -> T {
    until(what, attempt).await
}

/// Repeats `query` until a task's result is known. A single query returns [`TaskError::Unknown`] instead of
/// waiting for an unreachable worker.
///
/// # Panics
/// Panics if the result is still unknown after [`DEADLINE`].
pub async fn known_result<T, E>(
    what: &str,
    mut query: impl AsyncFnMut() -> Result<T, TaskError<E>>,
) -> Result<T, TaskError<E>> {
    first(what, async || Some(query().await).filter(|end| !matches!(end, Err(TaskError::Unknown(_))))).await
}
