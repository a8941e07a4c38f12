//! The workers that operators recently declared dead, so that calls waiting for them can fail.

use std::collections::VecDeque;
use std::time::Instant;

use phalanx_base::NodeId;
use tokio::sync::watch;

/// The number of forgotten workers to remember. A waiting call checks the list at least every two seconds.
const GIVEN_UP_MAX: usize = 1_024;

/// The workers that operators have declared dead, with the times, oldest first.
pub(super) struct GivenUp(watch::Sender<VecDeque<(Instant, NodeId)>>);

impl Default for GivenUp {
    fn default() -> Self {
        Self(watch::channel(VecDeque::new()).0)
    }
}

impl GivenUp {
    pub(super) fn note(&self, now: Instant, worker: &NodeId) {
        self.0.send_modify(|workers| {
            if workers.len() >= GIVEN_UP_MAX {
                workers.pop_front();
            }
            workers.push_back((now, worker.clone()));
        });
    }

    /// Returns whether `worker` was declared dead at or after `since`.
    pub(super) fn has(&self, worker: &NodeId, since: Instant) -> bool {
        is_among(&self.0.borrow(), worker, since)
    }

    /// Waits until `worker` has been declared dead at or after `since`.
    pub(super) async fn wait(&self, worker: &NodeId, since: Instant) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|workers| is_among(workers, worker, since)).await;
    }
}

fn is_among(workers: &VecDeque<(Instant, NodeId)>, worker: &NodeId, since: Instant) -> bool {
    workers.iter().rev().take_while(|(at, _)| *at >= since).any(|(_, given_up)| given_up == worker)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_what_was_given_up_since_then_counts_and_the_list_is_bounded() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let [ours, other] = ["a", "b"].map(|name| NodeId::new(name).unwrap());
        let given_up = GivenUp::default();
        assert!(given_up.wait(&ours, now).now_or_never().is_none());
        given_up.note(now + second, &ours);
        assert!(given_up.wait(&ours, now).now_or_never().is_some());
        assert!(given_up.has(&ours, now + second) && !given_up.has(&ours, now + 2 * second));
        assert!(!given_up.has(&other, now));
        for _ in 0..GIVEN_UP_MAX {
            given_up.note(now + second, &other);
        }
        assert!(!given_up.has(&ours, now) && given_up.0.borrow().len() == GIVEN_UP_MAX);
    }
}
