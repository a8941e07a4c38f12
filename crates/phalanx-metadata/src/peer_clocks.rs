//! Compares this node's wall clock with those of the other control nodes.
//!
//! A wall clock may jump by hours and come back. The median of all clocks is then taken as correct. If most
//! clocks agree, the median is one of them, and otherwise it is at least not the furthest off. This node uses
//! the median until its own clock agrees again, so that its writes get correct timestamps. With only two
//! clocks, the correct one cannot be determined, so both nodes take their timestamps from the later one.
//!
//! Clocks that agree can still differ by minutes. Every node therefore timestamps its writes by the fastest of
//! them, even while that clock's node is unreachable. Otherwise, a write on the fast node would beat later writes
//! on the other side of a partition. Nodes report their time without this adjustment, so it cannot accumulate.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap};

/// Two clocks count as agreeing if they differ by at most this many milliseconds. This is the margin between
/// how far ahead a node may timestamp its writes (`WRITE_AHEAD_MS_MAX`) and how far ahead a timestamp must be
/// for its peers to reject it.
const AGREE_MS: u64 = 600_000;

/// The minimum change in a peer's reported time, in milliseconds, that shows that the peer's clock is
/// running. The value is larger than any rounding error.
const RUNNING_MIN_MS: u64 = 100;

/// How long this node follows a clock after its last reading. Eviction does not end this period, because a
/// partition also gets nodes evicted.
const FOLLOW_TIMEOUT: Duration = Duration::from_millis(crate::REMOVAL_KEPT_MS);

/// A delayed message makes its sender's clock seem slow. Readings that lag by more than `JITTER_MS` are therefore
/// ignored until they have persisted for `LAG_TIMEOUT`.
const JITTER_MS: i64 = 500;
const LAG_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of comparing this node's wall clock with the median of all clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClockStatus {
    /// The local clock agrees with the median.
    InSync,
    /// The local clock cannot be checked against a median: either no other node's clock is known, or the two
    /// clocks in the middle of the sorted list disagree.
    Unknown,
    /// The median of all known clocks is this many milliseconds ahead of the local clock. A negative value
    /// means that it is behind.
    Skewed(i64),
}

/// The latest wall clock reading that a peer reported.
#[derive(Debug)]
struct Reading {
    reported_unix_ms: u64,
    /// The time that the peer's clock would have shown when this node started, extrapolated from its reports.
    /// `None` until the peer's clock is known to be advancing.
    origin_ms: Option<i64>,
}

/// An estimate of a peer's clock, which outlasts the link to that peer.
#[derive(Debug)]
struct Estimate {
    /// See [`Reading::origin_ms`].
    origin_ms: i64,
    expires_at: Instant,
    lagging_since: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct PeerClocks {
    begin: Instant,
    readings: SortedMap<NodeId, Reading>,
    estimates: SortedMap<NodeId, Estimate>,
}

impl PeerClocks {
    pub(crate) fn new(begin: Instant) -> Self {
        Self { begin, readings: SortedMap::new(), estimates: SortedMap::new() }
    }

    /// Returns the time that a clock showed when this node started, given that it shows `unix_ms` at `now`.
    /// The result is constant for a clock that does not jump.
    pub(crate) fn origin_ms(&self, now: Instant, unix_ms: u64) -> i64 {
        let elapsed = i64::try_from(now.saturating_duration_since(self.begin).as_millis());
        i64::try_from(unix_ms).unwrap_or(i64::MAX).saturating_sub(elapsed.unwrap_or(i64::MAX))
    }

