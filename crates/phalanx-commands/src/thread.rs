//! Keeps the blocking file operations of [`staging`](crate::staging) off the application's executor.

use phalanx_batch::{BatchError, BatchErrorKind};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Runs `work` on a thread that may block. Dropping the future stops the work at its next wait.
pub(crate) async fn on_thread<T: Send + 'static, F: Future<Output = Result<T, BatchError>>>(
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<T, BatchError> {
    let stopped = || BatchError::new(BatchErrorKind::Unavailable, "the Tokio runtime is shutting down");
    let (_guard, dropped) = oneshot::channel::<()>();
    let thread = tokio::task::spawn_blocking(move || {
        Handle::current().block_on(async {
            tokio::select! {
                biased;
                _ = dropped => Err(stopped()),
                result = Box::pin(work()) => result,
            }
        })
    });
    match thread.await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(stopped()),
    }
}
