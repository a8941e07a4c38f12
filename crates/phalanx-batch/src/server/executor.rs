//! Moves a caller's work to the node's executor.

use phalanx_base::Spawn;
use tokio::sync::oneshot;

use crate::model::error::BatchError;

/// Starts `work` on the node's executor, which has timers, and never stalls while the work holds a lock. Dropping the
/// returned future cancels the work.
pub(super) fn on_executor<T, F>(
    spawn: &dyn Spawn,
    work: F,
) -> impl Future<Output = Result<T, BatchError>> + use<T, F>
where
    T: Send + 'static,
    F: Future<Output = Result<T, BatchError>> + Send + 'static,
{
    let (mut sender, result) = oneshot::channel();
    let work = Box::pin(work);
    spawn.spawn(Box::pin(async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            result = work => drop(sender.send(result)),
        }
    }));
    async { result.await.unwrap_or_else(|_| Err(BatchError::unavailable("the control node has stopped"))) }
}
