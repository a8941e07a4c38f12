//! Looks up the maximum datagram size for a destination in Linux's routing information (`IP_MTU`, see
//! `ip(7)`).

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use nix::sys::socket::{getsockopt, sockopt};

use crate::canonical::canonical;

/// The combined size of the IPv4 and UDP headers.
const HEADERS_BYTES: usize = 28;

/// Returns the largest datagram that can be sent to `towards` without fragmentation. Returns `None` for
/// public addresses, because internet paths carry only 1,500 bytes even if the first hop supports more. Also
/// returns `None` for IPv6, whose MTU cannot be queried without custom C code.
pub(super) fn datagram_bytes_max(towards: SocketAddr) -> Option<usize> {
    let towards = canonical(towards);
    let IpAddr::V4(ip) = towards.ip() else { return None };
    if !(ip.is_loopback() || ip.is_private() || ip.is_link_local()) {
        return None;
    }
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    // Connecting a UDP socket sends nothing, but makes the kernel look up the route.
    socket.connect(towards).ok()?;
    usize::try_from(getsockopt(&socket, sockopt::IpMtu).ok()?).ok()?.checked_sub(HEADERS_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_allows_large_datagrams_and_public_addresses_are_skipped() {
        let bytes = |address: &str| datagram_bytes_max(address.parse().unwrap());
        assert!(bytes("127.0.0.1:7000").is_some_and(|bytes| bytes > 10_000));
        assert_eq!(bytes("[::ffff:127.0.0.1]:7000"), bytes("127.0.0.1:7000"));
        assert_eq!(bytes("192.0.2.1:7000"), None);
    }
}
