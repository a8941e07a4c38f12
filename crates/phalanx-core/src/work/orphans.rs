//! Stops abandoned task attempts, which may still be running on lost workers, once those workers are
//! reachable.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, CallOptions, Reason};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::pool::NodeHandles;
use crate::log;

/// The maximum number of orphan tasks tracked while their workers are unreachable. Further orphans run to
/// completion.
const ORPHANS_MAX: usize = 1_024;

/// How long the control node keeps trying to reach an orphan task's worker.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The initial backoff between attempts to reach a worker. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The grace period for a task that is stopped because its caller is gone or another attempt is running.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(10);

pub(super) struct Orphans(Arc<Semaphore>);

impl Default for Orphans {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ORPHANS_MAX)))
    }
}

impl Orphans {
    /// Stops a task in the background, retrying while its worker is unreachable.
    pub(super) fn stop(&self, handles: &NodeHandles, worker: NodeId, task: TaskId) {
        let options = CallOptions { patience: Duration::ZERO, ..CallOptions::default() };
        let handle = handles.service.worker(worker.clone()).with(options);
        let permits = self.0.clone();

        drop(handles.spawn.spawn_with_output(async move {
            let start = Instant::now();
            let mut backoff = BACKOFF_MIN;
            let mut permit = None;
            while start.elapsed() < RETRY_TIMEOUT {
                match handle.stop_task(&task, STOP_GRACE).await {
                    Ok(()) | Err(CallError::NotExecuted(Reason::NoSuchTask | Reason::TaskEnded)) => return,
                    // Only retries need a permit, so any number of tasks can be stopped on reachable workers.
                    Err(_) => permit = permit.or_else(|| permits.clone().try_acquire_owned().ok()),
                }
                if permit.is_none() {
                    return log::warn!(
                        %worker, %task,
                        "too many tasks are waiting to be stopped on lost workers; this task may keep \
                         running"
                    );
                }

                sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }));
    }
}