    /// Records a reading of a peer's clock. The reading is the end of the time range (`Coverage`) in the
    /// peer's digest.
    ///
    /// A peer that has just started reports the same fixed time in every digest. Such a reading is ignored
    /// unless it agrees with the local clock.
    pub(crate) fn record(&mut self, now: Instant, own_unix_ms: u64, from: &NodeId, reported_unix_ms: u64) {
        let (own, theirs) = (self.origin_ms(now, own_unix_ms), self.origin_ms(now, reported_unix_ms));
        let before = self.readings.get(from);
        let is_running =
            before.is_some_and(|before| reported_unix_ms.abs_diff(before.reported_unix_ms) > RUNNING_MIN_MS);
        let origin_ms = (is_running || agree(own, theirs)).then_some(theirs);
        self.readings.insert(from.clone(), Reading { reported_unix_ms, origin_ms });
        if let Some(origin_ms) = origin_ms {
            self.update_estimate(now, from, origin_ms, is_running);
        }
    }

    fn update_estimate(&mut self, now: Instant, node: &NodeId, origin_ms: i64, is_running: bool) {
        self.estimates.retain(|_, estimate| now < estimate.expires_at);
        if let Some(estimate) = self.estimates.get_mut(node)
            && origin_ms < estimate.origin_ms.saturating_sub(JITTER_MS)
            && (!is_running || now < *estimate.lagging_since.get_or_insert(now) + LAG_TIMEOUT)
        {
            return;
        }
        let estimate = Estimate { origin_ms, expires_at: now + FOLLOW_TIMEOUT, lagging_since: None };
        self.estimates.insert(node.clone(), estimate);
    }

    /// Returns the time of the fastest clock that agrees with `unix_ms`. The result is at least `unix_ms`.
    pub(crate) fn fastest(&self, now: Instant, unix_ms: u64) -> u64 {
        let own = self.origin_ms(now, unix_ms);
        let current = self.estimates.values().filter(|estimate| now < estimate.expires_at);
        let agreeing = current.map(|estimate| estimate.origin_ms).filter(|theirs| agree(own, *theirs));
        unix_ms.saturating_add(agreeing.fold(own, i64::max).abs_diff(own))
    }

    /// Discards the last reading of a peer's clock. Call this when a link to the peer comes up or its last
    /// link is lost, because the peer may have restarted or had its clock changed without this node noticing.
    pub(crate) fn forget(&mut self, node: &NodeId) {
        self.readings.remove(node);
    }

    /// Returns how far each running peer clock is ahead of the local one.
    fn ahead(&self, now: Instant, unix_ms: u64) -> impl Iterator<Item = i64> {
        let own = self.origin_ms(now, unix_ms);
        let origins = self.readings.values().filter_map(|reading| reading.origin_ms);
        origins.map(move |theirs| theirs.saturating_sub(own))
    }

    pub(crate) fn status(&self, now: Instant, unix_ms: u64) -> ClockStatus {
        let mut ahead: Vec<i64> = self.ahead(now, unix_ms).chain([0]).collect();
        ahead.shared_sort();
        let (lower, upper) = (ahead[(ahead.len() - 1) / 2], ahead[ahead.len() / 2]);
        match ahead.len() {
            1 => ClockStatus::Unknown,
            _ if !agree(lower, upper) => ClockStatus::Unknown,
            _ if agree(lower, 0) || agree(upper, 0) => ClockStatus::InSync,
            _ => ClockStatus::Skewed(lower),
        }
    }

    /// Returns how far the median of the peers' clocks is ahead of the local one.
    pub(crate) fn median(&self, now: Instant, unix_ms: u64) -> Option<i64> {
        let mut ahead: Vec<i64> = self.ahead(now, unix_ms).collect();
        let median = ahead.len() / 2;
        (!ahead.is_empty()).then(|| *ahead.select_nth_unstable(median).1)
    }

