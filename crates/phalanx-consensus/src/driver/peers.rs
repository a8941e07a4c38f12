//! Exchanges announcements with the other control nodes.
//!
//! A node sends its announcement whenever that changes, or it lacks the recipient's. The response carries the
//! recipient's, so a lost message or a restart on either side heals with the next exchange.

use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId};
use tokio::time::Instant;

use crate::message::{Bulletin, RequestError, Response};
use crate::rules::announcement::Announcement;
use crate::rules::fork::Fork;

/// How long a member may be unreachable before the leader replaces it. A restart takes less.
pub(super) const GONE_AFTER: Duration = Duration::from_secs(30);

/// The bounds of the backoff after a failed exchange.
const BACKOFF: std::ops::Range<Duration> = Duration::from_millis(20)..Duration::from_secs(1);

/// The bounds of the timeout of an exchange, which is twice the duration of the previous one.
const TIMEOUT: std::ops::Range<Duration> = Duration::from_secs(2)..Duration::from_secs(8);

/// The interval at which a voter without a leader measures the round-trip time.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// The control nodes that are alive, or were a short time ago.
pub(super) struct Peers {
    peers: SortedMap<NodeId, Peer>,
    /// When a node last came, went or changed its announcement.
    pub(super) changed_at: Instant,
    /// Whether this node has epochs, and so sends nothing to outdated nodes.
    refuses_outdated: bool,
}

pub(super) struct Peer {
    pub(super) generation: Generation,
    /// When the node was declared dead.
    pub(super) absent_since: Option<Instant>,
    /// The node's latest announcement and its number.
    received: Option<(u64, Announcement)>,
    /// Whether the node's version has no epochs.
    pub(super) is_outdated: bool,
    /// Whether the node is outdated, and its announcement is ignored.
    is_refused: bool,
    pub(super) fork: Option<Fork>,
    /// The start of the last exchange, and the durations of the last successful ones.
    started_at: Instant,
    round_trips: [Duration; 3],
    is_measured: bool,
    /// The number of this node's latest announcement that the peer has recorded.
    sent: u64,
    /// The earliest time for the next exchange, or `None` while one is in flight.
    send_at: Option<Instant>,
    backoff: Duration,
    timeout: Duration,
}

impl Peer {
    fn new(generation: Generation, now: Instant) -> Self {
        let (send_at, backoff) = (Some(now), BACKOFF.start);
        Self {
            generation,
            absent_since: None,
            received: None,
            is_outdated: false,
            is_refused: false,
            fork: None,
            started_at: now,
            round_trips: Default::default(),
            is_measured: true,
            sent: 0,
            send_at,
            backoff,
            timeout: TIMEOUT.start,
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
        self.absent_since.is_none() && !self.is_refused
    }

    /// Returns whether the node cannot be a member of this node's group, whatever it announces.
    pub(super) fn is_excluded(&self) -> bool {
        self.is_refused || self.fork.is_some()
    }

    fn needs_exchange(&self, number: u64) -> bool {
        self.takes_part() && (!self.has_recorded(number) || self.received.is_none() || !self.is_measured)
    }
}

impl Peers {
    pub(super) fn new(now: Instant) -> Self {
        Self { peers: SortedMap::new(), changed_at: now, refuses_outdated: false }
    }

    pub(super) fn get(&self, node: &str) -> Option<&Peer> {
        self.peers.get(&NodeId::new(node).ok()?)
    }

    /// Returns the announcements of the live nodes, except those whose replicas have forked from this one.
    pub(super) fn live(&self) -> impl Iterator<Item = (&NodeId, &Announcement)> {
        let live = self.peers.iter().filter(|(_, peer)| peer.takes_part() && peer.fork.is_none());
        live.filter_map(|(name, peer)| Some((name, peer.announcement()?)))
    }

