//! Tracks whether this node sees a majority of the roster, and emits events when that changes.

use std::time::{Duration, Instant};

use crate::event::MemberEvent;

/// Tracks whether this node has a majority, and whether a loss has been reported.
#[derive(Debug, Default)]
pub(crate) struct MajorityWatch {
    holds: bool,
    /// Whether this node has ever had a majority together with other nodes. Until then, a missing majority is
    /// not a partition: the node has just started, and has yet to meet its peers.
    had_majority: bool,
    /// The time at which this node lost contact with a majority. It is set only while the loss has not been
    /// reported yet.
    lost_at: Option<Instant>,
    is_loss_reported: bool,
}

impl MajorityWatch {
    pub(crate) fn holds(&self) -> bool {
        self.holds
    }

    /// Records whether this node currently sees a majority of the roster, and returns the event to emit. The
    /// loss of the majority is reported only after it has lasted for `delay`. The reason is that a node may
    /// learn the roster before it has met the members, and then briefly lacks a majority.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        holds: bool,
        alone: bool,
        delay: Duration,
    ) -> Option<MemberEvent> {
        self.holds = holds;
        if holds {
            self.had_majority |= !alone;
            self.lost_at = None;
            return std::mem::take(&mut self.is_loss_reported).then_some(MemberEvent::PartitionHealed);
        }
        if !self.had_majority || self.is_loss_reported {
            return None;
        }
        let lost_at = *self.lost_at.get_or_insert(now);
        if now < lost_at + delay {
            return None;
        }
        self.lost_at = None;
        self.is_loss_reported = true;
        Some(MemberEvent::PartitionOccurred)
    }

    /// If this node has lost the majority but not reported that yet, returns when the report is due: `delay`
    /// after the loss.
    pub(crate) fn next_deadline(&self, delay: Duration) -> Option<Instant> {
        self.lost_at.map(|at| at + delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_secs(1);

    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn origin() -> Instant {
        Instant::now()
    }

    #[test]
    fn loss_is_reported_after_the_delay_and_recovery_at_once() {
        let start = origin();
        let mut watch = MajorityWatch::default();
        assert_eq!(watch.observe(start, true, false, DELAY), None);
        assert_eq!(watch.observe(start, false, false, DELAY), None);
        assert_eq!(watch.next_deadline(DELAY), Some(start + DELAY));
        assert_eq!(watch.observe(start, true, false, DELAY), None, "a brief loss must not be reported");
        assert_eq!(watch.observe(start, false, false, DELAY), None);
        let later = start + DELAY;
        assert_eq!(watch.observe(later, false, false, DELAY), Some(MemberEvent::PartitionOccurred));
        assert_eq!(watch.observe(later + DELAY, false, false, DELAY), None);
        assert_eq!(watch.next_deadline(DELAY), None);
        assert_eq!(watch.observe(later, true, false, DELAY), Some(MemberEvent::PartitionHealed));
        assert_eq!(watch.observe(later, true, false, DELAY), None);
    }

    #[test]
    fn node_that_never_had_a_majority_reports_no_loss() {
        let start = origin();
        let mut watch = MajorityWatch::default();
        assert_eq!(watch.observe(start, true, true, DELAY), None);
        assert_eq!(watch.observe(start, false, false, DELAY), None);
        assert_eq!(watch.observe(start + DELAY, false, false, DELAY), None);
    }
}
