//! Pod endpoints, their readiness, and the options that filter them.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use super::error::KubernetesError;
use crate::Candidate;

/// The port name to look for if the user gives neither a port number nor a name.
const PORT_NAME: &str = "phalanx";

/// Whether Pods that are not ready are discovery candidates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NotReady {
    /// Include all Pods: ready ones first, then those that are not ready, then terminating ones.
    ///
    /// This is the default because control nodes are often not ready until they have found each other. If
    /// each waited for the others to become ready, the cluster would never form.
    #[default]
    Include,
    /// Include only Pods that are ready and not terminating.
    Exclude,
}

/// The IP address families that Kubernetes discovery uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IpFamily {
    /// Both IPv4 and IPv6.
    #[default]
    Any,
    /// IPv4 only.
    Ipv4,
    /// IPv6 only.
    Ipv6,
}

/// How to select the port to dial on a Pod.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) enum PortSelector {
    /// The port named `phalanx`, or else the only declared port, or else the default port.
    #[default]
    Auto,
    /// The port with this name. Pods that have none are excluded.
    Name(String),
    /// This port number, whichever ports the Pod declares.
    Number(u16),
}

/// The user's options for selecting Pod endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct EndpointFilter {
    pub(super) port: PortSelector,
    pub(super) family: IpFamily,
    pub(super) not_ready: NotReady,
}

/// A Pod's readiness, ordered from most to least likely to have a responsive control node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Ready,
    NotReady,
    /// The Pod is shutting down. It is still useful, because its control node knows the other nodes.
    Terminating,
}

/// A Pod's socket address and readiness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) rank: Rank,
    pub(super) candidate: Candidate,
}

impl FromStr for NotReady {
    type Err = KubernetesError;

    fn from_str(text: &str) -> Result<Self, KubernetesError> {
        match text {
            "include" => Ok(Self::Include),
            "exclude" => Ok(Self::Exclude),
            _ => Err(KubernetesError::Word { expected: "include or exclude" }),
        }
    }
}

impl FromStr for IpFamily {
    type Err = KubernetesError;

    fn from_str(text: &str) -> Result<Self, KubernetesError> {
        match text {
            "any" => Ok(Self::Any),
            "ipv4" => Ok(Self::Ipv4),
            "ipv6" => Ok(Self::Ipv6),
            _ => Err(KubernetesError::Word { expected: "any, ipv4 or ipv6" }),
        }
    }
}

impl PortSelector {
    /// Selects a port, given the names and numbers that an EndpointSlice or Pod declares.
    pub(super) fn select(&self, declared: &[(String, u16)]) -> Option<u16> {
        let named = |name: &str| declared.iter().find(|(known, _)| known == name).map(|(_, port)| *port);
        match self {
            Self::Number(port) => Some(*port),
            Self::Name(name) => named(name),
            Self::Auto => Some(named(PORT_NAME).unwrap_or_else(|| {
                let first = declared.first().map(|(_, port)| *port);
                // The same number for TCP and UDP counts as one port.
                let only = first.filter(|first| declared.iter().all(|(_, port)| port == first));
                only.unwrap_or(phalanx_base::Address::DEFAULT_PORT)
            })),
        }
    }
}

impl EndpointFilter {
    /// Returns an endpoint for this address, unless the filter excludes it or it cannot be dialed.
    pub(super) fn endpoint(&self, ip: IpAddr, port: u16, rank: Rank) -> Option<Endpoint> {
        let family = match self.family {
            IpFamily::Any => true,
            IpFamily::Ipv4 => ip.is_ipv4(),
            IpFamily::Ipv6 => ip.is_ipv6(),
        };
        let ready = self.not_ready == NotReady::Include || rank == Rank::Ready;
        let socket = (ip, port).into();
        let wanted = family && ready && port != 0 && !ip.is_unspecified();
        wanted.then(|| Endpoint { rank, candidate: Candidate { address: (ip, port).into(), socket } })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.rank {
            Rank::Ready => "ready",
            Rank::NotReady => "not ready",
            Rank::Terminating => "terminating",
        };
        write!(f, "{} {state}", self.candidate.socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_selected_by_number_name_or_default() {
        let declared = |ports: &[(&str, u16)]| -> Vec<(String, u16)> {
            ports.iter().map(|(name, port)| ((*name).to_owned(), *port)).collect()
        };
        let many = declared(&[("http", 80), ("phalanx", 7100), ("link", 7200)]);
        assert_eq!(PortSelector::Auto.select(&many), Some(7100));
        assert_eq!(PortSelector::Name("link".to_owned()).select(&many), Some(7200));
        assert_eq!(PortSelector::Name("web".to_owned()).select(&many), None);
        assert_eq!(PortSelector::Number(9).select(&many), Some(9));
        assert_eq!(PortSelector::Auto.select(&declared(&[("tcp", 7300), ("udp", 7300)])), Some(7300));
        assert_eq!(PortSelector::Auto.select(&declared(&[("a", 1), ("b", 2)])), Some(7000));
        assert_eq!(PortSelector::Auto.select(&[]), Some(7000));
    }

    #[test]
    fn filter_excludes_unwanted_endpoints() {
        let filter = |family, not_ready| EndpointFilter { family, not_ready, ..EndpointFilter::default() };
        let v4: IpAddr = "10.0.0.1".parse().unwrap();
        let v6: IpAddr = "fd00::1".parse().unwrap();
        let all = filter(IpFamily::Any, NotReady::Include);
        assert!(all.endpoint(v6, 1, Rank::Terminating).is_some());
        assert!(all.endpoint(v4, 0, Rank::Ready).is_none());
        assert!(all.endpoint("0.0.0.0".parse().unwrap(), 1, Rank::Ready).is_none());
        let some = filter(IpFamily::Ipv4, NotReady::Exclude);
        assert!(some.endpoint(v4, 1, Rank::Ready).is_some());
        assert!(some.endpoint(v6, 1, Rank::Ready).is_none());
        assert!(some.endpoint(v4, 1, Rank::NotReady).is_none());
        assert!(some.endpoint(v4, 1, Rank::Terminating).is_none());
        assert!(filter(IpFamily::Ipv6, NotReady::Include).endpoint(v4, 1, Rank::Ready).is_none());
    }
}
