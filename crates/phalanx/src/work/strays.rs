//! Stops abandoned task attempts, which may still be running on lost workers, once those workers are
//! reachable.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, CallOptions, Reason};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::crew::Hands;

/// The maximum number of orphan tasks tracked while their workers are unreachable. Further orphans run to
/// completion.
const STRAYS_MAX: usize = 1_024;

/// How long the control node keeps trying to reach an orphan task's worker.
const AWAY_MAX: Duration = Duration::from_secs(60 * 60);

/// The initial backoff between attempts to reach a worker. It doubles up to [`BACKOFF_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The grace period for a task that is stopped because its caller is gone or another attempt is running.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(10);

pub(super) struct Strays(Arc<Semaphore>);

impl Default for Strays {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(STRAYS_MAX)))
    }
}

impl Strays {
    /// Stops a task in the background, retrying while its worker is unreachable.
    pub(super) fn stop(&self, hands: &Hands, worker: NodeId, task: TaskId) {
        let options = CallOptions { patience: Duration::ZERO, ..CallOptions::default() };
        let (handle, places) = (hands.service.worker(worker.clone()).with(options), self.0.clone());
        drop(hands.spawn.spawn_for(async move {
            let (begin, mut pause, mut place) = (Instant::now(), PAUSE_MIN, None);
            while begin.elapsed() < AWAY_MAX {
                match handle.stop_task(&task, STOP_GRACE).await {
                    Ok(()) | Err(CallError::NotExecuted(Reason::NoSuchTask | Reason::TaskEnded)) => return,
                    // Only retries need a permit, so any number of tasks can be stopped on reachable workers.
                    Err(_) => place = place.or_else(|| places.clone().try_acquire_owned().ok()),
                }
                if place.is_none() {
                    return tracing::warn!(
                        %worker, %task,
                        "too many tasks are waiting to be stopped on lost workers; this task may keep \
                         running"
                    );
                }
                sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }));
    }
}
