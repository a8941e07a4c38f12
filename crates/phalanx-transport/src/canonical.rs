//! Normalization of socket addresses, so that they can be compared.

use std::net::SocketAddr;

/// Converts an IPv4-mapped IPv6 address, as reported by a dual-stack socket, to plain IPv4.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
