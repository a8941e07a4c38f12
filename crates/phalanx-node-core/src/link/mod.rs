//! A node's links: the link table, its advertised addresses, and the news that go to every peer.
//!
//! This module manages established links. `peering`, which dials and admits peers, builds on it.

#[cfg(feature = "control")]
pub(crate) mod advertised;
pub(crate) mod certificate;
pub(crate) mod counts;
pub(crate) mod host_names;
pub(crate) mod interfaces;
pub(crate) mod links;
pub(crate) mod metrics_handler;
pub(crate) mod name_conflicts;
pub(crate) mod news;
pub(crate) mod release;
pub(crate) mod service_streams;
