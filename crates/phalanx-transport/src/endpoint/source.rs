//! The origin of a dialler, as far as it can be identified before authentication.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::canonical::canonical;

/// The host that a connection comes from: an IPv4 address, a link-local IPv6 address, or an IPv6 /64 prefix,
/// since one host usually controls a whole /64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source(IpAddr);

impl From<SocketAddr> for Source {
    fn from(address: SocketAddr) -> Self {
        match canonical(address).ip() {
            IpAddr::V6(ip) if !ip.is_unicast_link_local() => {
                let [a, b, c, d, ..] = ip.segments();
                Self(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into())
            }
            ip => Self(ip),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_one_host_share_a_source() {
        let same_source = |a: &str, b: &str| {
            let [a, b] = [a, b].map(|address| Source::from(address.parse::<SocketAddr>().unwrap()));
            a == b
        };
        assert!(same_source("10.0.0.1:1", "10.0.0.1:2") && !same_source("10.0.0.1:1", "10.0.0.2:1"));
        assert!(same_source("[2001:db8:1:2::1]:1", "[2001:db8:1:2:ffff::9]:2"));
        assert!(!same_source("[2001:db8:1:2::1]:1", "[2001:db8:1:3::1]:1"));
        assert!(same_source("[::ffff:10.0.0.1]:1", "10.0.0.1:1"));
        assert!(!same_source("[fe80::1]:1", "[fe80::2]:1"), "link-local addresses are separate sources");
    }
}
