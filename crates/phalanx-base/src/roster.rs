//! A sorted, read-only view of all control nodes that the cluster knows.

use serde::{Deserialize, Serialize};

use crate::{AddressList, Generation, NodeId};

/// The lifecycle state of a control node in the roster. When entries are merged, the later state wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RosterState {
    /// The node has contacted the cluster but owns no partitions yet.
    Joining,
    /// The node owns its share of the partitions.
    Active,
    /// The node is handing over its partitions before it leaves.
    Draining,
    /// The node has left or was down for too long, and owns no partitions.
    Gone,
}

/// The roster's record of one control node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// The control node's name.
    pub node: NodeId,
    /// The generation in which the node was last seen.
    pub generation: Generation,
    /// The node's lifecycle state.
    pub state: RosterState,
    /// The node's relative share of the partitions: 1 to [`RosterEntry::WEIGHT_MAX`], usually 1.
    pub weight: u16,
    /// The node's failure zone, such as a rack or a data center, or empty if unset. Standbys are placed
    /// outside the owner's zone where possible.
    pub zone: String,
    /// The node's advertised addresses.
    pub addresses: AddressList,
    /// The entry's version, which increases with every change.
    pub version: u64,
}

impl RosterEntry {
    /// The maximum weight of a control node. The ring is not designed for nodes that differ in size by more
    /// than this factor.
    pub const WEIGHT_MAX: u16 = 64;
}

/// The version of a roster: the sum of the versions of its entries. The sum grows with every update. So if
/// one view of the roster was derived from another, the view with the greater sum is never the older one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct RosterVersion(pub u64);

/// An immutable view of the roster, sorted by node ID, with one entry per node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RosterView {
    entries: Vec<RosterEntry>,
}

impl RosterView {
    /// Creates a view from entries in any order. If a node has several entries, keeps the one with the
    /// highest version.
    #[must_use]
    pub fn new(mut entries: Vec<RosterEntry>) -> Self {
        entries.sort_by(|a, b| a.node.cmp(&b.node).then(b.version.cmp(&a.version)));
        entries.dedup_by(|later, first| later.node == first.node);
        Self { entries }
    }

    /// Returns all entries, sorted by node ID.
    #[must_use]
    pub fn entries(&self) -> &[RosterEntry] {
        &self.entries
    }

    /// Returns the entry for `node`, if there is one.
    #[must_use]
    pub fn entry(&self, node: &NodeId) -> Option<&RosterEntry> {
        self.entries.binary_search_by(|entry| entry.node.cmp(node)).ok().map(|at| &self.entries[at])
    }

    /// Iterates over the entries of active nodes, which are the ones that own partitions.
    pub fn active(&self) -> impl Iterator<Item = &RosterEntry> {
        self.entries.iter().filter(|entry| entry.state == RosterState::Active)
    }

    /// Returns the sum of the entries' versions.
    #[must_use]
    pub fn version(&self) -> RosterVersion {
        RosterVersion(self.entries.iter().fold(0, |sum, entry| sum.saturating_add(entry.version)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, version: u64) -> RosterEntry {
        RosterEntry {
            node: NodeId::new(name).unwrap(),
            generation: Generation::from_u64(1),
            state: RosterState::Active,
            weight: 1,
            zone: String::new(),
            addresses: AddressList::default(),
            version,
        }
    }

    #[test]
    fn a_view_is_sorted_and_keeps_the_newest() {
        let view = RosterView::new(vec![entry("b", 1), entry("a", 2), entry("b", 5)]);
        assert_eq!(view, RosterView::new(vec![entry("b", 5), entry("b", 1), entry("a", 2)]));
        assert_eq!(view.version(), RosterVersion(7));
        assert_eq!(view.entry(&NodeId::new("b").unwrap()).map(|e| e.version), Some(5));
        assert_eq!(view.entry(&NodeId::new("c").unwrap()), None);
    }
}
