//! The state of a node's discovery, as status output shows it.

use std::net::SocketAddr;

use phalanx_base::NodeId;

/// The state of a node's discovery of control nodes, for display.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiscoveryView {
    /// The status of each strategy, in the configured order.
    pub strategies: Vec<StrategyView>,
    /// The sockets at which other nodes are expected, up to 512.
    pub sockets: Vec<SocketView>,
}

/// The status of one discovery strategy, for display.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StrategyView {
    /// The strategy's name.
    pub name: &'static str,
    /// The number of candidates from the last successful lookup.
    pub found: usize,
    /// The error of the last lookup, if it failed.
    pub error: Option<String>,
    /// The number of completed lookups.
    pub lookups: u64,
}

/// A socket at which another node may be, with the result of its last dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SocketView {
    /// The socket's address.
    pub socket: SocketAddr,
    /// The node that last responded at this socket, or that the roster places there.
    pub node: Option<NodeId>,
    /// The error of the last dial, if it failed.
    pub error: Option<String>,
}
