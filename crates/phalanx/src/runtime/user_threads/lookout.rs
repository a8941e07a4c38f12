//! Detects unresponsive user threads, switches to spare threads, and warns if handlers are the cause.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::Shared;
use super::pool::Pool;

/// How long queued tasks may wait before the threads count as blocked, and how often that is checked. It is
/// barely noticeable to a person, yet much longer than a busy thread needs to reach its next task.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The number of consecutive checks for which every thread must be inside the same poll of user code before a
/// warning is logged. On an overloaded machine, even a quick handler can be preempted for a while.
const BLOCKED_LOOKS: u32 = 5;

/// Detects when handlers block all threads of the primary pool, once per occurrence.
#[derive(Default)]
pub(super) struct Blame {
    /// The number of completed polls at the last check, if every thread was inside a poll.
    taken: Option<u64>,
    looks: u32,
}

impl Blame {
    /// Records one check. Returns whether to log the warning now.
    pub(super) fn look(&mut self, taken: Option<u64>) -> bool {
        let goes_on = taken.is_some() && taken == self.taken;
        self.taken = taken;
        self.looks = if goes_on { self.looks.saturating_add(1) } else { 0 };
        self.looks == BLOCKED_LOOKS
    }
}

/// Monitors the threads while tasks are queued or a spare thread is active.
pub(super) async fn watch(shared: Arc<Shared>) {
    let looked = |shared: &Shared| {
        let queue = shared.queue();
        (!queue.waiting.is_empty(), queue.present_number, queue.begun)
    };
    let mut blame = Blame::default();
    loop {
        let (.., begun) = looked(&shared);
        sleep(LOOK_INTERVAL).await;
        let (waits, present, begun_since) = looked(&shared);
        if blame.look(shared.pools().first().and_then(Pool::all_taken)) {
            tracing::warn!("handlers are blocking all user threads; wrap blocking code in `cx.blocking`");
        }
        if waits && begun_since == begun {
            if let Some(pool) = shared.pools().get(present) {
                pool.ask();
            }
            shared.choose();
        } else if present > 0 {
            shared.choose();
        } else if !waits {
            shared.is_watched.store(false, Ordering::Release);
            // A task queued just before the flag was cleared did not start a new watchdog.
            if shared.queue().waiting.is_empty() || shared.is_watched.swap(true, Ordering::AcqRel) {
                return;
            }
        }
    }
}
