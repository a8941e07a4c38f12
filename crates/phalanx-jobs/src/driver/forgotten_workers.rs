//! The workers that operators recently declared dead, so that calls waiting for them can fail.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use tokio::sync::watch;

/// The maximum length of the list of workers that operators have declared dead. An entry is needed only
/// briefly, because a call that waits for a worker checks the list whenever it changes.
const FORGOTTEN_MAX: usize = 1_024;

/// The workers that operators have declared dead, with the times, oldest first.
pub(super) struct ForgottenWorkers(watch::Sender<VecDeque<(Instant, NodeId)>>);

impl Default for ForgottenWorkers {
    fn default() -> Self {
        Self(watch::channel(VecDeque::new()).0)
    }
}

impl ForgottenWorkers {
    pub(super) fn insert(&self, now: Instant, worker: &NodeId) {
        self.0.send_modify(|workers| {
            if workers.len() >= FORGOTTEN_MAX {
                workers.pop_front();
            }
            workers.push_back((now, worker.clone()));
        });
    }

    /// Returns whether `worker` was declared dead at or after `since`.
    pub(super) fn has(&self, worker: &NodeId, since: Instant) -> bool {
        is_among(&self.0.borrow(), worker, since)
    }

    /// Returns the number of calls that are in [`wait`](Self::wait).
    pub(super) fn waiting_calls(&self) -> usize {
        self.0.receiver_count()
    }

    /// Waits until `worker` has been declared dead after `after`. The same instant does not count, or a call would
    /// retry forever under a simulated clock.
    pub(super) async fn wait(&self, worker: &NodeId, after: Instant) {
        let since = after + Duration::from_nanos(1);
        // This cannot fail, because `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|workers| is_among(workers, worker, since)).await;
    }
}

fn is_among(workers: &VecDeque<(Instant, NodeId)>, worker: &NodeId, since: Instant) -> bool {
    workers.iter().rev().take_while(|(at, _)| *at >= since).any(|(_, forgotten)| forgotten == worker)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_recent_entries_match_and_list_is_bounded() {
        let now = Instant::now();
        let second = Duration::from_secs(1);
        let [ours, other] = ["a", "b"].map(|name| NodeId::new(name).unwrap());
        let forgotten = ForgottenWorkers::default();
        assert!(forgotten.wait(&ours, now).now_or_never().is_none());
        forgotten.insert(now + second, &ours);
        assert!(forgotten.wait(&ours, now).now_or_never().is_some());
        assert!(forgotten.wait(&ours, now + second).now_or_never().is_none());
        assert!(forgotten.has(&ours, now + second) && !forgotten.has(&ours, now + 2 * second));
        assert!(!forgotten.has(&other, now));
        for _ in 0..FORGOTTEN_MAX {
            forgotten.insert(now + second, &other);
        }
        assert!(!forgotten.has(&ours, now) && forgotten.0.borrow().len() == FORGOTTEN_MAX);
    }
}
