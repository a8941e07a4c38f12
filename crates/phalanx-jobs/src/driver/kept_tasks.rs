//! Collects the kept tasks from a starting worker's handlers. A kept task is one that survived a restart of
//! the worker's process.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::Spawn;
use tokio::time::timeout;

use crate::registry::{AnyKept, JobHandlers};

/// How long a handler is given to report its tasks that outlived the previous worker process. The handler may
/// have to read the disk for this. The worker has no owner during this time.
pub const KEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// How much longer than each handler's own timeout to wait for all handlers together. An overall limit is
/// needed because a handler that blocks its thread also stops the other handlers' timeouts from firing.
const MARGIN: Duration = Duration::from_secs(1);

/// Collects from all handlers the tasks that survived the worker's restart. The tasks of a handler that times
/// out are lost. If a handler blocks its thread, the tasks of all handlers are lost.
pub(super) async fn collect_kept_tasks(jobs: &JobHandlers, spawn: &dyn Spawn) -> Vec<AnyKept> {
    let (sender, receiver) = async_channel::bounded(1);
    let requests: Vec<_> = jobs
        .all()
        .map(|job| async move {
            let tasks = timeout(KEPT_TIMEOUT, job.kept()).await;
            tasks.unwrap_or_else(|_| {
                let class = job.name().name;
                tracing::error!(%class, "a handler took too long to report its tasks that survived the worker's restart: \
                     they are lost");
                Vec::new()
            })
        })
        .collect();
    spawn.spawn_user(Box::pin(async move {
        let tasks: Vec<AnyKept> = join_all(requests).await.into_iter().flatten().collect();
        // The worker may have timed out and dropped the receiver.
        let _ = sender.send(tasks).await;
    }));
    match timeout(KEPT_TIMEOUT + MARGIN, receiver.recv()).await {
        Ok(Ok(tasks)) => tasks,
        Ok(Err(_)) | Err(_) => {
            tracing::error!("the handlers did not report their kept tasks: the tasks are lost");
            Vec::new()
        }
    }
}
