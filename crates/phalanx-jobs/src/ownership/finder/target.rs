//! The target and the outcome of a dial to a control node.

use std::time::Instant;

use phalanx_base::{Address, NodeId};

use crate::wire::Standby;

/// A control node to dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The control node's name, if it is known before connecting.
    pub node: Option<NodeId>,
    /// The addresses to try, in order.
    pub addresses: Vec<Address>,
}

impl Target {
    /// Returns whether both targets appear to lead to the same node. If both names are known, only the names
    /// are compared, because two control nodes can share an address: a virtual one, or the same private
    /// address behind different routers.
    pub(super) fn is_same_node(&self, other: &Self) -> bool {
        match (&self.node, &other.node) {
            (Some(node), Some(other)) => node == other,
            _ => self.addresses.iter().any(|address| other.addresses.contains(address)),
        }
    }
}

impl From<Standby> for Target {
    fn from(Standby { node, addresses }: Standby) -> Self {
        Self { node: Some(node), addresses: addresses.iter().cloned().collect() }
    }
}

/// A dial in progress.
#[derive(Debug)]
pub(super) struct PendingDial {
    pub(super) target: Target,
    /// Whether the dialled peer has responded. If it has, this attempt will end with the peer either
    /// admitting or rejecting the worker.
    pub(super) is_answered: bool,
    /// Whether the peer has responded at any time during this dial.
    pub(super) was_answered: bool,
    pub(super) began_at: Instant,
}

/// The outcome of a dial to a control node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialled {
    /// A link was established.
    Reached,
    /// The control node is overloaded and turned the worker away.
    Busy,
    /// No control node could be reached at the target, or the node refused the link.
    Failed,
}
