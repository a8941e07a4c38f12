//! What links reveal about this node's address: where peers see it, how workers reach it, and how strong that
//! evidence is.

use std::net::{IpAddr, SocketAddr};

use super::machine::{Machine, is_advertisable};

/// The clues about this node's own address that one link provides. The link leads to a control node on
/// another machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Observation {
    /// The ID of the link.
    pub(super) link: u64,
    /// The address from which this machine sends to the peer.
    pub(super) source: Option<IpAddr>,
    /// The address at which the peer sees this node, or `None` if the peer's version does not report it.
    pub(super) seen_at: Option<Seen>,
}

/// The address at which a peer sees this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Seen {
    /// The peer dialled this node at this address.
    Reached(SocketAddr),
    /// This node dialled the peer, and the peer sees this source address on this node's packets.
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

/// The kinds of evidence that this node is reachable at a candidate address. The variants are ordered from
/// strongest to weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// The address belongs to this machine, and a peer has confirmed that it sees the node at this address.
    Confirmed,
    /// This is the local source address of the machine's packets to a peer, and that peer has not reported
    /// seeing them come from another address.
    Routed,
    /// The address is external, such as a router's, and a peer has reached this node by dialling that
    /// address.
    Reached,
    /// The address does not belong to this machine, but peers see the node's packets come from it, as happens
    /// with NAT.
    Translated,
    /// The address belongs to this machine, but nothing shows that peers can reach the node there.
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

    /// Returns the addresses that this node could advertise according to this observation of a link. Each
    /// address comes with the kind of evidence for it.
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
