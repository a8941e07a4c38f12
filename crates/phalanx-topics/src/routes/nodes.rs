//! Interned sets of nodes: each distinct set is stored once, however many routes use it.

use phalanx_base::sorted::SortedMap;
use slab::Slab;

/// A peer's index, assigned by the local exchange. The range covers the largest possible number of control
/// nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PeerIndex(pub(crate) u8);

/// A bit set of peer indexes. The first word holds indexes 0 to 127, and the second holds the rest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeSet([u128; 2]);

impl NodeSet {
    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    pub(crate) fn contains(self, peer: PeerIndex) -> bool {
        self.with(peer) == self
    }

    pub(super) fn with(self, peer: PeerIndex) -> Self {
        self.union(Self::of(peer))
    }

    pub(super) fn without(self, peer: PeerIndex) -> Self {
        let Self([lower, upper]) = Self::of(peer);
        Self([self.0[0] & !lower, self.0[1] & !upper])
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self([self.0[0] | other.0[0], self.0[1] | other.0[1]])
    }

    fn of(peer: PeerIndex) -> Self {
        let bit = 1 << (peer.0 % 128);
        if peer.0 < 128 { Self([bit, 0]) } else { Self([0, bit]) }
    }

    fn first(self) -> Option<PeerIndex> {
        let first = match self.0 {
            [0, 0] => return None,
            [0, upper] => 128 + upper.trailing_zeros(),
            [lower, _] => lower.trailing_zeros(),
        };
        u8::try_from(first).ok().map(PeerIndex)
    }
}

impl IntoIterator for NodeSet {
    type Item = PeerIndex;
    type IntoIter = Nodes;

    fn into_iter(self) -> Nodes {
        Nodes(self)
    }
}

/// An iterator over the peers of a [`NodeSet`], in index order.
#[derive(Debug)]
pub(crate) struct Nodes(NodeSet);

impl Iterator for Nodes {
    type Item = PeerIndex;

    fn next(&mut self) -> Option<PeerIndex> {
        let next = self.0.first()?;
        self.0 = self.0.without(next);
        Some(next)
    }
}

/// The reference-counted node sets that routes use. A route stores a set's four-byte ID instead of the
/// 32-byte set.
#[derive(Debug, Default)]
pub(super) struct NodeSets {
    /// Each distinct set of nodes, with the number of routes that refer to it.
    sets: Slab<(NodeSet, u32)>,
    ids: SortedMap<NodeSet, u32>,
}

impl NodeSets {
    #[inline]
    pub(super) fn get(&self, id: u32) -> NodeSet {
        self.sets.get(id as usize).map_or_else(NodeSet::default, |(nodes, _)| *nodes)
    }

    /// Returns the ID of `nodes`, interning the set if necessary, and increments its reference count.
    pub(super) fn acquire(&mut self, nodes: NodeSet) -> u32 {
        // The cast is safe: there are no more sets than routes, and the routes fit in memory.
        let id = *self.ids.entry(nodes).or_insert_with(|| self.sets.insert((nodes, 0)) as u32);
        self.sets[id as usize].1 += 1;
        id
    }

    /// Decrements the reference count of a set, and frees the set at zero.
    pub(super) fn release(&mut self, id: u32) {
        let (nodes, routes) = &mut self.sets[id as usize];
        *routes -= 1;
        if *routes == 0 {
            self.ids.remove(nodes);
            self.sets.remove(id as usize);
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.sets.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_set_holds_every_peer_index() {
        let all = (0..=u8::MAX).map(PeerIndex).fold(NodeSet::default(), NodeSet::with);
        assert!(all.into_iter().eq((0..=u8::MAX).map(PeerIndex)));
        for peer in [0, 127, 128, 255].map(PeerIndex) {
            let others = all.without(peer);
            assert!(all.contains(peer) && !others.contains(peer) && others.into_iter().count() == 255);
            assert_eq!(others.with(peer), all);
        }
        assert!(NodeSet::default().is_empty());
    }
}
