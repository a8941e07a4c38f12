//! Queries the kernel for this machine's addresses, without sending any packets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

#[cfg(target_os = "linux")]
use phalanx_base::sorted::SharedSort;
use phalanx_base::sorted::SortedSet;

/// Addresses from the documentation ranges (RFC 5737, RFC 3849), for finding the default route. Connecting a
/// UDP socket only selects a route.
const ANYWHERE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// An arbitrary port for route lookups. Nothing is sent to it.
const PORT: u16 = 9;

/// A snapshot of the addresses at which this machine can be reached.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Machine {
    own: SortedSet<IpAddr>,
    /// The default address of each IP family: the source address of the default route, or else the first one.
    pub(super) defaults: Vec<IpAddr>,
}

impl Machine {
    /// Reads the machine's current addresses, for a socket that is bound to `local`.
    pub(super) fn detect(local: IpAddr) -> Self {
        if !local.is_unspecified() {
            return Self::new([local], [local]);
        }
        let listed = interfaces();
        let first = |anywhere: IpAddr| {
            let routed = source(SocketAddr::new(anywhere, PORT)).filter(is_advertisable);
            routed.or_else(|| listed.iter().copied().find(|ip| ip.is_ipv4() == anywhere.is_ipv4()))
        };
        let families = ANYWHERE.into_iter().filter(|anywhere| anywhere.is_ipv4() || local.is_ipv6());
        let defaults: Vec<IpAddr> = families.filter_map(first).collect();
        Self::new(listed.iter().copied().chain(defaults.clone()), defaults)
    }

    pub(super) fn new(
        own: impl IntoIterator<Item = IpAddr>,
        defaults: impl IntoIterator<Item = IpAddr>,
    ) -> Self {
        Self { own: own.into_iter().collect(), defaults: defaults.into_iter().collect() }
    }

    /// Returns the address from which the machine sends to `peer`, and records it as one of its own.
    pub(super) fn source(&mut self, peer: SocketAddr) -> Option<IpAddr> {
        let ip = source(peer).filter(is_advertisable)?;
        self.own.insert(ip);
        Some(ip)
    }

    /// Whether `ip` is a loopback address or another address of this machine.
    pub(super) fn has(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || self.own.contains(&ip)
    }
}

/// Whether an address means the same on other machines, unlike a loopback, unspecified, multicast or IPv6
/// link-local one.
pub(super) fn is_advertisable(ip: &IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_link_local)
}

/// Returns the source address that the kernel would use to send to `to`.
fn source(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the addresses of all interfaces that are up, those with a carrier first. Otherwise the kernel's
/// order is kept, which has the machine's own interfaces before those of containers.
#[cfg(target_os = "linux")]
fn interfaces() -> Vec<IpAddr> {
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
fn interfaces() -> Vec<IpAddr> {
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_link_local_addresses_are_not_advertisable() {
        let is_known = |ip: &str| is_advertisable(&ip.parse().unwrap());
        assert!(is_known("10.0.2.15") && is_known("fd00::1") && is_known("169.254.3.4"));
        assert!(!is_known("127.0.0.2") && !is_known("::1") && !is_known("fe80::1") && !is_known("0.0.0.0"));
    }

    #[test]
    fn socket_bound_to_one_interface_has_only_that_address() {
        let ip = "10.0.0.1".parse().unwrap();
        let machine = Machine::detect(ip);
        assert_eq!(machine, Machine::new([ip], [ip]));
        assert!(machine.has(ip) && machine.has("127.0.0.1".parse().unwrap()));
        assert!(!machine.has("10.0.0.2".parse().unwrap()));
    }

    #[test]
    fn default_addresses_belong_to_the_machine() {
        let machine = Machine::detect(Ipv6Addr::UNSPECIFIED.into());
        assert!(machine.defaults.iter().all(|ip| machine.has(*ip) && !ip.is_loopback()), "{machine:?}");
    }
}
