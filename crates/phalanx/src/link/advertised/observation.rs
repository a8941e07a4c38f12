//! What links reveal about this node's address: where peers see it, how workers reach it, and how strong that
//! evidence is.

use std::net::{IpAddr, SocketAddr};

use super::machine::{Machine, is_advertisable};

/// What the link to a control node on another machine reveals about this node's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Observation {
    /// The ID of the link.
    pub(super) link: u64,
    /// The address from which this machine sends to the peer.
    pub(super) source: Option<IpAddr>,
    /// Where the peer reports seeing this node, if its version reports that.
    pub(super) seen_at: Option<Seen>,
}

/// The address at which a peer sees this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Seen {
    /// The peer dialled this node at this address.
    Reached(SocketAddr),
    /// This node dialled, and the peer sees its packets come from this address.
    From(IpAddr),
}

/// The route by which a worker reaches this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WorkerRoute {
    /// The address that the worker dialled.
    pub(super) at: IpAddr,
    /// The worker's own address.
    pub(super) from: IpAddr,
}

/// The evidence that a candidate address reaches this node, strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// The address is local, and a peer sees the node there.
    Confirmed,
    /// The machine sends to a peer from this local address, and that peer does not report seeing a different
    /// one.
    Routed,
    /// The address is external, such as a router's, and a peer has dialled the node there.
    Reached,
    /// The address is external, and peers see the node's packets come from it, as with NAT.
    Translated,
    /// The address is local, with no further evidence.
    Own,
    /// Another control node advertises the same address.
    Shared,
}

impl Seen {
    fn ip(self) -> IpAddr {
        match self {
            Self::Reached(at) => at.ip(),
            Self::From(ip) => ip,
        }
    }
}

impl Observation {
    pub(super) fn sees_own(&self, machine: &Machine) -> bool {
        self.seen_at.is_some_and(|seen| is_advertisable(&seen.ip()) && machine.has(seen.ip()))
    }

    /// Returns the candidate addresses that this observation supports, each with its evidence.
    pub(super) fn candidates(
        &self,
        port: u16,
        machine: &Machine,
        was_own: bool,
    ) -> Vec<(Evidence, SocketAddr)> {
        let routed = self.source.filter(|ip| machine.has(*ip));
        let routed = routed.map(|ip| (Evidence::Routed, SocketAddr::new(ip, port)));
        // The machine had the observed address when the link was established, but has lost it since.
        let is_outdated = |seen: &Seen| was_own && !machine.has(seen.ip());
        let seen = self.seen_at.filter(|seen| is_advertisable(&seen.ip()) && !is_outdated(seen));
        match seen {
            Some(Seen::Reached(at)) if machine.has(at.ip()) => vec![(Evidence::Confirmed, at)],
            Some(Seen::Reached(at)) => routed.into_iter().chain([(Evidence::Reached, at)]).collect(),
            Some(Seen::From(ip)) => {
                let reason = if machine.has(ip) { Evidence::Confirmed } else { Evidence::Translated };
                vec![(reason, SocketAddr::new(ip, port))]
            }
            None => routed.into_iter().collect(),
        }
    }
}
