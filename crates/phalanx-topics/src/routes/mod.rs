//! The routing table: the filter fingerprints that other nodes have announced.
//!
//! The table maps each fingerprint to the set of nodes that announced it. A topic is looked up once per shape
//! (a filter's level count and wildcard positions). A chance collision only causes a message to be forwarded
//! to a node that then drops it.

mod nodes;

use std::collections::hash_map::Entry;
use std::hash::Hash;

use nodes::NodeSets;
pub(crate) use nodes::{NodeSet, PeerIndex};
use phalanx_base::sorted::{SortedMap, SortedSet};

use crate::fingerprint::{Fingerprint, FingerprintMap, Hasher, Levels, Probe, Shape};
use crate::subscriptions::RouteChecksum;

/// The maximum number of filter shapes that are looked up per topic. A shape is a filter's number of levels
/// and the positions of its wildcards. If another node's filters would exceed this limit, that node is sent
/// every message.
const SHAPES_MAX: usize = 256;

/// The routes of all other nodes.
#[derive(Debug)]
pub(crate) struct Routes {
    hasher: Hasher,
    /// Maps each fingerprint to the ID of its node set in `sets`.
    table: FingerprintMap<Halves, u32>,
    sets: NodeSets,
    peers: SortedMap<PeerIndex, Peer>,
    /// The filter shapes (wildcard patterns) with which a topic is looked up in the routing table. These are
    /// the shapes of all nodes except those in `over_shape_limit`.
    probes: Vec<Probe>,
    /// The nodes that are sent every message because their routes are not in sync.
    unsynced: NodeSet,
    /// The nodes that are sent every message, because their filters have more shapes than `SHAPES_MAX`
    /// allows. A shape is a filter's level count and wildcard positions.
    over_shape_limit: NodeSet,
}

#[derive(Debug, Default)]
struct Peer {
    shapes: Vec<Shape>,
    checksum: RouteChecksum,
}

/// A 64-bit filter fingerprint stored as two `u32` halves. The four-byte alignment shrinks a routing table
/// entry from 16 bytes to 12.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Halves([u32; 2]);

impl From<Fingerprint> for Halves {
    #[inline]
    fn from(fingerprint: Fingerprint) -> Self {
        Self([(fingerprint.0 >> 32) as u32, fingerprint.0 as u32])
    }
}

impl From<Halves> for Fingerprint {
    fn from(Halves([high, low]): Halves) -> Self {
        Self(u64::from(high) << 32 | u64::from(low))
    }
}

impl Hash for Halves {
    #[inline]
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write_u64(Fingerprint::from(*self).0);
    }
}

impl Routes {
    pub(crate) fn new(hasher: Hasher) -> Self {
        Self {
            hasher,
            table: FingerprintMap::default(),
            sets: NodeSets::default(),
            peers: SortedMap::new(),
            probes: Vec::new(),
            unsynced: NodeSet::default(),
            over_shape_limit: NodeSet::default(),
        }
    }

    /// Applies a peer's route changes. Duplicate additions and removals are ignored. `shapes` lists the
    /// shapes of all of the peer's routes.
    pub(crate) fn change(
        &mut self,
        peer: PeerIndex,
        added: &[Fingerprint],
        removed: &[Fingerprint],
        shapes: &[Shape],
    ) {
        let known = self.peers.entry(peer).or_default();
        for route in removed {
            let Some(set) = self.table.get_mut(&Halves::from(*route)) else { continue };
            let nodes = self.sets.get(*set);
            if !nodes.contains(peer) {
                continue;
            }
            known.checksum.remove(*route);
            self.sets.release(*set);
            let left = nodes.without(peer);
            if left.is_empty() {
                self.table.remove(&Halves::from(*route));
            } else {
                *set = self.sets.acquire(left);
            }
        }
        for route in added {
            let set = self.table.entry(Halves::from(*route));
            let nodes =
                if let Entry::Occupied(set) = &set { self.sets.get(*set.get()) } else { NodeSet::default() };
            if nodes.contains(peer) {
                continue;
            }
            known.checksum.add(*route);
            let new = self.sets.acquire(nodes.with(peer));
            match set {
                Entry::Occupied(mut set) => self.sets.release(set.insert(new)),
                Entry::Vacant(set) => drop(set.insert(new)),
            }
        }
        if known.shapes != shapes {
            // Keep one shape more than the limit, which is enough to detect that the limit is exceeded.
            known.shapes = shapes.iter().take(SHAPES_MAX + 1).copied().collect();
            self.rebuild_probes();
        }
    }

