//! The strategies by which a node finds the control nodes.
//!
//! A node finds control nodes from a list of addresses ([`IntoPeers`], [`StaticPeers`]) or from a [`StrategyAddress`]
//! such as `phalanx://example.com;discover=srv`. Implement [`Discover`] to add your own strategy.
//!
//! - Custom strategies: [`DiscoverContext`], [`Candidate`], [`Candidates`], [`Announcement`], [`Refresh`].
//! - Status: [`DiscoveryView`], [`StrategyView`], [`SocketView`].
//! - Errors: [`DiscoverError`], [`StrategyError`].

#[doc(inline)]
pub use phalanx_discovery::{
    Announcement, Candidate, Candidates, Discover, DiscoverContext, DiscoverError, Refresh, StaticPeers,
    StrategyAddress, StrategyError,
};
#[doc(inline)]
pub use phalanx_node_core::{DiscoveryView, SocketView, StrategyView};

pub use crate::peers::IntoPeers;
