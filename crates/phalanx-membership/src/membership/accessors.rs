//! Read-only accessors and counters of a [`Membership`].

use phalanx_base::{Boot, NodeId, Role, RosterView};

use super::{Membership, Phase};
use crate::observations::first_address;
use crate::record::{Record, Standing};
use crate::snapshot::RosterSnapshot;
use crate::view::{ClusterView, Liveness, MemberView};

/// Counters of a [`Membership`] since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// The number of times that this node rejoined under a new gossip epoch, after it was declared down or
    /// reset.
    pub renewals: u64,
    /// The number of roster records about this node that it did not write and had to refute.
    pub refutations: u64,
    /// The number of failure detector resets, after isolation or on meeting the larger side of a partition.
    /// Each causes a renewal.
    pub resets: u64,
    /// The number of times that timers fired far too late, because the process or the machine was suspended
    /// or overloaded.
    pub pauses: u64,
    /// The number of lost links that were evidence that a member's process had exited.
    pub links_gone: u64,
    /// The number of outgoing messages dropped because the caller did not poll them.
    pub transmits_dropped: u64,
    /// The number of roster records rejected because the roster was full.
    pub records_refused: u64,
    /// The number of internal errors of the failure detector. Any value but 0 indicates a bug in this
    /// library.
    pub complaints: u64,
}

/// # Getters
impl Membership {
    /// Returns the name and generation of the local node.
    #[must_use]
    pub fn local(&self) -> &Boot {
        &self.boot
    }

    /// Returns the roster: the replicated list of control nodes.
    #[must_use]
    pub fn roster(&self) -> RosterView {
        self.roster.view()
    }

    /// Returns the liveness of a control node. An unknown node counts as down.
    #[must_use]
    pub fn liveness(&self, node: &NodeId) -> Liveness {
        if *node == self.boot.node {
            return self.own_liveness();
        }
        let left = |record: &Record| record.standing == Standing::Left;
        let unseen = || match self.roster.record(node).is_some_and(left) {
            true => Liveness::Left,
            false => Liveness::Down,
        };
        self.observations.liveness(node).unwrap_or_else(unseen)
    }

    /// Returns every control node in the roster or the failure detector, including the local one, sorted by
    /// node ID.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        let mut members = self.observations.members(&self.roster);
        let own = MemberView {
            boot: self.boot.clone(),
            address: first_address(self.roster.own()),
            role: Role::Control,
            liveness: self.own_liveness(),
        };
        members.insert(self.boot.node.clone(), own);
        members.into_values().collect()
    }

    /// Returns whether this node sees more than half of the roster alive. In a cluster of two, one is enough.
    /// A node whose last five probes all failed is isolated and has no majority, even before it has declared
    /// its peers down.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        !self.is_isolated() && self.roster.has_majority(|node| self.observations.is_alive(node))
    }

    /// Returns a snapshot of the roster, the members and the majority.
    #[must_use]
    pub fn view(&self) -> ClusterView {
        ClusterView {
            local: self.boot.clone(),
            roster: self.roster.view(),
            members: self.members(),
            majority: self.has_majority(),
            snapshot: self.snapshot(),
        }
    }

    /// Returns the roster in the form to persist, so that the node finds its peers after a restart.
    #[must_use]
    pub fn snapshot(&self) -> RosterSnapshot {
        let mut records: Vec<Record> = self.roster.records().cloned().collect();
        records.sort_unstable_by(|a, b| a.boot.node.cmp(&b.boot.node));
        RosterSnapshot::new(records)
    }

    /// Returns a counter that increases whenever [`view`](Self::view) changes.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns whether the node has finished leaving, after which it produces no further output.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.phase == Phase::Left
    }

    /// Returns the counters since the start.
    #[must_use]
    pub fn counters(&self) -> Counters {
        Counters {
            renewals: u64::from(self.detector.identity().gossip_epoch()),
            transmits_dropped: self.outbox.dropped(),
            complaints: self.detector.internal_errors(),
            ..self.counters
        }
    }

    pub(super) fn own_liveness(&self) -> Liveness {
        match self.phase {
            Phase::Present => Liveness::Alive,
            Phase::Leaving { .. } | Phase::Left => Liveness::Left,
        }
    }
}
