//! The integration with quinn: its socket and settings, and links carried by QUIC.

mod backlog;
pub(crate) mod carrier;
pub(crate) mod long_datagrams;
pub(crate) mod lost;
pub(crate) mod outgoing;
pub(crate) mod settings;
pub(crate) mod socket;
