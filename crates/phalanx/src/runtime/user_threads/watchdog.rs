//! Detects unresponsive user threads, switches to spare threads, and warns if handlers are the cause.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::Shared;
use super::pool::Pool;

/// How long queued tasks may wait before the threads count as blocked, and how often that is checked. It is
/// barely noticeable to a person, yet much longer than a busy thread needs to reach its next task.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The number of consecutive checks for which every thread must be inside the same poll of user code before a
/// warning is logged. On an overloaded machine, even a quick handler can be preempted for a while.
const BLOCKED_CHECKS: u32 = 5;

/// Detects when handlers block all threads of the primary pool, once per occurrence.
#[derive(Default)]
pub(super) struct BlockDetector {
    /// The number of completed polls at the last check, if every thread was inside a poll.
    completed_polls: Option<u64>,
    checks: u32,
}

impl BlockDetector {
    /// Records one check. Returns whether to log the warning now.
    pub(super) fn check(&mut self, completed_polls: Option<u64>) -> bool {
        let is_unchanged = completed_polls.is_some() && completed_polls == self.completed_polls;
        self.completed_polls = completed_polls;
        self.checks = if is_unchanged { self.checks.saturating_add(1) } else { 0 };
        self.checks == BLOCKED_CHECKS
    }
}

/// Monitors the threads while tasks are queued or a spare thread is active.
pub(super) async fn watch(shared: Arc<Shared>) {
    let sample = |shared: &Shared| {
        let queue = shared.queue();
        (!queue.waiting.is_empty(), queue.active_index, queue.started)
    };
    let mut detector = BlockDetector::default();
    loop {
        let (.., started) = sample(&shared);
        sleep(CHECK_INTERVAL).await;
        let (has_queued, active, started_now) = sample(&shared);
        if detector.check(shared.pools().first().and_then(Pool::polls_if_all_busy)) {
            tracing::warn!("handlers are blocking all user threads; wrap blocking code in `cx.blocking`");
        }
        if has_queued && started_now == started {
            if let Some(pool) = shared.pools().get(active) {
                pool.probe();
            }
            shared.select_pool();
        } else if active > 0 {
            shared.select_pool();
        } else if !has_queued {
            shared.is_watched.store(false, Ordering::Release);
            // A task queued just before the flag was cleared did not start a new watchdog.
            if shared.queue().waiting.is_empty() || shared.is_watched.swap(true, Ordering::AcqRel) {
                return;
            }
        }
    }
}