    /// Returns how many milliseconds the local clock is ahead of the median of the peers' clocks. Returns a
    /// value only if the local clock seems wrong: it disagrees with the median of all clocks, or with every
    /// peer.
    pub(crate) fn ahead_ms(&self, now: Instant, unix_ms: u64) -> Option<i64> {
        let is_off = match self.status(now, unix_ms) {
            ClockStatus::Skewed(_) => true,
            ClockStatus::InSync | ClockStatus::Unknown => {
                !self.ahead(now, unix_ms).any(|ahead| agree(ahead, 0))
            }
        };
        self.median(now, unix_ms).filter(|_| is_off).map(i64::saturating_neg)
    }
}

/// Returns whether two simultaneous clock readings agree.
pub(crate) fn agree(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= AGREE_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const NOON: u64 = 1_700_000_000_000;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn fast_clock_is_followed_for_an_hour_despite_delayed_readings() {
        let (begin, peer) = (Instant::now(), NodeId::new("b").unwrap());
        let mut clocks = PeerClocks::new(begin);
        let at = |seconds: u64| (begin + Duration::from_secs(seconds), NOON + seconds * 1_000);
        for (sent, received) in [(1, 1), (2, 2), (3, 40), (4, 40)] {
            clocks.record(at(received).0, at(received).1, &peer, at(sent).1 + 180_000);
        }
        clocks.forget(&peer);
        let lead_ms = [41, 3_600, 3_700].map(at).map(|(now, unix_ms)| clocks.fastest(now, unix_ms) - unix_ms);
        assert_eq!(lead_ms, [180_000, 180_000, 0]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn median_clock_is_trusted_but_two_clocks_are_undecided() {
        let begin = Instant::now();
        let mut clocks = PeerClocks::new(begin);
        let id = |name: &str| NodeId::new(name).unwrap();
        let at = |seconds: u64| (begin + Duration::from_secs(seconds), NOON + seconds * 1_000);
        let report = |clocks: &mut PeerClocks, name: &str, seconds: u64, ahead_ms: i64| {
            let (now, unix_ms) = at(seconds);
            clocks.record(now, unix_ms, &id(name), unix_ms.saturating_add_signed(ahead_ms));
        };
        let status = |clocks: &PeerClocks, ahead_ms: i64| {
            let (now, unix_ms) = at(9);
            let unix_ms = unix_ms.saturating_add_signed(ahead_ms);
            (clocks.status(now, unix_ms), clocks.ahead_ms(now, unix_ms))
        };
        assert_eq!(status(&clocks, 0), (ClockStatus::Unknown, None));
        report(&mut clocks, "b", 1, 0);
        assert_eq!(status(&clocks, 0), (ClockStatus::InSync, None));
        assert_eq!(
            status(&clocks, 5 * HOUR_MS),
            (ClockStatus::Unknown, Some(5 * HOUR_MS)),
            "two clocks cannot decide which is wrong"
        );
        report(&mut clocks, "c", 1, 0);
        assert_eq!(status(&clocks, 5 * HOUR_MS), (ClockStatus::Skewed(-5 * HOUR_MS), Some(5 * HOUR_MS)));
        assert_eq!(status(&clocks, -5 * HOUR_MS), (ClockStatus::Skewed(5 * HOUR_MS), Some(-5 * HOUR_MS)));
        report(&mut clocks, "c", 2, HOUR_MS);
        assert_eq!(status(&clocks, 0), (ClockStatus::InSync, None), "only the clock of c is wrong");
        let (ahead, behind) = (24 * HOUR_MS, -16 * HOUR_MS);
        assert_eq!(status(&clocks, behind), (ClockStatus::Skewed(-behind), Some(behind - HOUR_MS)));
        report(&mut clocks, "c", 3, ahead);
        assert_eq!(
            status(&clocks, behind).0,
            ClockStatus::Skewed(-behind),
            "the median of three different clocks is trusted"
        );
        assert_eq!(status(&clocks, 0), (ClockStatus::InSync, None));
        clocks.forget(&id("b"));
        clocks.forget(&id("c"));
        // A peer that has just started reports when it was stopped, not the current time.
        let (now, unix_ms) = at(3);
        (0..2).for_each(|_| clocks.record(now, unix_ms, &id("b"), NOON - 9_000_000));
        assert_eq!(status(&clocks, 0), (ClockStatus::Unknown, None));
    }
}
