//! Polls queued user tasks once, and spawns those that are still pending.

use std::sync::Arc;

use futures_util::FutureExt;
use phalanx_base::Work;
use tokio::task::yield_now;

use super::pool::PollCounters;
use super::{Queue, Shared};

/// The number of tasks that a runner starts before it yields to the other tasks on its thread.
const BURST_MAX: usize = 32;

/// A tokio task that takes user tasks from the queue and starts them.
pub(super) struct Runner {
    pub(super) shared: Arc<Shared>,
    pub(super) polls: Arc<PollCounters>,
    pub(super) epoch: u64,
    pub(super) is_counted: bool,
}

impl Runner {
    pub(super) async fn run(mut self) {
        loop {
            for _ in 0..BURST_MAX {
                let Some(mut work) = self.next() else { return };
                let guard = self.polls.begin();
                let has_ended = (&mut work).now_or_never().is_some();
                drop(guard);
                if !has_ended {
                    // The spawned task is polled again, which registers its real waker.
                    tokio::spawn(self.polls.clone().run(work));
                }
            }
            yield_now().await;
        }
    }

    /// Takes the next queued task, or returns `None` to end the runner. If more tasks are queued, spawns
    /// another runner first, because this one may block.
    fn next(&mut self) -> Option<Work> {
        let shared = self.shared.clone();
        let mut queue = shared.queue();
        let Some(work) = queue.waiting.pop_front() else {
            self.uncount(&mut queue);
            return None;
        };
        queue.started += 1;
        shared.add_runner(&mut queue);
        Some(work)
    }

    fn uncount(&mut self, queue: &mut Queue) {
        if std::mem::take(&mut self.is_counted) && queue.epoch == self.epoch {
            queue.runners -= 1;
        }
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        // A runner that ended by panicking must be replaced.
        if self.is_counted {
            let shared = self.shared.clone();
            let mut queue = shared.queue();
            self.uncount(&mut queue);
            shared.add_runner(&mut queue);
        }
    }
}
