//! A node's links: the link table, its advertised addresses, and the gossip and news that go to every peer.
//!
//! This module manages established links. `peering`, which dials and admits peers, builds on it.

pub(crate) mod answers;
pub(crate) mod carrier;
pub(crate) mod counts;
pub(crate) mod gossip;
pub(crate) mod links;
pub(crate) mod namesakes;
pub(crate) mod naming;
pub(crate) mod news;
pub(crate) mod own_passport;
pub(crate) mod whereabouts;
