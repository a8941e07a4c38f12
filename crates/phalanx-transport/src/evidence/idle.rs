//! Pings idle peers so that dead ones are detected. A host reports a closed port only when a packet is sent
//! to it.
//!
//! A control node pings less often the more links it has, because each ping costs as much as a worker's
//! report. A worker does not know how many other workers there are, so it adapts its idle threshold, the idle
//! time after which it pings. The threshold starts at the maximum and doubles after each unnecessary ping. It
//! decreases while the control node's idle periods are short, as they are in a cluster with few workers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use phalanx_base::Role;
use tokio::time::{Instant, sleep};

use super::Evidence;

/// The minimum idle time after which a peer is pinged.
const THRESHOLD_MIN: Duration = Duration::from_secs(1);

/// A peer is pinged once it has been idle for longer than an adaptive threshold. The threshold is the length
/// of the peer's last idle period times this factor (5/4).
const MARGIN: (u32, u32) = (5, 4);

/// The smallest fraction (7/8) of the idle threshold that remains after a short idle period. The idle
/// threshold is the adaptive time after which an idle peer is pinged. It shrinks slowly, so that a short
/// burst of calls does not cause pings to a peer that is usually idle.
const DECAY: (u32, u32) = (7, 8);

/// The number of times that a link is checked for idleness within the time after which it counts as idle.
/// Idle time counts from the first check after the last packet.
const CHECKS_PER_THRESHOLD: u32 = 4;

/// The maximum number of idle pings that a control node sends per second.
const PINGS_PER_SECOND_MAX: usize = 250;

/// Tracks how long a peer has been idle and decides when to ping it. A state machine without I/O or a clock.
#[derive(Debug, Default)]
pub(crate) struct IdleTracker {
    received: u64,
    /// The time of the last check that saw new packets, or `None` before the first check.
    since: Option<Instant>,
    /// The idle time after which the peer is pinged. It adapts to the traffic on the link. `None` stands for
    /// the maximum.
    threshold: Option<Duration>,
    is_pinged: bool,
}

impl IdleTracker {
    /// Returns whether to ping the peer now. `received` is a counter that grows when packets arrive.
    /// `threshold` is how long the peer can be idle before it is pinged, and a control node passes a fixed
    /// value. With `None`, an adaptive threshold of at most `max` is used.
    fn should_ping(
        &mut self,
        now: Instant,
        received: u64,
        threshold: Option<Duration>,
        max: Duration,
    ) -> bool {
        if received != self.received {
            if let (None, Some(since)) = (threshold, self.since) {
                self.adapt(now.duration_since(since), max);
            }
            self.received = received;
            self.since = Some(now);
            self.is_pinged = false;
            return false;
        }
        let threshold = threshold.unwrap_or(self.threshold(max));
        let is_due = now.duration_since(*self.since.get_or_insert(now)) >= threshold;
        is_due && !std::mem::replace(&mut self.is_pinged, true)
    }

    fn threshold(&self, max: Duration) -> Duration {
        self.threshold.unwrap_or(max)
    }

    /// Adjusts how long the link may be idle before it is pinged, based on an idle period that has just
    /// ended.
    fn adapt(&mut self, idle_time: Duration, max: Duration) {
        let before = self.threshold(max);
        let threshold = if self.is_pinged {
            before * 2
        } else {
            (idle_time * MARGIN.0 / MARGIN.1).max(before * DECAY.0 / DECAY.1)
        };
        self.threshold = Some(threshold.min(max).max(THRESHOLD_MIN));
    }
}

/// Returns how long a link may be idle before its peer is pinged, on a control node that has `links` links.
fn threshold(links: usize) -> Duration {
    THRESHOLD_MIN.max(Duration::from_secs_f64(links as f64 / PINGS_PER_SECOND_MAX as f64))
}

