//! The table of a node's links, one per peer. It decides which of two links to a peer is kept, and whether a
//! connecting peer may use its name.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::release::Release;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId, Role, TransportKind};
use phalanx_transport::{Introduction, Link, Peer};
use tokio::time::Instant;

use super::boots::Boots;
use super::contention::{Admission, BlockedBoots, Claim, probe_timeout};
use crate::runtime::environment::WallClock;

/// A node's links, at most one per peer.
pub struct LinkTable {
    me: NodeId,
    links: SortedMap<NodeId, Link>,
    boots: Boots,
    pub(super) blocked: BlockedBoots,
}

phalanx_base::opaque_debug!(LinkTable);

/// Whether a new link is kept or closed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Take,
    Refuse,
}

impl LinkTable {
    pub(crate) fn new(me: Boot, wall_clock: Arc<dyn WallClock>) -> Self {
        let Boot { node: me, generation } = me;
        let boots = Boots::new(generation.unix_ms(), wall_clock);
        Self { me, links: SortedMap::new(), boots, blocked: BlockedBoots::default() }
    }

    /// Sets how many milliseconds this node's clock is behind the clocks of most control nodes.
    pub(crate) fn set_time_ahead(&mut self, time_ahead_ms: i64) {
        self.boots.set_time_ahead(time_ahead_ms);
    }

    /// Returns whether the generation that a peer claims can be trusted. A generation is based on a start
    /// time, and a worker can claim any value, so a generation far in the future is not trusted.
    pub(crate) fn is_plausible(&self, generation: Generation, role: Role) -> bool {
        self.boots.is_plausible(generation, role)
    }

    /// Remembers this incarnation of a peer (one run of its process), so that its earlier incarnations are
    /// refused even after it disconnects.
    pub(crate) fn remember(&mut self, boot: &Boot, role: Role) {
        self.boots.remember(boot, role);
    }

    /// Returns the open link to another process that uses the same node name and role as `peer`, if that
    /// process should be probed. Also returns the timeout for the probe.
    fn contested_link(
        &self,
        peer: &Boot,
        role: Role,
        introduction: &Introduction,
    ) -> Option<(&Link, Duration)> {
        let existing = self.links.get(&peer.node).filter(|link| !link.is_closed())?;
        let has_role = existing.peer().role == role;
        let holder = Claim { boot: &existing.peer().boot, introduction: existing.introduction() };
        let timeout = probe_timeout(Claim { boot: peer, introduction }, holder)?;
        has_role.then_some((existing, timeout))
    }

    pub(super) fn is_contested(
        &self,
        now: Instant,
        peer: &Boot,
        role: Role,
        introduction: &Introduction,
    ) -> bool {
        self.contested_link(peer, role, introduction).is_some() || self.blocked.has(now, peer, introduction)
    }

    /// Decides whether the peer of a new link may use its name.
    pub(crate) fn admission(&self, now: Instant, link: &Link) -> Admission {
        let peer = link.peer();
        if peer.role == Role::Control && peer.boot.node == self.me {
            return Admission::Myself;
        }
        match self.contested_link(&peer.boot, peer.role, link.introduction()) {
            Some((existing, timeout)) => Admission::Probe(existing.clone(), timeout),
            None if self.has(&peer.boot.node) || !self.blocked.has(now, &peer.boot, link.introduction()) => {
                Admission::Open
            }
            None => Admission::Blocked,
        }
    }

    /// Blocks the node process `refused`, which this or another control node refused because a live node
    /// already has its name. Does nothing if this node has an open link to that very process. The exception
    /// is needed because two control nodes with the same name refuse each other.
    pub(crate) fn block(&mut self, now: Instant, refused: &Boot) {
        let existing = self.links.get(&refused.node).filter(|link| !link.is_closed());
        if existing.is_none_or(|link| link.peer().boot != *refused) {
            self.blocked.add(now, refused);
        }
    }

    /// Returns the links, which may include closed ones.
    pub fn iter(&self) -> impl Iterator<Item = &Link> {
        self.links.values()
    }

    /// Returns the link to `peer`, if it is open.
    #[must_use]
    pub fn get(&self, peer: &NodeId) -> Option<&Link> {
        self.links.get(peer).filter(|link| !link.is_closed())
    }

    pub(crate) fn has(&self, peer: &NodeId) -> bool {
        self.get(peer).is_some()
    }

    /// Returns the address of `peer` if it is a worker that is linked over QUIC.
    pub(crate) fn worker_udp_address(&self, peer: &NodeId) -> Option<SocketAddr> {
        let link = self.links.get(peer).filter(|link| link.peer().role == Role::Worker)?;
        link.remote().filter(|_| link.transport() == Some(TransportKind::Quic))
    }

