//! A datagram that asks a worker to ping its peers now, so that it notices a dead owner before its next
//! keep-alive.
//!
//! The sender has no link to the worker, so the request is not authenticated. It proves nothing and gets no
//! reply. At worst, a forger causes one small packet per second on each of the worker's links. Control nodes
//! ignore requests, because they have thousands of links.

use std::sync::Arc;

use tokio::time::Instant;

use super::Evidence;

/// The contents of the datagram. It is too short to be a QUIC packet, so older versions drop it.
pub(crate) const PING_REQUEST: &[u8] = b"\0ping";

impl Evidence {
    /// Pings all links, unless a recent request already did. Must be called within a tokio runtime.
    pub(crate) fn handle_ping_request(self: &Arc<Self>) {
        if self.table().admit_ping_request(Instant::now()) {
            // The caller holds the socket's lock, which a connection takes while it holds its own.
            let evidence = self.clone();
            tokio::spawn(async move {
                for carrier in evidence.carriers() {
                    carrier.ping();
                }
            });
        }
    }
}
