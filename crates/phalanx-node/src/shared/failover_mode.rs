//! Chooses how first standbys are assigned: with [`Placement::with_heirs`] once all control nodes support it.
//!
//! All control nodes must agree. Earlier versions choose a different first standby, so every node uses their
//! method while one of them is alive.

use std::collections::BTreeMap;

use phalanx_base::{NodeId, RosterView};
use phalanx_membership::ClusterView;
use phalanx_placement::Placement;

use crate::link::gossip::Gossip;

/// The first wire version whose control nodes support [`Placement::with_heirs`].
const FIRST_STANDBYS_SINCE: u16 = 6;

/// Decides how first standbys are assigned, which depends on what all control nodes support. To know that, it
/// tracks the wire versions of the control nodes that this node has been linked to.
pub(super) struct FailoverMode {
    gossip: Gossip,
    wires: BTreeMap<NodeId, u16>,
}

impl FailoverMode {
    pub(super) fn new(gossip: Gossip) -> Self {
        Self { gossip, wires: BTreeMap::new() }
    }

    /// Returns whether to assign standby control nodes with [`Placement::with_heirs`], which all live control
    /// nodes must support. Returns `None` while the answer depends on a node whose version is unknown.
    pub(super) fn use_first_standbys(&mut self, view: &ClusterView) -> Option<bool> {
        let linked = self.gossip.links().into_iter().map(|link| (link.peer().boot.node.clone(), link.wire()));
        self.wires.extend(linked);
        let others = view.roster.active().map(|entry| &entry.node);
        agree(&self.wires, others.filter(|node| **node != view.local.node && view.is_alive(node)))
    }
}

fn agree<'n>(wires: &BTreeMap<NodeId, u16>, others: impl Iterator<Item = &'n NodeId>) -> Option<bool> {
    let wires: Vec<Option<&u16>> = others.map(|node| wires.get(node)).collect();
    match wires.iter().flatten().any(|wire| **wire < FIRST_STANDBYS_SINCE) {
        true => Some(false),
        false => wires.iter().all(Option::is_some).then_some(true),
    }
}

/// Computes the owner and standbys of every partition.
pub(super) fn compute(roster: &RosterView, use_first_standbys: bool) -> Placement {
    if use_first_standbys { Placement::with_heirs(roster) } else { Placement::compute(roster) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_standbys_are_used_once_all_nodes_support_them() {
        let [a, b, c] = ["a", "b", "c"].map(|name| NodeId::new(name).unwrap());
        let mut wires =
            BTreeMap::from([(a.clone(), FIRST_STANDBYS_SINCE), (b.clone(), FIRST_STANDBYS_SINCE - 1)]);
        assert_eq!(agree(&wires, [&a, &b, &c].into_iter()), Some(false));
        assert_eq!(agree(&wires, [&a, &c].into_iter()), None);
        wires.insert(b.clone(), FIRST_STANDBYS_SINCE + 1);
        assert_eq!(agree(&wires, [&a, &b].into_iter()), Some(true));
        assert_eq!(agree(&wires, std::iter::empty()), Some(true));
    }
}
