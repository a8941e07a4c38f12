//! Selects the network interfaces on which to send and receive beacons.
//!
//! By default the kernel picks one interface from its routing table. That is the wrong one on many machines,
//! and there is none without a default route. So each interface is selected explicitly and has its own
//! socket.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use phalanx_base::sorted::{SharedSort, SortedMap};

/// The maximum number of interfaces per address family if none is configured. The lowest indexes are used,
/// which puts the machine's own interfaces before those of its containers.
const INTERFACES_MAX: usize = 16;

const LOOPBACK: &str = "lo";
/// The flags of an IPv6 address that cannot send because duplicate address detection is in progress or has
/// failed (`IFA_F_TENTATIVE`, `IFA_F_DADFAILED`).
const UNUSABLE_FLAGS: u32 = 0x40 | 0x08;

/// The identifier of an interface for one address family, as passed to the kernel: an index or an IPv4
/// address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InterfaceId {
    V4(u32),
    V4Address(Ipv4Addr),
    V6(u32),
}

impl InterfaceId {
    /// Returns the interface's index, or 0 if it is identified by its address.
    pub(super) fn index(self) -> u32 {
        match self {
            Self::V4(index) | Self::V6(index) => index,
            Self::V4Address(_) => 0,
        }
    }

    pub(super) fn is_v4(self) -> bool {
        !matches!(self, Self::V6(_))
    }
}

/// The reason why no multicast interface is available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum InterfaceError {
    #[error(
        "cannot read the list of network interfaces ({0}); select an interface by its IPv4 address, as \
         in interface=10.0.0.1"
    )]
    Unlisted(String),
    #[error("no interface {wanted:?} is up and supports multicast; available: {available}")]
    Unknown { wanted: String, available: String },
    #[error("no network interface is up and supports multicast")]
    None,
}

/// The network interfaces that are up and support multicast.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Interfaces {
    v4: SortedMap<u32, String>,
    v6: SortedMap<u32, String>,
    v6_addresses: SortedMap<Ipv6Addr, u32>,
}

impl Interfaces {
    /// Lists the multicast interfaces in this process's network namespace.
    pub(super) fn list() -> Result<Self, InterfaceError> {
        let unlisted = |error: std::io::Error| InterfaceError::Unlisted(error.to_string());
        let v4 = std::fs::read_to_string("/proc/net/igmp").map_err(unlisted)?;
        // The file is missing if the kernel has no IPv6.
        let v6 = std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
        Ok(Self::parse(&v4, &v6))
    }

