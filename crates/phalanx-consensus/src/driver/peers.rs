//! Exchanges announcements with the other control nodes.
//!
//! A node sends its announcement whenever that changes, or it lacks the recipient's. The response carries the
//! recipient's, so a lost message or a restart on either side heals with the next exchange.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId};
use tokio::time::Instant;

use crate::message::{Bulletin, RequestError, Response};
use crate::rules::announcement::Announcement;

/// How long a member may be unreachable before the leader replaces it. A restart takes less.
pub(super) const GONE_AFTER: Duration = Duration::from_secs(30);

/// The bounds of the backoff after a failed exchange.
const BACKOFF: std::ops::Range<Duration> = Duration::from_millis(20)..Duration::from_secs(1);

/// The control nodes that are alive, or were a short time ago.
pub(super) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    /// When a node last came, went or changed its announcement.
    pub(super) changed_at: Instant,
}

pub(super) struct Peer {
    pub(super) generation: Generation,
    /// When the node was declared dead.
    pub(super) absent_since: Option<Instant>,
    /// The node's latest announcement and its number.
    received: Option<(u64, Announcement)>,
    /// Whether the node's version has no cluster state.
    is_unsupported: bool,
    /// The number of this node's latest announcement that the peer has recorded.
    sent: u64,
    /// The earliest time for the next exchange, or `None` while one is in flight.
    send_at: Option<Instant>,
    backoff: Duration,
}

impl Peer {
    fn new(generation: Generation, now: Instant) -> Self {
        let (send_at, backoff) = (Some(now), BACKOFF.start);
        Self {
            generation,
            absent_since: None,
            received: None,
            is_unsupported: false,
            sent: 0,
            send_at,
            backoff,
        }
    }

    /// Returns the node's last announcement, even if it is no longer alive.
    pub(super) fn announcement(&self) -> Option<&Announcement> {
        self.received.as_ref().map(|(_, announcement)| announcement)
    }

    /// Returns whether the node has recorded this node's announcement `number`.
    pub(super) fn has_recorded(&self, number: u64) -> bool {
        self.sent >= number
    }

    fn takes_part(&self) -> bool {
        self.absent_since.is_none() && !self.is_unsupported
    }

    fn needs_exchange(&self, number: u64) -> bool {
        self.takes_part() && (!self.has_recorded(number) || self.received.is_none())
    }
}

impl Peers {
    pub(super) fn new(now: Instant) -> Self {
        Self { peers: BTreeMap::new(), changed_at: now }
    }

    pub(super) fn get(&self, node: &str) -> Option<&Peer> {
        self.peers.get(&NodeId::new(node).ok()?)
    }

    /// Returns the announcements of the live nodes.
    pub(super) fn live(&self) -> impl Iterator<Item = (&NodeId, &Announcement)> {
        let live = self.peers.iter().filter(|(_, peer)| peer.takes_part());
        live.filter_map(|(name, peer)| Some((name, peer.announcement()?)))
    }

    /// Returns whether every live node has announced itself.
    pub(super) fn is_complete(&self) -> bool {
        self.peers.values().all(|peer| !peer.takes_part() || peer.received.is_some())
    }

    /// Returns whether every live node has recorded this node's announcement `number`.
    pub(super) fn have_recorded(&self, number: u64) -> bool {
        self.peers.values().all(|peer| !peer.needs_exchange(number))
    }

    pub(super) fn set_live(&mut self, live: &[Boot], now: Instant) {
        let live: BTreeMap<&NodeId, Generation> =
            live.iter().map(|boot| (&boot.node, boot.generation)).collect();
        for (_, peer) in self.peers.iter_mut().filter(|(name, _)| !live.contains_key(name)) {
            self.changed_at = self.changed_at.max(*peer.absent_since.get_or_insert(now));
        }
        self.peers.retain(|_, peer| peer.absent_since.is_none_or(|since| now < since + GONE_AFTER));
        for (name, generation) in live {
            if self
                .peers
                .get(name)
                .is_none_or(|peer| peer.generation != generation || peer.absent_since.is_some())
            {
                self.peers.insert(name.clone(), Peer::new(generation, now));
                self.changed_at = now;
            }
        }
    }

    /// Records an announcement. Returns false if its sender is not known to be alive.
    pub(super) fn record(&mut self, Bulletin { boot, number, announcement }: Bulletin, now: Instant) -> bool {
        let Some(peer) = self.current(&boot) else { return false };
        if peer.received.as_ref().is_none_or(|(known, _)| *known < number) {
            peer.received = Some((number, announcement));
            self.changed_at = now;
        }
        true
    }

    /// Returns the nodes to which announcement `number` must be sent now, and marks those exchanges as in flight.
    pub(super) fn start_exchanges(&mut self, number: u64, now: Instant) -> Vec<Boot> {
        let due = self.peers.iter_mut().filter(|(_, peer)| peer.needs_exchange(number));
        due.filter_map(|(name, peer)| {
            peer.send_at.take_if(|at| *at <= now)?;
            Some(Boot { node: name.clone(), generation: peer.generation })
        })
        .collect()
    }

    /// Returns when the next exchange is due.
    pub(super) fn next_exchange(&self, number: u64) -> Option<Instant> {
        self.peers.values().filter(|peer| peer.needs_exchange(number)).filter_map(|peer| peer.send_at).min()
    }

    /// Handles the response to this node's announcement `number`.
    pub(super) fn end_exchange(
        &mut self,
        to: &Boot,
        number: u64,
        result: Result<Response, RequestError>,
        now: Instant,
    ) {
        let is_unsupported = result == Err(RequestError::Unsupported);
        let is_recorded = match result {
            Ok(Response::Announced { is_recorded, bulletin }) => self.record(*bulletin, now) && is_recorded,
            _ => false,
        };
        let Some(peer) = self.current(to) else { return };
        peer.is_unsupported = is_unsupported;
        if is_recorded {
            (peer.sent, peer.send_at, peer.backoff) = (peer.sent.max(number), Some(now), BACKOFF.start);
        } else {
            (peer.send_at, peer.backoff) = (Some(now + peer.backoff), (peer.backoff * 2).min(BACKOFF.end));
        }
    }

    fn current(&mut self, boot: &Boot) -> Option<&mut Peer> {
        let peer = self.peers.get_mut(&boot.node)?;
        (peer.generation == boot.generation && peer.absent_since.is_none()).then_some(peer)
    }
}
