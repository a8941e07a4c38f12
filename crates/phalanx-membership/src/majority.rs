//! Tracks whether this node sees a majority of the roster, and emits events when that changes.

use std::time::{Duration, Instant};

use crate::event::MemberEvent;

/// Tracks whether this node has a majority, and whether a loss has been reported.
#[derive(Debug, Default)]
pub(crate) struct MajorityWatch {
    holds: bool,
    /// Whether this node has ever had a majority together with other nodes. A node that has just started is
    /// not partitioned, but has yet to meet its peers.
    seen: bool,
    /// When the majority was lost, until the loss is reported.
    lost_at: Option<Instant>,
    told: bool,
}

impl MajorityWatch {
    pub(crate) fn holds(&self) -> bool {
        self.holds
    }

    /// Records the current state, and returns the event to emit. A loss is reported only after it has lasted
    /// for `delay`, because a node that learns the roster before it meets the members briefly lacks a
    /// majority.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        holds: bool,
        alone: bool,
        patience: Duration,
    ) -> Option<MemberEvent> {
        self.holds = holds;
        if holds {
            self.seen |= !alone;
            self.lost_at = None;
            return std::mem::take(&mut self.told).then_some(MemberEvent::PartitionHealed);
        }
        if !self.seen || self.told {
            return None;
        }
        let lost_at = *self.lost_at.get_or_insert(now);
        if now < lost_at + patience {
            return None;
        }
        self.lost_at = None;
        self.told = true;
        Some(MemberEvent::PartitionOccurred)
    }

    /// Returns when a pending loss must be reported if nothing else happens.
    pub(crate) fn next_deadline(&self, patience: Duration) -> Option<Instant> {
        self.lost_at.map(|at| at + patience)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn origin() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_loss_is_told_once_it_lasts_and_the_return_at_once() {
        let start = origin();
        let mut watch = MajorityWatch::default();
        assert_eq!(watch.observe(start, true, false, PATIENCE), None);
        assert_eq!(watch.observe(start, false, false, PATIENCE), None);
        assert_eq!(watch.next_deadline(PATIENCE), Some(start + PATIENCE));
        assert_eq!(watch.observe(start, true, false, PATIENCE), None, "a brief loss must not be reported");
        assert_eq!(watch.observe(start, false, false, PATIENCE), None);
        let later = start + PATIENCE;
        assert_eq!(watch.observe(later, false, false, PATIENCE), Some(MemberEvent::PartitionOccurred));
        assert_eq!(watch.observe(later + PATIENCE, false, false, PATIENCE), None);
        assert_eq!(watch.next_deadline(PATIENCE), None);
        assert_eq!(watch.observe(later, true, false, PATIENCE), Some(MemberEvent::PartitionHealed));
        assert_eq!(watch.observe(later, true, false, PATIENCE), None);
    }

    #[test]
    fn who_never_saw_a_majority_lost_none() {
        let start = origin();
        let mut watch = MajorityWatch::default();
        assert_eq!(watch.observe(start, true, true, PATIENCE), None);
        assert_eq!(watch.observe(start, false, false, PATIENCE), None);
        assert_eq!(watch.observe(start + PATIENCE, false, false, PATIENCE), None);
    }
}
