//! Queries the kernel for this machine's addresses and routes, without sending any packets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use phalanx_base::Host;
#[cfg(target_os = "linux")]
use phalanx_base::sorted::SharedSort;

/// Addresses from the documentation ranges (RFC 5737, RFC 3849), for finding the default route. Connecting a
/// UDP socket only selects a route.
pub(super) const ANYWHERE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// An arbitrary port for route lookups. Nothing is sent to it.
const PORT: u16 = 9;

/// Returns the address to listen on if none is configured: `[::]` if the node needs IPv6, and otherwise `0.0.0.0`.
///
/// A node needs IPv6 if its machine has no other network, or if it can reach one of its `peers` at an IPv6 address. Any
/// other node opens no IPv6 port, because its firewall may have been written only for IPv4.
#[must_use]
pub fn wildcard_ip(peers: &[Host]) -> IpAddr {
    let is_reached_over_ipv6 = |peer: &Host| match peer {
        Host::Ip(ip) => ip.to_canonical().is_ipv6() && source(SocketAddr::new(*ip, PORT)).is_some(),
        Host::Name(_) => false,
    };

    if peers.iter().any(is_reached_over_ipv6) || has_only_ipv6() {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Returns whether the machine's network is IPv6 only. A local bridge, such as Docker's, may still have an IPv4 address.
fn has_only_ipv6() -> bool {
    let [ipv4_route, ipv6_route] = ANYWHERE.map(default_source);
    if ipv4_route.is_some() || ipv6_route.is_some() {
        return ipv4_route.is_none();
    }

    let addresses = interfaces();
    !addresses.is_empty() && addresses.iter().all(IpAddr::is_ipv6)
}

/// Returns the source address of the default route to one of [`ANYWHERE`].
pub(super) fn default_source(anywhere: IpAddr) -> Option<IpAddr> {
    source(SocketAddr::new(anywhere, PORT)).filter(is_advertisable)
}

/// Whether an address means the same on other machines, unlike a loopback, unspecified, multicast or IPv6
/// link-local one.
pub(super) fn is_advertisable(ip: &IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_link_local)
}

/// Returns the source address that the kernel would use to send to `to`.
pub(super) fn source(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the addresses of all interfaces that are up, those with a carrier first. Otherwise the kernel's
/// order is kept, which has the machine's own interfaces before those of containers.
#[cfg(target_os = "linux")]
pub(super) fn interfaces() -> Vec<IpAddr> {
    use nix::net::if_::InterfaceFlags;

    let Ok(listed) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let mut found: Vec<(bool, IpAddr)> = listed
        .filter(|interface| interface.flags.contains(InterfaceFlags::IFF_UP))
        .filter_map(|interface| {
            let address = interface.address?;
            let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
            let ip = v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))?;
            Some((!interface.flags.contains(InterfaceFlags::IFF_RUNNING), ip))
        })
        .filter(|(_, ip)| is_advertisable(ip))
        .collect();
    found.shared_sort_by_key(|(is_unplugged, _)| *is_unplugged);
    found.into_iter().map(|(_, ip)| ip).collect()
}

/// Returns no addresses. On systems other than Linux, only route lookups are used.
#[cfg(not(target_os = "linux"))]
pub(super) fn interfaces() -> Vec<IpAddr> {
    Vec::new()
}