    /// Returns the release that this run of `peer` has announced, if it is linked.
    pub(crate) fn release(&self, peer: &NodeId, generation: Generation) -> Option<Release> {
        let link = self.links.get(peer).filter(|link| link.peer().boot.generation == generation)?;
        link.introduction().release
    }

    pub(crate) fn has_any(&self) -> bool {
        self.links.values().any(|link| !link.is_closed())
    }

    /// Whether `name` belongs to this node or to a linked control node.
    pub(super) fn is_control(&self, name: &NodeId) -> bool {
        let is_control = |link: &Link| link.peer().role == Role::Control && !link.is_closed();
        *name == self.me || self.links.get(name).is_some_and(is_control)
    }

    /// Returns the latest generation that is known for `peer` in this role. Ignores the generation of its
    /// current link if that value is implausible.
    pub(super) fn generation(&self, peer: &NodeId, role: Role) -> Option<Generation> {
        let linked = self.links.get(peer).map(Link::peer).filter(|peer| peer.role == role);
        let linked = linked.map(|peer| peer.boot.generation);
        linked.filter(|generation| self.is_plausible(*generation, role)).max(self.boots.latest(peer, role))
    }

    /// Returns whether the peer of a new link is a control node with an older generation than one that is
    /// already known under its name. The cluster would never admit such a peer, so the peer must restart. The
    /// peer is told so the next time it dials.
    pub(crate) fn is_stale(&self, link: &Link) -> bool {
        let peer = link.peer();
        let known = self.generation(&peer.boot.node, peer.role);
        peer.role == Role::Control && known.is_some_and(|known| known > peer.boot.generation)
    }

    /// Inserts a link, unless the table has a link to the same peer that takes precedence. On success,
    /// returns the link that was replaced, if any, and the caller must [`retire`](super::retire) it.
    /// Otherwise returns the new link as the error, and the caller must close it.
    pub(crate) fn insert(&mut self, link: Link) -> Result<Option<Link>, Link> {
        let peer = link.peer();
        let choice = match self.links.get(&peer.boot.node).filter(|existing| !existing.is_closed()) {
            // A peer that this node dialled has not been through the admission check.
            _ if peer.role == Role::Worker && peer.boot.node == self.me => Choice::Refuse,
            None => Choice::Take,
            Some(existing) if existing.peer().role != peer.role => {
                if peer.role == Role::Control {
                    Choice::Take
                } else {
                    Choice::Refuse
                }
            }
            Some(existing) => {
                let (existing, plausible) =
                    (existing.peer(), |boot: &Boot| self.is_plausible(boot.generation, peer.role));
                match (plausible(&existing.boot), plausible(&peer.boot)) {
                    (false, true) => Choice::Take,
                    (true, false) => Choice::Refuse,
                    _ => self.choose(existing, peer),
                }
            }
        };
        match choice {
            Choice::Take => {
                let (boot, role) = (peer.boot.clone(), peer.role);
                // A worker that sent an introduction is remembered only after it was hosted, because until
                // then it may be a clone.
                if role == Role::Control || link.introduction().is_empty() {
                    self.remember(&boot, role);
                }
                Ok(self.links.insert(boot.node, link))
            }
            Choice::Refuse => Err(link),
        }
    }

    /// Whether `link` is the table's current link to its peer.
    pub(super) fn is_current(&self, link: &Link) -> bool {
        self.links.get(&link.peer().boot.node).is_some_and(|existing| existing.id() == link.id())
    }

    pub(crate) fn remove(&mut self, link: &Link) {
        if self.is_current(link) {
            let peer = &link.peer().boot;
            self.links.remove(&peer.node);
            self.blocked.handle_lost(Instant::now(), peer);
        }
    }

    /// Decides which of two links to the same peer to keep. The link to the peer's later generation wins. If
    /// the generations are equal, the link that was dialled by the node with the lower ID wins.
    pub(super) fn choose(&self, existing: &Peer, new: &Peer) -> Choice {
        if new.boot.generation != existing.boot.generation {
            return if new.boot.generation > existing.boot.generation {
                Choice::Take
            } else {
                Choice::Refuse
            };
        }
        if existing.dialled == new.dialled {
            return Choice::Refuse;
        }
        // The link that the node with the lower ID dialled is kept.
        if new.dialled == (self.me < new.boot.node) { Choice::Take } else { Choice::Refuse }
    }
}
