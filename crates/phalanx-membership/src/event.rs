//! Membership and roster events for subscribers.

use std::collections::VecDeque;

use phalanx_base::{Boot, RosterVersion};

use crate::view::MemberView;

/// The maximum number of unpolled events. Beyond it, the oldest are dropped. It holds several changes of
/// every member of the largest cluster.
pub const EVENTS_MAX: usize = 1_024;

/// A change in a member's state or in the roster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberEvent {
    /// A node with a previously unknown name or generation is alive: a new node has joined, or a known one
    /// has restarted.
    Joined(MemberView),
    /// A member that was suspect or down is alive again, without having restarted.
    Up(Boot),
    /// A member missed a probe and is suspected of failure. It still counts as alive.
    Suspect(Boot),
    /// A member was declared down, because it did not refute a suspicion in time.
    Down(Boot),
    /// A member left the cluster gracefully.
    Left(Boot),
    /// A member was dropped from the member list, because it was removed or has long been down or gone.
    Removed(Boot),
    /// An operator removed this node, which now leaves the cluster. It can rejoin only after a restart.
    Expelled,
    /// This node has lost the majority: it is cut off, or too many nodes are down. Emitted once that has
    /// lasted for a probe period, and only if the node had a majority before. It never occurs in a cluster of
    /// two.
    PartitionOccurred,
    /// This node has regained the majority after [`MemberEvent::PartitionOccurred`].
    PartitionHealed,
    /// The roster changed to this version.
    Updated(RosterVersion),
    /// This many events were dropped because the caller did not poll in time. Read the current view instead.
    Missed(u64),
}

/// The bounded queue of events that have not been polled.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    queue: VecDeque<MemberEvent>,
    /// The number of events dropped since the last poll. They were older than all queued events.
    missed: u64,
}

impl EventQueue {
    pub(crate) fn push(&mut self, event: MemberEvent) {
        if self.queue.len() >= EVENTS_MAX {
            self.queue.pop_front();
            self.missed += 1;
        }
        self.queue.push_back(event);
    }

    pub(crate) fn pop(&mut self) -> Option<MemberEvent> {
        match std::mem::take(&mut self.missed) {
            0 => self.queue.pop_front(),
            missed => Some(MemberEvent::Missed(missed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_events_are_dropped_and_counted() {
        let mut queue = EventQueue::default();
        let total = EVENTS_MAX as u64 + 3;
        (1..=total).for_each(|version| queue.push(MemberEvent::Updated(RosterVersion(version))));
        assert_eq!(queue.pop(), Some(MemberEvent::Missed(3)));
        assert_eq!(queue.pop(), Some(MemberEvent::Updated(RosterVersion(4))));
        let rest: Vec<MemberEvent> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(rest.last(), Some(&MemberEvent::Updated(RosterVersion(total))));
        assert_eq!(rest.len(), EVENTS_MAX - 1);
    }
}
