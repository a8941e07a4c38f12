//! A node's links: the link table, its advertised addresses, and the gossip and news that go to every peer.
//!
//! This module manages established links. `peering`, which dials and admits peers, builds on it.

pub(crate) mod advertised;
pub(crate) mod carrier;
pub(crate) mod certificate;
pub(crate) mod counts;
pub(crate) mod gossip;
pub(crate) mod host_names;
pub(crate) mod links;
pub(crate) mod metrics_handler;
pub(crate) mod name_conflicts;
pub(crate) mod news;
pub(crate) mod release;
pub(crate) mod service_streams;
