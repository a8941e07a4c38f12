//! An immutable snapshot of the cluster as one node sees it.

use phalanx_base::{Address, Boot, NodeId, Role, RosterView};

use crate::snapshot::RosterSnapshot;

/// The state of a member, as seen by the local failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Liveness {
    /// The member is responding.
    Alive,
    /// The member missed a probe, and can still refute the suspicion. It counts as alive.
    Suspect,
    /// The member was declared down, or has never been seen.
    Down,
    /// The member left the cluster gracefully.
    Left,
}

impl Liveness {
    /// Returns whether the member counts as alive, which includes suspects.
    #[must_use]
    pub fn is_alive(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// One control node, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// The member's name and newest known generation.
    pub boot: Boot,
    /// The member's address, if known.
    pub address: Option<Address>,
    /// The member's role in the cluster.
    pub role: Role,
    /// Whether the member is alive, suspect, down or has left.
    pub liveness: Liveness,
}

/// The cluster as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterView {
    /// The node that this view belongs to.
    pub local: Boot,
    /// The roster: the replicated list of control nodes.
    pub roster: RosterView,
    /// Every control node in the roster or the failure detector, including the local one, sorted by node ID.
    pub members: Vec<MemberView>,
    /// Whether the local node sees more than half of the roster alive, not counting nodes that left or were
    /// removed. In a cluster of two, one is enough.
    pub majority: bool,
    /// The complete roster, in the form to persist.
    pub snapshot: RosterSnapshot,
}

impl ClusterView {
    /// Returns the named control node, if it is known.
    #[must_use]
    pub fn member(&self, node: &NodeId) -> Option<&MemberView> {
        let at = self.members.binary_search_by(|member| member.boot.node.cmp(node)).ok()?;
        self.members.get(at)
    }

    /// Returns whether a control node counts as alive, which includes suspects and the local node.
    #[must_use]
    pub fn is_alive(&self, node: &NodeId) -> bool {
        self.member(node).is_some_and(|member| member.liveness.is_alive())
    }
}
