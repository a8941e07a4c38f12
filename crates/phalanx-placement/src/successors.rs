//! Predicts a partition's next owner if its owner leaves: the next different node on the ring after the
//! owner's point.

use std::hash::BuildHasher;

use phalanx_base::{NodeId, Partition};

use crate::hash::{Lookup, RingHash};
use crate::ring::points;

/// The sorted positions of the points on the hash ring. For each point, it also holds the next node on the
/// ring that differs from the point's own node.
pub(crate) struct Successors {
    positions: Vec<u64>,
    next: Vec<u16>,
}

impl Successors {
    /// Builds the table from the same nodes and weights as the [`Ring`](crate::ring::Ring).
    pub(crate) fn new(nodes: &[NodeId], weights: &[u16]) -> Self {
        let mut entries: Vec<(u64, u16)> =
            points(nodes, weights).map(|point| (RingHash.hash_one(&point), point.index)).collect();
        entries.sort_by_key(|(position, _)| *position);
        // Walk backwards around the ring twice, since the last point's successor is at the start.
        let mut next = vec![0; entries.len()];
        let mut last = 0;
        let mut other = 0;
        for at in (0..entries.len()).rev().chain((0..entries.len()).rev()) {
            let (_, node) = entries[at];
            if node != last {
                (last, other) = (node, last);
            }
            next[at] = other;
        }
        Self { positions: entries.into_iter().map(|(position, _)| position).collect(), next }
    }

    /// Looks up the node that `partition` hashes to on the ring in search attempt number `attempt`, and
    /// returns the next different node on the ring. If the ring has only one node, returns that node.
    pub(crate) fn after(&self, partition: Partition, attempt: u32) -> u16 {
        let position = RingHash.hash_one(Lookup { partition, attempt });
        let at = self.positions.partition_point(|point| *point < position);
        self.next[at % self.next.len()]
    }
}