    pub(super) fn forks(&self) -> impl Iterator<Item = (&NodeId, &Announcement, Fork)> {
        let live = self.peers.iter().filter(|(_, peer)| peer.takes_part());
        live.filter_map(|(name, peer)| Some((name, peer.announcement()?, peer.fork?)))
    }

    /// Returns the live nodes that do not support epochs.
    pub(super) fn outdated(&self) -> impl Iterator<Item = &NodeId> {
        let live = self.peers.iter().filter(|(_, peer)| peer.absent_since.is_none());
        live.filter(|(_, peer)| peer.is_outdated).map(|(name, _)| name)
    }

    /// Compares each node's history with this node's. `leader` is the node that has just replicated to this one.
    pub(super) fn compare(&mut self, own: &Announcement, leader: Option<&NodeId>) {
        self.refuses_outdated = own.extra.history.has_epochs();
        for (name, peer) in &mut self.peers {
            // A group that has formed apart from an older cluster still merges into it.
            let groups = peer.announcement().and_then(|node| node.group.as_ref()).zip(own.group.as_ref());
            let wins =
                groups.is_some_and(|(theirs, ours)| theirs.formed_ms != ours.formed_ms && theirs.beats(ours));
            peer.is_refused = self.refuses_outdated && peer.is_outdated && !wins;
            // The first epoch can arrive before the leader's announcement of it.
            let is_current = |node: &&Announcement| node.extra.history.has_epochs() || leader != Some(name);
            peer.fork = peer.announcement().filter(is_current).and_then(|node| Fork::between(own, node));
        }
    }

    /// Returns the shortest recent round-trip time to a live node, which a busy moment does not raise.
    pub(super) fn round_trip(&self, node: &str) -> Option<Duration> {
        self.get(node).filter(|peer| peer.takes_part())?.round_trips.into_iter().min()
    }

    /// Schedules an exchange with a node, unless one has just started.
    pub(super) fn measure(&mut self, node: &str, now: Instant) {
        if let Some(peer) = NodeId::new(node).ok().and_then(|node| self.peers.get_mut(&node)) {
            peer.is_measured &= now < peer.started_at + MEASURE_INTERVAL;
        }
    }

    /// Like [`record`](Self::record), for the announcement of an outdated node.
    pub(super) fn record_outdated(&mut self, bulletin: Bulletin, now: Instant) -> bool {
        self.current(&bulletin.boot).into_iter().for_each(|peer| peer.is_outdated = true);
        self.record(bulletin, now)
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
        let live: SortedMap<&NodeId, Generation> =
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

    /// Returns the nodes to which announcement `number` must be sent now, each with a timeout, and marks those
    /// exchanges as in flight.
    pub(super) fn start_exchanges(&mut self, number: u64, now: Instant) -> Vec<(Boot, Duration)> {
        let due = self.peers.iter_mut().filter(|(_, peer)| peer.needs_exchange(number));
        due.filter_map(|(name, peer)| {
            peer.send_at.take_if(|at| *at <= now)?;
            if peer.is_outdated && self.refuses_outdated {
                peer.send_at = Some(now + BACKOFF.end);
                return None;
            }
            (peer.started_at, peer.is_measured) = (now, true);
            Some((Boot { node: name.clone(), generation: peer.generation }, peer.timeout))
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
        let is_outdated = result == Ok(Response::Refused);
        let is_recorded = match result {
            Ok(Response::AnnouncedHistory { is_recorded, bulletin }) => {
                self.record(Bulletin::joined(*bulletin), now) && is_recorded
            }
            Ok(Response::Announced { is_recorded, bulletin }) => self.record(*bulletin, now) && is_recorded,
            _ => false,
        };
        let Some(peer) = self.current(to) else { return };
        peer.is_outdated |= is_outdated;
        peer.timeout = ((now - peer.started_at) * 2).clamp(TIMEOUT.start, TIMEOUT.end);
        if is_recorded {
            peer.round_trips = [now - peer.started_at, peer.round_trips[0], peer.round_trips[1]];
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