/// Pings the idle links of an endpoint for as long as the endpoint exists. Idle times of `max` or more are
/// left to the links' own keep-alives.
pub(crate) async fn ping_idle_peers(evidence: Weak<Evidence>, role: Role, max: Duration) {
    let mut shortest = THRESHOLD_MIN;
    loop {
        sleep(shortest / CHECKS_PER_THRESHOLD).await;
        let Some(carriers) = evidence.upgrade().map(|evidence| evidence.carriers()) else { return };

        let fixed = (role == Role::Control).then(|| threshold(carriers.len()));
        shortest = fixed.unwrap_or(max).clamp(THRESHOLD_MIN, max.max(THRESHOLD_MIN));
        if fixed.is_some_and(|fixed| fixed >= max) {
            // At this threshold the links' own keep-alives are enough. Skip the check, because checking
            // thousands of links costs more than a few worker reports.
            drop(carriers);
            sleep(max).await;
            continue;
        }

        let now = Instant::now();
        for carrier in carriers {
            let received = carrier.received();
            let mut tracker = carrier.idle_tracker();
            let is_due = tracker.should_ping(now, received, fixed, max);
            shortest = shortest.min(fixed.unwrap_or(tracker.threshold(max)));
            drop(tracker);
            if is_due {
                carrier.ping();
            }
        }
    }
}

impl Evidence {
    /// Returns a task that pings idle peers until this `Evidence` is dropped.
    pub(crate) fn ping_idle_peers(self: &Arc<Self>, role: Role, max: Duration) -> phalanx_base::Work {
        Box::pin(ping_idle_peers(Arc::downgrade(self), role, max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: Duration = Duration::from_secs(6);

    #[tokio::test]
    async fn threshold_doubles_after_each_unnecessary_ping() {
        let mut now = Instant::now();
        let mut received = 0;
        let mut tracker = IdleTracker { threshold: Some(THRESHOLD_MIN), ..IdleTracker::default() };
        let mut pinged_after = Vec::new();
        for _ in 0..5 {
            let begin = now;
            while !tracker.should_ping(now, received, None, MAX) {
                now += Duration::from_millis(500);
            }
            pinged_after.push((now - begin).as_secs());
            assert!(!tracker.should_ping(now, received, None, MAX), "an idle period causes only one ping");
            received += 1;
            assert!(!tracker.should_ping(now, received, None, MAX));
        }
        assert_eq!(pinged_after, [1, 2, 4, 6, 6]);
    }

    #[tokio::test]
    async fn active_peer_is_not_pinged() {
        let now = Instant::now();
        let mut tracker = IdleTracker::default();
        for second in 1..60 {
            let now = now + THRESHOLD_MIN * second;
            assert!(!tracker.should_ping(now, second.into(), None, MAX));
        }
        assert!(tracker.threshold(MAX) < 2 * THRESHOLD_MIN);
    }

    /// Simulates a peer that sends `times` packets, `interval` apart. Returns the number of pings and the
    /// final threshold.
    fn simulate_traffic(tracker: &mut IdleTracker, interval: Duration, times: u32) -> (u32, Duration) {
        let begin = Instant::now();
        let mut now = begin;
        let mut pings = 0;
        let mut checked_at = begin;
        while now < begin + interval * times {
            now += Duration::from_millis(10);
            if now >= checked_at + tracker.threshold(MAX) / CHECKS_PER_THRESHOLD {
                checked_at = now;
                let received = (now - begin).as_millis() / interval.as_millis();
                pings += u32::from(tracker.should_ping(now, u64::try_from(received).unwrap(), None, MAX));
            }
        }
        (pings, tracker.threshold(MAX))
    }

    #[test]
    fn threshold_shrinks_for_a_frequently_active_peer() {
        let mut tracker = IdleTracker::default();
        let (pings, threshold) = simulate_traffic(&mut tracker, Duration::from_millis(1_250), 40);
        assert_eq!(pings, 0, "the peer's own packets make pings unnecessary");
        assert!(threshold < MAX / 2, "{threshold:?}");
    }

    #[test]
    fn peer_with_regular_heartbeats_is_rarely_pinged() {
        let (pings, threshold) = simulate_traffic(&mut IdleTracker::default(), Duration::from_secs(5), 100);
        assert!(pings <= 4, "{pings}");
        assert!(threshold > Duration::from_secs(5), "{threshold:?}");
    }

    #[test]
    fn threshold_grows_with_link_count() {
        assert_eq!(threshold(1), THRESHOLD_MIN);
        assert_eq!(threshold(PINGS_PER_SECOND_MAX), THRESHOLD_MIN);
        assert_eq!(threshold(1_000), Duration::from_secs(4));
        assert!(threshold(2_500) > MAX, "with this many links the workers' reports are enough");
    }
}
