//! The options of the multicast strategy.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

/// The default port of both groups. It is the default node port plus 10,000, to avoid conflicts with nodes on
/// ports 7000, 7001 and so on.
const PORT: u16 = 17_000;

/// The default IPv4 group. It is in the IPv4 Local Scope (RFC 2365, section 6.1), which is not routed out of
/// a site and needs no registration. The last two bytes are `ph` in ASCII.
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(239, 255, b'p', b'h');

/// The default IPv6 group. It has link-local scope, so it is never routed, and the transient flag (RFC 4291,
/// section 2.7), because it is not registered. The last four bytes are `phlx` in ASCII.
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff12, 0, 0, 0, 0, 0, 0x7068, 0x6c78);

/// The minimum interval between beacons. A shorter interval would flood the network. An interval above
/// `INTERVAL_MAX` would delay discovery too much.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(100);
pub(super) const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Whether a node sends multicast beacons, receives them, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MulticastMode {
    /// Send and receive beacons. Intended for control nodes.
    #[default]
    Both,
    /// Only send beacons. The node finds no other nodes and does not respond to queries, so others find it at
    /// its next beacon.
    Announce,
    /// Only receive beacons. Intended for workers.
    Listen,
}

/// An error from parsing a [`MulticastMode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected both, announce or listen")]
pub struct MulticastModeError;

impl MulticastMode {
    pub(super) fn listens(self) -> bool {
        self != Self::Announce
    }

    pub(super) fn announces(self) -> bool {
        self != Self::Listen
    }
}

impl FromStr for MulticastMode {
    type Err = MulticastModeError;

    fn from_str(text: &str) -> Result<Self, MulticastModeError> {
        match text {
            "both" => Ok(Self::Both),
            "announce" => Ok(Self::Announce),
            "listen" => Ok(Self::Listen),
            _ => Err(MulticastModeError),
        }
    }
}

impl fmt::Display for MulticastMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Both => "both",
            Self::Announce => "announce",
            Self::Listen => "listen",
        })
    }
}

/// The user-configurable options of the multicast strategy.
#[derive(Debug, Clone)]
pub(super) struct Options {
    pub(super) groups: Vec<SocketAddr>,
    /// The interfaces to use, by name or IP address. An empty list means all.
    pub(super) interfaces: Vec<String>,
    pub(super) hops_max: u8,
    pub(super) loops: bool,
    pub(super) interval: Duration,
    pub(super) mode: MulticastMode,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            groups: vec![(GROUP_V4, PORT).into(), (GROUP_V6, PORT).into()],
            interfaces: Vec::new(),
            hops_max: 1,
            loops: true,
            interval: Duration::from_secs(5),
            mode: MulticastMode::Both,
        }
    }
}

/// An invalid list of multicast groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum GroupError {
    #[error("{0} is not a multicast group: use an address such as {GROUP_V4} or [{GROUP_V6}]")]
    NotMulticast(IpAddr),
    #[error("two groups have the same address family: give at most one IPv4 and one IPv6 group")]
    DuplicateFamily,
}

/// Validates the given groups (at most one per address family) and fills in the default port. Returns the
/// default groups if none is given.
pub(super) fn groups(given: &[(IpAddr, Option<u16>)]) -> Result<Vec<SocketAddr>, GroupError> {
    let mut groups: Vec<SocketAddr> = Vec::new();
    for (ip, port) in given {
        if !ip.is_multicast() {
            return Err(GroupError::NotMulticast(*ip));
        }
        if groups.iter().any(|group| group.is_ipv4() == ip.is_ipv4()) {
            return Err(GroupError::DuplicateFamily);
        }
        groups.push((*ip, port.unwrap_or(PORT)).into());
    }
    if groups.is_empty() { Ok(Options::default().groups) } else { Ok(groups) }
}