    /// Removes a peer's routes and its filter shapes (wildcard patterns). If all messages were being
    /// forwarded to the peer regardless of its routes, that stops too.
    pub(crate) fn remove(&mut self, peer: PeerIndex) {
        self.unsynced = self.unsynced.without(peer);
        let Some(known) = self.peers.remove(&peer) else { return };
        if known.checksum.count > 0 {
            let sets = &mut self.sets;
            self.table.retain(|_, set| {
                let nodes = sets.get(*set);
                if !nodes.contains(peer) {
                    return true;
                }
                sets.release(*set);
                let left = nodes.without(peer);
                if !left.is_empty() {
                    *set = sets.acquire(left);
                }
                !left.is_empty()
            });
            if self.table.len() < self.table.capacity() / 4 {
                self.table.shrink_to(self.table.len() * 2);
            }
        }
        self.rebuild_probes();
    }

    /// Returns the checksum of a peer's routes.
    pub(crate) fn checksum(&self, peer: PeerIndex) -> RouteChecksum {
        self.peers.get(&peer).map_or_else(RouteChecksum::default, |peer| peer.checksum)
    }

    /// Returns the nodes that have a route for `topic`. The result may include false positives.
    #[cfg(test)]
    pub(crate) fn find(&self, topic: &crate::topic::TopicName) -> NodeSet {
        self.find_at(&self.hasher.topic(topic))
    }

    /// Returns the nodes that have a route for an already hashed topic. The result may include false
    /// positives.
    pub(crate) fn find_at(&self, levels: &Levels) -> NodeSet {
        let found = self.probes.iter().filter_map(|probe| self.table.get(&levels.at(probe)?.into()));
        found.fold(self.unsynced.union(self.over_shape_limit), |nodes, set| nodes.union(self.sets.get(*set)))
    }

    /// Sets whether a peer is sent every message, which is needed while its routes are not in sync.
    pub(crate) fn set_forward_all(&mut self, peer: PeerIndex, is_sent_all: bool) {
        self.unsynced = if is_sent_all { self.unsynced.with(peer) } else { self.unsynced.without(peer) };
    }

    /// Returns the value last passed to [`set_forward_all`](Self::set_forward_all) for a peer.
    #[cfg(test)]
    pub(crate) fn forwards_all(&self, peer: PeerIndex) -> bool {
        self.unsynced.contains(peer)
    }

    /// Returns the nodes that are sent every message because their clients' topic filters have too many
    /// different shapes. A shape is a filter's number of levels and the positions of its wildcards.
    pub(crate) fn over_shape_limit(&self) -> NodeSet {
        self.over_shape_limit
    }

    /// Rebuilds the list of filter shapes that each topic is looked up with, after a peer's shapes have
    /// changed. A shape is a filter's number of levels and the positions of its wildcards.
    fn rebuild_probes(&mut self) {
        let mut shapes = SortedSet::new();
        self.over_shape_limit = NodeSet::default();
        for (peer, known) in &self.peers {
            let new: SortedSet<Shape> =
                known.shapes.iter().filter(|shape| !shapes.contains(*shape)).copied().collect();
            if shapes.len() + new.len() > SHAPES_MAX {
                self.over_shape_limit = self.over_shape_limit.with(*peer);
            } else {
                shapes.extend(new);
            }
        }
        self.probes = shapes.into_iter().map(|shape| self.hasher.probe(shape)).collect();
    }
}

#[cfg(test)]
mod tests;
