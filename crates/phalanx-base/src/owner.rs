//! Partitions and their owners: the results of ring placement that other layers use.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// One of the 65,536 slots that worker ids hash to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Partition(pub u16);

impl Partition {
    /// The number of partitions in the ring.
    pub const COUNT: usize = 65_536;
}

/// The control node that should host a worker's proxy, and its standby control nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The owner that the ring assigns.
    pub node: NodeId,
    /// The control nodes that take over while the owner is down, in failover order. A small cluster has fewer
    /// than two.
    pub standbys: Vec<NodeId>,
}

impl Owner {
    /// The number of standby control nodes per partition, if the cluster is large enough.
    pub const STANDBYS: usize = 2;

    /// Returns the *acting* owner: the first of the owner and its standbys for which `alive` returns true.
    pub fn acting(&self, mut alive: impl FnMut(&NodeId) -> bool) -> Option<&NodeId> {
        std::iter::once(&self.node).chain(&self.standbys).find(|node| alive(node))
    }
}

/// A change of one partition's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The partition that moves.
    pub partition: Partition,
    /// The previous owner, if there was one.
    pub from: Option<NodeId>,
    /// The new owner, if there is one.
    pub to: Option<NodeId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_acting_owner_is_the_first_that_is_alive() {
        let id = |name| NodeId::new(name).unwrap();
        let owner = Owner { node: id("a"), standbys: vec![id("b"), id("c")] };
        assert_eq!(owner.acting(|_| true), Some(&id("a")));
        assert_eq!(owner.acting(|node| node.as_str() != "a"), Some(&id("b")));
        assert_eq!(owner.acting(|_| false), None);
    }
}