    /// Parses `/proc/net/igmp` (IPv4 groups by interface) and `/proc/net/if_inet6` (IPv6 addresses); see
    /// proc(5).
    fn parse(igmp: &str, if_inet6: &str) -> Self {
        let mut found = Self::default();
        // Skip the header line and the indented lines, which list groups.
        for line in igmp.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit())) {
            let mut fields = line.split_whitespace();
            if let (Some(Ok(index)), Some(name)) = (fields.next().map(str::parse), fields.next()) {
                found.v4.insert(index, name.trim_end_matches(':').to_owned());
            }
        }
        for line in if_inet6.lines() {
            let fields: Vec<_> = line.split_whitespace().collect();
            let [address, index, _, _, flags, name] = fields[..] else { continue };
            let number = |text| u32::from_str_radix(text, 16).ok();
            let address = u128::from_str_radix(address, 16).ok();
            let (Some(address), Some(index), Some(flags)) = (address, number(index), number(flags)) else {
                continue;
            };
            if flags & UNUSABLE_FLAGS == 0 {
                found.v6.insert(index, name.to_owned());
                found.v6_addresses.insert(Ipv6Addr::from_bits(address), index);
            }
        }
        found
    }

    /// Returns the IDs of the `wanted` interfaces, each given by name or IP address. If `wanted` is empty,
    /// returns all except loopback, or loopback if there is no other.
    pub(super) fn selected(&self, wanted: &[String]) -> Result<Vec<InterfaceId>, InterfaceError> {
        let mut selected = Vec::new();
        for wanted in wanted {
            let found = self.find(wanted);
            if found.is_empty() {
                return Err(InterfaceError::Unknown {
                    wanted: wanted.clone(),
                    available: self.names().join(", "),
                });
            }
            selected.extend(found);
        }
        if wanted.is_empty() {
            selected = self.matching(|name| name != LOOPBACK);
            if selected.is_empty() {
                selected = self.matching(|name| name == LOOPBACK);
            }
        }
        if selected.is_empty() { Err(InterfaceError::None) } else { Ok(selected) }
    }

    fn find(&self, wanted: &str) -> Vec<InterfaceId> {
        match wanted.parse() {
            Ok(IpAddr::V4(ip)) => vec![InterfaceId::V4Address(ip)],
            Ok(IpAddr::V6(ip)) => {
                self.v6_addresses.get(&ip).map(|index| InterfaceId::V6(*index)).into_iter().collect()
            }
            Err(_) => self.matching(|name| name == wanted),
        }
    }

    fn matching(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<InterfaceId> {
        let collect = |list: &SortedMap<u32, String>, id: fn(u32) -> InterfaceId| {
            let wanted = list.iter().filter(|(_, name)| is_wanted(name)).take(INTERFACES_MAX);
            wanted.map(|(index, _)| id(*index)).collect::<Vec<_>>()
        };
        [collect(&self.v4, InterfaceId::V4), collect(&self.v6, InterfaceId::V6)].concat()
    }

    fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.v4.values().chain(self.v6.values()).cloned().collect();
        names.shared_sort();
        names.dedup();
        names
    }

    /// Returns the interface's name for messages, falling back to its address or index.
    pub(super) fn name(&self, id: InterfaceId) -> String {
        let known = match id {
            InterfaceId::V4Address(ip) => return ip.to_string(),
            InterfaceId::V4(index) => self.v4.get(&index),
            InterfaceId::V6(index) => self.v6.get(&index),
        };
        known.cloned().unwrap_or_else(|| id.index().to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const IGMP: &str = "Idx\tDevice    : Count Querier\tGroup    Users Timer\tReporter\n\
        1\tlo        :     1      V3\n\t\t\t\t010000E0     1 0:00000000\t\t0\n\
        4\tenp0s31f6123:     1      V3\n\t\t\t\t010000E0     1 0:00000000\t\t0\n";
    const IF_INET6: &str = "00000000000000000000000000000001 01 80 10 80       lo\n\
        fd000000000000000000000000000002 04 40 00 80     enp0s31f6123\n\
        fe80000000000000000000000000000a 05 40 20 c0     eth1\n";

    fn select(wanted: &[&str]) -> Result<Vec<InterfaceId>, InterfaceError> {
        let wanted: Vec<_> = wanted.iter().map(ToString::to_string).collect();
        Interfaces::parse(IGMP, IF_INET6).selected(&wanted)
    }

    #[test]
    fn interfaces_are_selected_by_name_by_address_or_by_default() {
        assert_eq!(select(&[]), Ok(vec![InterfaceId::V4(4), InterfaceId::V6(4)]));
        assert_eq!(select(&["lo"]), Ok(vec![InterfaceId::V4(1), InterfaceId::V6(1)]));
        assert_eq!(
            select(&["10.0.0.1", "fd00::2"]),
            Ok(vec![InterfaceId::V4Address([10, 0, 0, 1].into()), InterfaceId::V6(4)])
        );
        assert_eq!(Interfaces::parse("1 lo: 1 V3", "").selected(&[]), Ok(vec![InterfaceId::V4(1)]));
        assert_eq!(Interfaces::default().selected(&[]), Err(InterfaceError::None));
        // The address of the third interface is still tentative.
        for wanted in ["eth1", "fe80::a", "eth9"] {
            let error = select(&["lo", wanted]).unwrap_err().to_string();
            assert!(error.contains(wanted) && error.ends_with("available: enp0s31f6123, lo"), "{error}");
        }
    }

    #[test]
    fn loopback_interface_is_listed() {
        assert!(!Interfaces::list().unwrap().selected(&["lo".to_owned()]).unwrap().is_empty());
    }

    proptest! {
        #[test]
        fn arbitrary_text_is_parsed(v4 in "([0-9]{1,11}[\t: ][a-z: ]{0,9}\n?){0,4}|\\PC{0,40}", v6 in "([0-9a-f]{0,40} ?){0,9}\n?") {
            let found = Interfaces::parse(&v4, &v6);
            prop_assert!(found.selected(&[]).map_or(0, |ids| ids.len()) <= 2 * INTERFACES_MAX);
        }
    }
}
