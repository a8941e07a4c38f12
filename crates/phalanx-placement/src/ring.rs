//! The hash ring, which finds an acceptable control node for a partition.
//!
//! This is consistent hashing with bounded loads (Mirrokni, Thorup and Zadimoghaddam, 2018), except that a
//! rejected partition probes a new position instead of the next point, so that a full node does not overload
//! its neighbour.

use hashring::HashRing;
use phalanx_base::{NodeId, Partition};

use crate::hash::{Lookup, Point, RingHash, rank};

/// The number of points on the hash ring per unit of a control node's weight. With this many points, the
/// number of partitions per node varies by about 4 % (1/√512). Few partitions therefore have to go to another
/// node because their first choice has reached its cap.
const POINTS_PER_WEIGHT: u32 = 512;

/// The maximum number of ring positions that one search probes.
///
/// A search for an owner usually succeeds at the first probe. Each node is capped at 1.1 times its fair share
/// of the partitions. The nodes below their cap therefore have at least 1/11 of the total weight, and so
/// about 1/11 of the ring (±4 %). Even in that worst case, only about one search in 400 fails.
///
/// In a search for a standby, only one of many nodes may be acceptable. The limit then bounds the work.
const ATTEMPTS_MAX: u32 = 64;

/// Returns all points that these nodes occupy on the hash ring. Each node gets a number of points
/// proportional to its weight.
pub(crate) fn points<'a, 'w>(
    nodes: &'a [NodeId],
    weights: &'w [u16],
) -> impl Iterator<Item = Point<'a>> + use<'a, 'w> {
    (0..).zip(nodes).zip(weights).flat_map(|((index, node), weight)| {
        (0..u32::from(*weight) * POINTS_PER_WEIGHT).map(move |number| Point { node, index, number })
    })
}

pub(crate) struct Ring<'a> {
    nodes: &'a [NodeId],
    ring: HashRing<Point<'a>, RingHash>,
}

impl<'a> Ring<'a> {
    /// Builds a ring from nodes sorted by ID, and their weights. The same input gives the same ring: points
    /// are added in node order, and the sort by hash is stable.
    pub(crate) fn new(nodes: &'a [NodeId], weights: &[u16]) -> Self {
        let mut ring = HashRing::with_hasher(RingHash);
        ring.batch_add(points(nodes, weights).collect());
        Self { nodes, ring }
    }

    /// Finds a node that satisfies `accepts` for a partition. Each probe looks up one ring position, derived
    /// from the partition and `attempt`, and then increments `attempt`. If all probes fail, returns the
    /// acceptable node with the highest rank for this partition. Returns `None` only if no node is
    /// acceptable.
    pub(crate) fn find(
        &self,
        partition: Partition,
        attempt: &mut u32,
        accepts: impl Fn(u16) -> bool,
    ) -> Option<u16> {
        for _ in 0..ATTEMPTS_MAX {
            let lookup = Lookup { partition, attempt: *attempt };
            *attempt += 1;
            let index = self.ring.get(&lookup)?.index;
            if accepts(index) {
                return Some(index);
            }
        }
        // A rank depends only on the partition and one node, so a node joining or leaving does not reorder
        // the others.
        (0..)
            .zip(self.nodes)
            .filter(|(index, _)| accepts(*index))
            .max_by_key(|(_, node)| rank(partition, node))
            .map(|(index, _)| index)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn nodes(count: usize) -> Vec<NodeId> {
        (0..count).map(|number| NodeId::new(&format!("node-{number:03}")).unwrap()).collect()
    }

    #[test]
    fn a_search_finds_the_one_acceptable_node_or_none() {
        let nodes = nodes(100);
        let ring = Ring::new(&nodes, &[1; 100]);
        for partition in (0..500).map(Partition) {
            assert_eq!(ring.find(partition, &mut 0, |index| index == 42), Some(42));
            assert_eq!(ring.find(partition, &mut 0, |_| false), None);
        }
        assert_eq!(Ring::new(&[], &[]).find(Partition(0), &mut 0, |_| true), None);
    }

    #[test]
    fn search_continues_from_the_last_attempt() {
        let nodes = nodes(3);
        let ring = Ring::new(&nodes, &[1; 3]);
        let mut attempt = 0;
        let first = ring.find(Partition(7), &mut attempt, |_| true);
        assert_eq!(attempt, 1);
        let other = ring.find(Partition(7), &mut attempt, |index| Some(index) != first);
        assert!(other.is_some() && other != first && attempt > 1);
    }

    #[test]
    fn the_fallback_spreads_over_the_acceptable_nodes() {
        let nodes = nodes(100);
        let ring = Ring::new(&nodes, &[1; 100]);
        let mut found = [0; 3];
        for partition in (0..3000).map(Partition) {
            // Reject every ring probe, so that the ranks decide.
            let calls = Cell::new(0);
            let accepts = |index| calls.replace(calls.get() + 1) >= ATTEMPTS_MAX && index < 3;
            let index = ring.find(partition, &mut 0, accepts).unwrap();
            found[usize::from(index)] += 1;
        }
        assert!(found.iter().all(|count| (900..=1100).contains(count)), "{found:?}");
    }
}
