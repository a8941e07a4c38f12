//! The schedule for sending beacons. It has no I/O or clock of its own.
//!
//! Beacons are frequent at first, so that nodes that start together find each other despite packet loss, and
//! then slow down. A query moves the next beacon forward to a random time, so that nodes do not all respond
//! at once. Responses stay at least half a second after the previous beacon, so sending more queries gains
//! nothing.

use std::time::{Duration, Instant};

use phalanx_base::Entropy;

/// The number of beacons to send at the fast initial rate.
const FAST_MAX: u32 = 5;
/// How many times more often the first multicast beacons are sent than later ones. With the default interval,
/// this gives one beacon per second.
const FAST_DIVISOR: u32 = 5;
/// The minimum time from one beacon to the next beacon that responds to a query. A flood of queries therefore
/// causes at most two beacons per second. A lookup waits much longer than this, so every lookup still gets a
/// response.
pub(super) const RESPONSE_GAP: Duration = Duration::from_millis(500);
/// The divisor that caps `RESPONSE_GAP` when the beacon interval is short. The minimum time between a beacon
/// and a response is at most the interval divided by this number.
pub(super) const RESPONSE_GAP_DIVISOR: u32 = 10;
/// The maximum random delay before responding to a query, if the last beacon was not recent.
pub(super) const RESPONSE_JITTER: Duration = Duration::from_millis(100);
/// The number of consecutive beacons that may be lost before receivers remove the node.
const MISSED_MAX: u32 = 4;

/// The schedule on which this node sends its beacons.
#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    fast_left: u32,
    last: Option<Instant>,
    next: Option<Instant>,
}

impl Schedule {
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, fast_left: 0, last: None, next: None }
    }

    /// Returns how long a discovery beacon stays valid, in milliseconds, if beacons are sent every
    /// `interval`.
    pub(super) fn lifetime_ms(interval: Duration) -> u32 {
        u32::try_from((interval * MISSED_MAX).as_millis()).unwrap_or(u32::MAX)
    }

    /// Starts the schedule at the fast rate, with the first beacon due at `now`.
    pub(super) fn begin(&mut self, now: Instant) {
        self.fast_left = FAST_MAX;
        self.next = Some(now);
    }

    /// Stops scheduling beacons.
    pub(super) fn end(&mut self) {
        self.next = None;
    }

    /// Returns the time at which the next beacon is due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.next
    }

    /// Returns whether a beacon is due, and if so schedules the next one.
    pub(super) fn handle_timeout(&mut self, now: Instant, entropy: &dyn Entropy) -> bool {
        if self.next.is_none_or(|next| now < next) {
            return false;
        }
        let delay = if self.fast_left > 0 { self.interval / FAST_DIVISOR } else { self.interval };
        self.fast_left = self.fast_left.saturating_sub(1);
        self.last = Some(now);
        // Wait 75% to 100% of the delay, so that nodes that started together drift apart.
        self.next = Some(now + delay - jitter(delay / 4, entropy));
        true
    }

    /// Schedules the next beacon (multicast announcement) earlier, because another host has queried for it.
    pub(super) fn handle_query(&mut self, now: Instant, entropy: &dyn Entropy) {
        let Some(next) = self.next else { return };
        let soon = now + jitter(RESPONSE_JITTER, entropy);
        let gap = RESPONSE_GAP.min(self.interval / RESPONSE_GAP_DIVISOR);
        let earliest = self.last.map_or(soon, |last| last + gap);
        self.next = Some(next.min(soon.max(earliest)));
    }
}

/// Returns a random duration between zero and `span`.
fn jitter(span: Duration, entropy: &dyn Entropy) -> Duration {
    let draw = u32::try_from(entropy.bits64() >> 32).unwrap_or(u32::MAX);
    span.mul_f64(f64::from(draw) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A random source that always returns the same byte.
    struct Fixed(u8);

    impl Entropy for Fixed {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    const INTERVAL: Duration = Duration::from_secs(5);

    #[test]
    fn beacons_start_fast_and_then_slow_down() {
        let start = tokio::time::Instant::now().into_std();
        let mut schedule = Schedule::new(INTERVAL);
        assert_eq!(schedule.poll_timeout(), None);
        schedule.begin(start);
        let mut sent_at = Vec::new();
        while sent_at.len() < 8 {
            let now = schedule.poll_timeout().unwrap();
            assert!(schedule.handle_timeout(now, &Fixed(0)));
            sent_at.push((now - start).as_secs());
        }
        assert_eq!(sent_at, [0, 1, 2, 3, 4, 5, 10, 15]);
        schedule.end();
        assert!(!schedule.handle_timeout(start + INTERVAL * 10, &Fixed(0)));
    }
}
