//! The order in which a dial tries the transports. This module does no I/O and reads no clock.
//!
//! QUIC comes first by default. If QUIC failed and another transport succeeded, that transport comes first
//! for a while. Otherwise every dial on a network without UDP would wait for QUIC.

use std::net::SocketAddr;
use std::time::Duration;

use phalanx_base::TransportKind;
use phalanx_base::sorted::{SharedSort, SortedMap};
use tokio::time::Instant;

/// How long a successful fallback transport is preferred before QUIC is tried first again.
const PREFERENCE_TTL: Duration = Duration::from_secs(600);
/// The maximum number of peers remembered, several times as many as a node dials. When the map is full, the
/// entry closest to expiry is evicted.
const PATHS_MAX: usize = 4096;

/// The fallback transport that last succeeded for each peer address.
#[derive(Debug, Default)]
pub(super) struct Paths(SortedMap<SocketAddr, Path>);

#[derive(Debug, Clone, Copy)]
struct Path {
    kind: TransportKind,
    until: Instant,
}

impl Paths {
    /// Returns all transports in the order in which to try them for `address`.
    pub(super) fn order(&self, now: Instant, address: SocketAddr) -> Vec<TransportKind> {
        let mut order = TransportKind::ALL.to_vec();
        if let Some(path) = self.0.get(&address).filter(|path| now < path.until) {
            // The sort is stable, so the other transports keep their order.
            order.shared_sort_by_key(|kind| *kind != path.kind);
        }
        order
    }

    /// Records that the transport `kind` produced a link to `address`.
    pub(super) fn record_success(&mut self, now: Instant, address: SocketAddr, kind: TransportKind) {
        if kind == TransportKind::Quic {
            self.0.remove(&address);
            return;
        }
        if self.0.len() >= PATHS_MAX && !self.0.contains_key(&address) {
            let next = self.0.iter().min_by_key(|(_, path)| path.until).map(|(address, _)| *address);
            next.and_then(|next| self.0.remove(&next));
        }
        let path = Path { kind, until: now + PREFERENCE_TTL };
        match self.0.get_mut(&address) {
            // The expiry is not extended, so that QUIC is retried even if the peer is dialled often.
            Some(existing) if existing.kind == kind && now < existing.until => {}
            Some(existing) => *existing = path,
            None => drop(self.0.insert(address, path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransportKind::{Quic, Tls, WebSocket};

    fn address(n: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 7000))
    }

    #[test]
    fn successful_transport_is_preferred_until_expiry() {
        let start = Instant::now();
        let mut paths = Paths::default();
        assert_eq!(paths.order(start, address(1)), [Quic, Tls, WebSocket]);
        paths.record_success(start, address(1), WebSocket);
        assert_eq!(paths.order(start, address(1)), [WebSocket, Quic, Tls]);
        assert_eq!(
            paths.order(start, address(2)),
            [Quic, Tls, WebSocket],
            "the preference applies to one peer only"
        );
        let later = start + PREFERENCE_TTL - Duration::from_secs(1);
        paths.record_success(later, address(1), WebSocket);
        assert_eq!(paths.order(later, address(1)), [WebSocket, Quic, Tls]);
        assert_eq!(paths.order(start + PREFERENCE_TTL, address(1)), [Quic, Tls, WebSocket]);
        paths.record_success(start + PREFERENCE_TTL, address(1), Tls);
        paths.record_success(start + PREFERENCE_TTL, address(1), Quic);
        assert_eq!(paths.order(start + PREFERENCE_TTL, address(1)), [Quic, Tls, WebSocket]);
    }

    #[test]
    fn oldest_entry_is_evicted_when_full() {
        let start = Instant::now();
        let mut paths = Paths::default();
        for n in 0..PATHS_MAX + 10 {
            paths.record_success(start + Duration::from_millis(n as u64), address(n), Tls);
        }
        assert_eq!(paths.0.len(), PATHS_MAX);
        let now = start + Duration::from_secs(10);
        assert_eq!(paths.order(now, address(9))[0], Quic);
        assert_eq!(paths.order(now, address(10))[0], Tls);
    }
}
