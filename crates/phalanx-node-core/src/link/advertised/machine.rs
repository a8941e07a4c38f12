//! The addresses at which this machine can be reached.

use std::net::{IpAddr, SocketAddr};

use phalanx_base::sorted::SortedSet;

pub(super) use crate::link::interfaces::is_advertisable;
use crate::link::interfaces::{ANYWHERE, default_source, interfaces, source};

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
            default_source(anywhere)
                .or_else(|| listed.iter().copied().find(|ip| ip.is_ipv4() == anywhere.is_ipv4()))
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

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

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
