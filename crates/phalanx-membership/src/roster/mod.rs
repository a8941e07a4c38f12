//! The roster: one merged record for each control node that the cluster knows.
//!
//! A node may learn a record from any peer, but writes only its own. There are two exceptions, both of which
//! need a majority: evicting a node that has been down for too long, and removing a node at an operator's
//! request.
//!
//! A node that receives a record about itself that it did not write refutes it by raising its own version. A
//! live node's own record therefore always wins in the end, unless an operator has removed the node.

#[cfg(test)]
mod tests;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{AddressList, NodeId, RosterView};

use crate::limits::ROSTER_NODES_MAX;
use crate::record::{RECORD_VERSION_MAX, Record, Standing};

/// The result of merging a record into the roster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merge {
    /// The record was already known, or is older than the known one.
    Unchanged,
    /// The record is new, and has replaced any older one.
    Changed,
    /// The record describes the local node, but the local node did not write it. To override it, the node has
    /// raised its own record to a higher version.
    Refuted,
    /// The merged record says that the local node was removed from the cluster. The local node's own record
    /// is now marked as removed.
    Expelled,
    /// The roster is full, and the record was dropped.
    Full,
}

/// The roster: one merged record for each control node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Roster {
    own: Record,
    /// The records of all other nodes.
    others: SortedMap<NodeId, Record>,
}

impl Roster {
    /// Creates a roster from the `stored` records. `own` is the local node's record. Its version is raised
    /// above that of any stored record for the same node.
    pub(crate) fn new(own: Record, stored: impl IntoIterator<Item = Record>) -> Self {
        let mut roster = Self { own, others: SortedMap::new() };
        for record in stored {
            roster.merge(record);
        }
        roster
    }

    pub(crate) fn own(&self) -> &Record {
        &self.own
    }

    pub(crate) fn record(&self, node: &NodeId) -> Option<&Record> {
        if node == self.own.node() { Some(&self.own) } else { self.others.get(node) }
    }

