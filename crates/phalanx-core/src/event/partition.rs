//! Detects a likely network partition from several control nodes going down together.
//!
//! A node that sees at most half of the roster knows that it is cut off, and reports `PartitionOccurred`. The
//! majority side cannot tell a partition from crashes. But two machines rarely crash at the same time.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_membership::MemberEvent;
use tokio::time::Instant;

use super::events::ClusterEvent;

/// Control nodes that go down within this time of each other count as failing simultaneously. The failure
/// detector needs this long to declare two unreachable nodes down, one after the other.
const WINDOW: Duration = Duration::from_secs(10);

/// The minimum number of control nodes that must go down within [`WINDOW`] to suspect a partition.
const DOWN_MIN: usize = 2;

/// Tracks which control nodes are down, to report the start and end of a suspected partition.
#[derive(Debug, Default)]
pub(crate) struct PartitionDetector {
    /// The control nodes that are down, and since when. Bounded by the size of the roster.
    down: SortedMap<NodeId, Instant>,
    /// The control nodes that were reported as cut off by a network partition and have not come back.
    reported: BTreeSet<NodeId>,
}

impl PartitionDetector {
    /// Handles a membership event, and returns the partition event that it causes, if any.
    pub(crate) fn handle(&mut self, now: Instant, event: &MemberEvent) -> Option<ClusterEvent> {
        match event {
            MemberEvent::Down(boot) => {
                self.down.insert(boot.node.clone(), now);
                self.suspect(now)
            }
            MemberEvent::Joined(member) => self.handle_return(&member.boot.node),
            MemberEvent::Up(boot) | MemberEvent::Left(boot) | MemberEvent::Removed(boot) => {
                self.handle_return(&boot.node)
            }
            _ => None,
        }
    }

    fn suspect(&mut self, now: Instant) -> Option<ClusterEvent> {
        let together = self.down.iter().filter(|(_, at)| now < **at + WINDOW).map(|(node, _)| node.clone());
        let together: BTreeSet<NodeId> = together.collect();
        if together.len() < DOWN_MIN && self.reported.is_empty() {
            return None;
        }
        // Nodes that go down soon afterwards belong to the partition that was already reported.
        let is_new = self.reported.is_empty();
        self.reported.extend(together);
        let away = self.reported.iter().cloned().collect();
        is_new.then_some(ClusterEvent::PartitionSuspected { away })
    }

    fn handle_return(&mut self, node: &NodeId) -> Option<ClusterEvent> {
        self.down.remove(node);
        let was_away = self.reported.remove(node);
        (was_away && self.reported.is_empty()).then_some(ClusterEvent::PartitionEnded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::{Boot, Generation};

    fn boot(name: &str) -> Boot {
        Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) }
    }

    fn down(name: &str) -> MemberEvent {
        MemberEvent::Down(boot(name))
    }

    #[tokio::test]
    async fn two_simultaneous_failures_are_a_partition_until_all_return() {
        let mut detector = PartitionDetector::default();
        let now = Instant::now();
        assert_eq!(detector.handle(now, &down("a")), None);
        let away = vec![boot("a").node, boot("b").node];
        let event = detector.handle(now + WINDOW / 2, &down("b"));
        assert_eq!(event, Some(ClusterEvent::PartitionSuspected { away }));
        assert_eq!(detector.handle(now + WINDOW / 2, &down("c")), None, "a partition is reported only once");
        assert_eq!(detector.handle(now, &MemberEvent::Up(boot("a"))), None);
        assert_eq!(detector.handle(now, &MemberEvent::Removed(boot("b"))), None);
        assert_eq!(detector.handle(now, &MemberEvent::Up(boot("c"))), Some(ClusterEvent::PartitionEnded));
        assert_eq!(detector.handle(now, &MemberEvent::Up(boot("c"))), None);
    }

    #[tokio::test]
    async fn failures_far_apart_are_not_a_partition() {
        let mut detector = PartitionDetector::default();
        let now = Instant::now();
        assert_eq!(detector.handle(now, &down("a")), None);
        assert_eq!(detector.handle(now + WINDOW, &down("b")), None);
        assert_eq!(detector.handle(now + WINDOW, &MemberEvent::Up(boot("b"))), None);
        assert_eq!(
            detector.handle(now + WINDOW + WINDOW, &down("b")),
            None,
            "the first failure is outside the window"
        );
    }
}
