//! The worker's lease: the time by which the worker will have noticed the loss of its owner, unless another
//! message arrives from the owner.
//!
//! The core enforces [`OnDisconnect::StopAfter`](crate::wire::OnDisconnect::StopAfter) only while its process runs. A handler can pass
//! the lease to another process, which stops the task's work when the worker is frozen or dead.

use std::time::{Duration, Instant};

use phalanx_base::Fence;

use super::WorkerCore;

/// The maximum number of times that the worker's lease is renewed within one heartbeat timeout
/// (`silence_max`). With the default timeout, that is one renewal per second.
const RENEWALS_PER_SILENCE: u32 = 15;

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The current owner's fencing token, and the time of the owner's last sign of life.
    last_seen: Option<(Fence, Instant)>,
    /// Messages from the worker's owner that arrive before this time do not renew the lease.
    renews_from: Option<Instant>,
}

impl Lease {
    /// Handles a sign of life from the worker's owner. If it renews the lease, returns the new expiry time.
    fn renew(&mut self, fence: Fence, seen_at: Instant, silence_max: Duration) -> Option<Instant> {
        match self.last_seen.replace((fence, seen_at)) {
            Some((same, before)) if same == fence => {
                if seen_at > before + silence_max {
                    // The worker was stalled and may be reading old frames. Do not renew until the session
                    // has survived another `silence_max`.
                    self.renews_from = Some(seen_at + silence_max);
                }
            }
            _ => self.renews_from = None,
        }
        if self.renews_from.is_some_and(|from| seen_at < from) {
            return None;
        }
        let step = silence_max / RENEWALS_PER_SILENCE;
        self.renews_from = Some(seen_at + step);
        // Add two steps of slack. The first covers signs of life that arrive between renewals. The second
        // lets a healthy worker act before the lease expires.
        Some(seen_at + silence_max + 2 * step)
    }
}

impl WorkerCore {
    /// Returns the lease's new expiry time if the owner has renewed it since the last call.
    pub(crate) fn poll_lease(&mut self) -> Option<Instant> {
        let present = self.arbiter.present()?;
        let seen_at = self.sessions.get(&present.link)?.last_seen_at();
        self.lease.renew(present.fence, seen_at, self.config.silence_max)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use super::*;

    #[test]
    fn only_fresh_signs_of_life_renew_the_lease() {
        let start = Instant::now();
        let mut lease = Lease::default();
        let mut renew = |fence, second| {
            let seen_at = start + Duration::from_secs(second);
            let expiry = lease.renew(Fence(fence), seen_at, Duration::from_secs(15));
            expiry.map(|expiry| (expiry - start).as_secs())
        };
        assert_eq!([renew(1, 0), renew(1, 0), renew(1, 5)], [Some(17), None, Some(22)]);
        assert_eq!([renew(1, 60), renew(1, 70), renew(1, 75)], [None, None, Some(92)], "after a stall");
        assert_eq!(
            [renew(1, 200), renew(2, 201)],
            [None, Some(218)],
            "a new owner renews the lease immediately"
        );
    }
}
