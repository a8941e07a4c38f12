//! The hybrid logical clock that timestamps records. It stays as close to the wall clock as it can, but never
//! falls behind a timestamp that it has observed.
//!
//! One node with a wrong clock could drag all others forward. Timestamps too far ahead of the local wall
//! clock are therefore rejected, and those just below that limit are accepted without advancing the clock. A
//! node that has written with a wrong clock is not blocked: its next timestamps continue from the wrong ones,
//! and it rewrites those records with correct timestamps once its clock is right.

use phalanx_base::NodeId;

use crate::record::Stamp;

/// How far the timestamp of a [`Rule::LastWriter`](crate::Rule::LastWriter) record may be ahead of the
/// receiver's wall clock, in milliseconds.
///
/// If a record were further ahead, no other node could overwrite it. The receiver therefore rejects and
/// reports the log that contains such a record, until the writer has corrected the timestamp.
pub const STAMP_AHEAD_MS_MAX: u64 = 3_600_000;

/// How far ahead of its wall clock a node may timestamp its own writes.
///
/// This is ten minutes less than `STAMP_AHEAD_MS_MAX`, the limit for timestamps that nodes accept. Without
/// the margin, a node that had just accepted a timestamp near the limit could make a write that nodes with
/// slower clocks reject.
pub(crate) const WRITE_AHEAD_MS_MAX: u64 = STAMP_AHEAD_MS_MAX - 600_000;

/// The hybrid logical clock that timestamps this node's writes.
#[derive(Debug)]
pub(crate) struct HybridClock {
    last: Stamp,
}

impl HybridClock {
    pub(crate) fn new(node: NodeId) -> Self {
        Self { last: Stamp { unix_ms: 0, counter: 0, writer: node } }
    }

    /// Returns the milliseconds and the counter of the greatest timestamp so far.
    pub(crate) fn last(&self) -> (u64, u32) {
        (self.last.unix_ms, self.last.counter)
    }

    /// Returns a new timestamp that is greater than all earlier and all observed ones.
    pub(crate) fn tick(&mut self, unix_ms: u64) -> Stamp {
        let (ms, counter) = match self.last.counter.checked_add(1) {
            _ if unix_ms > self.last.unix_ms => (unix_ms, 0),
            Some(counter) => (self.last.unix_ms, counter),
            None => (self.last.unix_ms.saturating_add(1), 0),
        };
        (self.last.unix_ms, self.last.counter) = (ms, counter);
        self.last.clone()
    }

    /// Advances the clock to another node's timestamp, unless that is too far ahead of `unix_ms`.
    pub(crate) fn observe(&mut self, unix_ms: u64, timestamp: &Stamp) {
        if timestamp.unix_ms <= unix_ms.saturating_add(WRITE_AHEAD_MS_MAX) {
            self.advance_to(timestamp);
        }
    }

    /// Advances the clock to a timestamp from this node's own store, however far ahead it is.
    pub(crate) fn advance_to(&mut self, timestamp: &Stamp) {
        let seen = (timestamp.unix_ms, timestamp.counter);
        if seen > (self.last.unix_ms, self.last.counter) {
            (self.last.unix_ms, self.last.counter) = seen;
        }
    }

    /// Sets the clock back to `unix_ms`. Call this only after all timestamps that are later than that time
    /// have been corrected.
    pub(crate) fn rewind(&mut self, unix_ms: u64) {
        (self.last.unix_ms, self.last.counter) = (unix_ms, u32::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn timestamp(unix_ms: u64) -> Stamp {
        Stamp { unix_ms, counter: 7, writer: NodeId::new("b").unwrap() }
    }

    #[test]
    fn timestamp_too_far_ahead_does_not_advance_the_clock() {
        let mut clock = HybridClock::new(NodeId::new("a").unwrap());
        clock.observe(1_000, &timestamp(1_000 + WRITE_AHEAD_MS_MAX + 1));
        assert_eq!(clock.tick(1_000).unix_ms, 1_000);
        clock.observe(1_000, &timestamp(1_000 + WRITE_AHEAD_MS_MAX));
        assert_eq!(clock.tick(1_000).counter, 8);
        assert_eq!(clock.tick(999).counter, 9, "timestamps must increase when the wall clock goes back");
    }

    proptest! {
        #[test]
        fn timestamps_increase_for_any_wall_clock(steps in prop::collection::vec((0..5_000_u64, any::<bool>()), 1..60)) {
            let mut clock = HybridClock::new(NodeId::new("a").unwrap());
            let mut greatest = (0, 0);
            for (unix_ms, foreign) in steps {
                if foreign {
                    clock.observe(unix_ms, &timestamp(unix_ms));
                    greatest = greatest.max((unix_ms, 7));
                } else {
                    let made = clock.tick(unix_ms);
                    prop_assert!((made.unix_ms, made.counter) > greatest);
                    greatest = (made.unix_ms, made.counter);
                }
            }
        }
    }
}
