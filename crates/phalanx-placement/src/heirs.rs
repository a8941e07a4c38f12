//! Predicts a partition's next owner if its owner leaves: the next different node on the ring after the
//! owner's point.

use std::hash::BuildHasher;

use phalanx_base::{NodeId, Partition};

use crate::hash::{Lookup, RingHash};
use crate::ring::points;

/// The sorted positions of the ring's points, each with the next different node after it.
pub(crate) struct Heirs {
    places: Vec<u64>,
    next: Vec<u16>,
}

impl Heirs {
    /// Builds the table from the same nodes and weights as the [`Ring`](crate::ring::Ring).
    pub(crate) fn new(nodes: &[NodeId], weights: &[u16]) -> Self {
        let mut stands: Vec<(u64, u16)> =
            points(nodes, weights).map(|point| (RingHash.hash_one(&point), point.index)).collect();
        stands.sort_by_key(|(place, _)| *place);
        // Walk backwards around the ring twice, since the last point's successor is at the start.
        let mut next = vec![0; stands.len()];
        let (mut last, mut other) = (0, 0);
        for at in (0..stands.len()).rev().chain((0..stands.len()).rev()) {
            let (_, node) = stands[at];
            if node != last {
                (last, other) = (node, last);
            }
            next[at] = other;
        }
        Self { places: stands.into_iter().map(|(place, _)| place).collect(), next }
    }

    /// Returns the successor of the node that a ring search found at this attempt, or that node itself if
    /// there is no other.
    pub(crate) fn after(&self, partition: Partition, attempt: u32) -> u16 {
        let place = RingHash.hash_one(Lookup { partition, attempt });
        let at = self.places.partition_point(|stands| *stands < place);
        self.next[at % self.next.len()]
    }
}
