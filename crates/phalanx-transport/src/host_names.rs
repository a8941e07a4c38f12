//! The host names under which peers were configured. Proxies and firewalls in restrictive networks inspect
//! these names.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use phalanx_base::DnsName;
use phalanx_base::sorted::SortedMap;

/// The maximum number of names stored, which is several times the number of peers that a node dials. When the
/// table is full, the lowest address is evicted.
const NAMES_MAX: usize = 4096;

/// A table of host names by IP address, of which each endpoint has one. When the endpoint dials over
/// WebSocket, it sends the peer's name in the TLS handshake (SNI), in the `Host` header and to the proxy.
/// Clones share the same table.
#[derive(Debug, Clone, Default)]
pub struct HostNames(Arc<Mutex<SortedMap<IpAddr, DnsName>>>);

impl HostNames {
    /// Records that `name` resolved to `ip`, replacing any earlier name for that address.
    pub fn note(&self, ip: IpAddr, name: &DnsName) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.get(&ip.to_canonical()) == Some(name) {
            return;
        }
        if names.len() >= NAMES_MAX {
            names.pop_first();
        }
        names.insert(ip.to_canonical(), name.clone());
    }

    /// Returns the host name of `ip` without a trailing dot.
    pub(crate) fn get(&self, ip: IpAddr) -> Option<String> {
        let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        names.get(&ip.to_canonical()).map(|name| name.as_str().trim_end_matches('.').to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_name_wins_and_table_is_bounded() {
        let names = HostNames::default();
        let ip = |n: u32| IpAddr::from(n.to_be_bytes());
        names.note(ip(7), &"a.example.".parse().unwrap());
        names.clone().note("::ffff:0.0.0.7".parse().unwrap(), &"stack_control.".parse().unwrap());
        assert_eq!((names.get(ip(7)).as_deref(), names.get(ip(8))), (Some("stack_control"), None));
        for n in 8..10_000 {
            names.note(ip(n), &"b".parse().unwrap());
        }
        assert_eq!(names.0.lock().unwrap().len(), NAMES_MAX);
        assert!(names.get(ip(9_999)).is_some());
    }
}