    /// Returns the records of all other nodes, sorted by node ID.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Record> {
        self.others.values()
    }

    /// Returns all records, starting with the local one.
    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        std::iter::once(&self.own).chain(self.others.values())
    }

    /// Returns the number of records, including the local one.
    pub(crate) fn len(&self) -> usize {
        self.others.len() + 1
    }

    /// Merges a record, which must have passed [`Record::check`].
    pub(crate) fn merge(&mut self, record: Record) -> Merge {
        if record.node() == self.own.node() {
            return self.refute(&record);
        }
        if let Some(known) = self.others.get_mut(record.node()) {
            if !record.supersedes(known) {
                return Merge::Unchanged;
            }
            *known = record;
            return Merge::Changed;
        }
        if self.len() >= ROSTER_NODES_MAX && !self.free_slot_for(&record) {
            return Merge::Full;
        }
        self.others.insert(record.node().clone(), record);
        Merge::Changed
    }

    /// Sets this node's lifecycle state in its own roster record, and increases the record's version. Returns
    /// `false` if the state is unchanged.
    pub(crate) fn write_own(&mut self, standing: Standing) -> bool {
        let changes = self.own.standing != standing;
        if changes {
            self.own.standing = standing;
            self.raise_own_version_above(self.own.version);
        }
        changes
    }

    /// Sets the local record's addresses and raises its version. Returns `false` if the addresses are
    /// unchanged.
    pub(crate) fn write_own_addresses(&mut self, addresses: AddressList) -> bool {
        let changes = self.own.addresses != addresses;
        if changes {
            self.own.addresses = addresses;
            self.raise_own_version_above(self.own.version);
        }
        changes
    }

    /// Evicts another node and returns its new record, or `None` if it is unknown or already gone. All nodes
    /// that start from the same record write an identical one.
    pub(crate) fn evict(&mut self, node: &NodeId) -> Option<&Record> {
        let record = self.others.get_mut(node).filter(|record| !record.standing.is_gone())?;
        record.standing = Standing::GivenUp;
        record.version = record.version.saturating_add(1).min(RECORD_VERSION_MAX);
        Some(record)
    }

    /// Turns another node's record into a tombstone and returns it, or `None` if nothing changes. The result
    /// is deterministic: all nodes that start from the same record write the same tombstone.
    pub(crate) fn write_tombstone(&mut self, node: &NodeId, tombstone: Standing) -> Option<&Record> {
        let record = self.others.get_mut(node).filter(|record| record.standing != tombstone)?;
        record.standing = tombstone;
        record.version = record.version.saturating_add(1).min(RECORD_VERSION_MAX);
        Some(record)
    }

    /// Returns the other nodes that count towards majorities.
    fn voters(&self) -> impl Iterator<Item = &NodeId> {
        self.others().filter(|record| !record.standing.is_non_voting()).map(Record::node)
    }

    /// Returns the number of nodes that count towards majorities, including the local node.
    pub(crate) fn voter_count(&self) -> usize {
        1 + self.voters().count()
    }

    /// Returns whether this node and the voters for which `alive` returns true are more than half of all
    /// voters. If there are only two voters, one counts as a majority, because otherwise neither could ever
    /// evict the other.
    pub(crate) fn has_majority(&self, mut alive: impl FnMut(&NodeId) -> bool) -> bool {
        let voter_count = self.voter_count();
        let seen = 1 + self.voters().filter(|node| alive(node)).count();
        2 * seen > voter_count || voter_count == 2
    }

    /// Returns whether this node and the `alive` nodes form the smaller side of a network partition. The
    /// smaller side is the one that resets when the partition heals. A side is smaller if it has fewer than
    /// half of the voters, or if it has exactly half and lacks the voter with the lowest node ID.
    pub(crate) fn is_smaller_side(&self, mut alive: impl FnMut(&NodeId) -> bool) -> bool {
        let voter_count = self.voter_count();
        let seen = 1 + self.voters().filter(|node| alive(node)).count();
        if 2 * seen != voter_count {
            return 2 * seen < voter_count;
        }
        let lowest = self.voters().next().filter(|lowest| *lowest < self.own.node());
        lowest.is_some_and(|lowest| !alive(lowest))
    }

    pub(crate) fn view(&self) -> RosterView {
        RosterView::new(self.records().map(Record::entry).collect())
    }

    /// Returns whether `claim` records that an operator removed this node, in its current generation or a
    /// later one. Such a removal applies regardless of the record's version.
    fn expels(&self, claim: &Record) -> bool {
        claim.standing == Standing::Removed && claim.generation() >= self.own.generation()
    }

    fn refute(&mut self, claim: &Record) -> Merge {
        if self.own.standing == Standing::Removed {
            return Merge::Unchanged;
        }
        if self.expels(claim) {
            self.own.standing = Standing::Removed;
            self.raise_own_version_above(self.own.version.max(claim.version));
            return Merge::Expelled;
        }
        if claim.version < self.own.version || *claim == self.own {
            return Merge::Unchanged;
        }
        self.raise_own_version_above(claim.version);
        Merge::Refuted
    }

    fn raise_own_version_above(&mut self, version: u64) {
        self.own.version = version.saturating_add(1).min(RECORD_VERSION_MAX);
    }

    /// Makes space for `record` in a full roster, by dropping the record of a node that is no longer a
    /// member. Does nothing if `record` itself describes such a node. Without this, a cluster whose nodes
    /// take a new name at each start would eventually admit no new nodes.
    ///
    /// Nodes that left are dropped first, then tombstones, then evicted nodes. Within each group, the oldest
    /// generation is dropped first.
    fn free_slot_for(&mut self, record: &Record) -> bool {
        if record.standing.is_gone() {
            return false;
        }
        let gone = self.others.values().filter(|known| known.standing.is_gone());
        let rank = |standing| match standing {
            Standing::Left => 0,
            Standing::Cleaned | Standing::Removed => 1,
            _ => 2,
        };
        let left_first = |known: &&Record| (rank(known.standing), known.boot.generation);
        let Some(oldest) = gone.min_by_key(left_first).map(|known| known.node().clone()) else {
            return false;
        };
        self.others.remove(&oldest).is_some()
    }
}
