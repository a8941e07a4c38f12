//! The peers that this node has a link to, and the state of its announcement to each.
//!
//! foca announces to a peer only once, and the node stays alone if that packet is lost. The announcement is
//! therefore repeated until the peer replies with a feed.

use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Address, Boot, NodeId};

use crate::config::Config;
use crate::limits::MEMBERS_MAX;
use crate::random::Random;

/// The maximum number of linked peers, the same as the maximum number of members.
pub(crate) const PEERS_MAX: usize = MEMBERS_MAX;
/// The number of peers that the node announces itself to when it must rejoin. The number is small, because
/// one reply is enough and each reply fills a whole packet.
const ANNOUNCE_AGAIN_MAX: usize = 3;
/// The minimum interval between two full-state replies to the same peer.
const REPLY_PERIOD_MIN: Duration = Duration::from_secs(1);

/// The cause of a lost link, as far as the transport knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum LinkLoss {
    /// The link was closed, was replaced or timed out. The failure detector decides whether the peer has
    /// failed.
    #[default]
    Unknown,
    /// The peer's host reported that the port is closed, and the peer stopped responding. This is only a
    /// hint, because such a report can be forged.
    ProcessGone,
}

/// The retry state of an announcement that the peer has not answered.
#[derive(Debug, Clone, Copy)]
struct Announcement {
    next_at: Instant,
    backoff: Duration,
}

/// A peer that this node has a link to.
#[derive(Debug)]
struct Peer {
    boot: Boot,
    address: Option<Address>,
    announcement: Option<Announcement>,
    replied_at: Option<Instant>,
}

/// The peers that this node has a link to.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    linked: SortedMap<NodeId, Peer>,
}

impl Peers {
    /// Adds a linked peer, and starts to announce to it. Returns `false` if the table is full.
    pub(crate) fn insert(&mut self, now: Instant, boot: Boot, address: Option<Address>) -> bool {
        if self.linked.len() >= PEERS_MAX && !self.linked.contains_key(&boot.node) {
            return false;
        }
        let announcement = Some(Announcement { next_at: now, backoff: Duration::ZERO });
        self.linked.insert(boot.node.clone(), Peer { boot, address, announcement, replied_at: None });
        true
    }

    /// Removes a peer whose link was lost, and returns its name and generation.
    pub(crate) fn remove(&mut self, node: &NodeId) -> Option<Boot> {
        self.linked.remove(node).map(|peer| peer.boot)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.linked.keys()
    }

    /// Stops announcing this node to a peer, because the peer has replied with a feed (a message that lists
    /// the members it knows).
    pub(crate) fn handle_feed(&mut self, node: &NodeId) {
        if let Some(peer) = self.linked.get_mut(node) {
            peer.announcement = None;
        }
    }

    /// Announces this node again to a few random peers. This is needed when no cluster member knows this
    /// node's current identity.
    pub(crate) fn announce_again(&mut self, now: Instant, random: &mut Random) {
        let mut idle: Vec<&mut Peer> =
            self.linked.values_mut().filter(|peer| peer.announcement.is_none()).collect();
        for _ in 0..ANNOUNCE_AGAIN_MAX.min(idle.len()) {
            let peer = idle.swap_remove(random.below(idle.len() as u64) as usize);
            peer.announcement = Some(Announcement { next_at: now, backoff: Duration::ZERO });
        }
    }

    pub(crate) fn is_announcing(&self) -> bool {
        self.linked.values().any(|peer| peer.announcement.is_some())
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.linked
            .values()
            .filter_map(|peer| peer.announcement)
            .map(|announcement| announcement.next_at)
            .min()
    }

    /// Returns a peer to which this node is due to announce itself, and schedules the next announcement to it
    /// with exponential backoff.
    pub(crate) fn pop_due(&mut self, now: Instant, config: &Config) -> Option<(Boot, Option<Address>)> {
        let due =
            |peer: &&mut Peer| peer.announcement.is_some_and(|announcement| announcement.next_at <= now);
        let peer = self.linked.values_mut().find(due)?;
        let backoff = peer.announcement.map_or(Duration::ZERO, |announcement| announcement.backoff * 2);
        let longest = config.announce_retry * Config::ANNOUNCE_BACKOFF_MAX;
        let backoff = backoff.clamp(config.announce_retry, longest);
        peer.announcement = Some(Announcement { next_at: now + backoff, backoff });
        Some((peer.boot.clone(), peer.address.clone()))
    }

    /// Returns a random peer among those that pass the filter.
    pub(crate) fn choose(&self, random: &mut Random, eligible: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let eligible: Vec<&NodeId> = self.linked.keys().filter(|node| eligible(node)).collect();
        let at = random.below(eligible.len() as u64);
        eligible.get(at as usize).map(|node| NodeId::clone(node))
    }

    /// Returns whether the rate limit allows a full-state reply to this peer, and if so, counts one.
    pub(crate) fn may_reply(&mut self, now: Instant, node: &NodeId) -> bool {
        let Some(peer) = self.linked.get_mut(node) else { return false };
        let recent = |at: Instant| now.saturating_duration_since(at) < REPLY_PERIOD_MIN;
        if peer.replied_at.is_some_and(recent) {
            return false;
        }
        peer.replied_at = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::Generation;

    fn boot(name: &str) -> Boot {
        Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) }
    }

    #[expect(clippy::disallowed_methods, reason = "an origin for manual time")]
    fn origin() -> Instant {
        Instant::now()
    }

    #[test]
    fn announcement_is_retried_with_backoff_until_the_feed() {
        let start = origin();
        let config = Config::lan();
        let mut peers = Peers::default();
        assert!(peers.insert(start, boot("a"), None));
        let mut announced_ms = Vec::new();
        for _ in 0..7 {
            let at = peers.next_deadline().unwrap();
            announced_ms.push(at.duration_since(start).as_millis());
            assert!(peers.pop_due(at, &config).is_some());
            assert!(peers.pop_due(at, &config).is_none());
        }
        assert_eq!(announced_ms, [0, 500, 1_500, 3_500, 7_500, 11_500, 15_500]);
        peers.handle_feed(&boot("a").node);
        assert_eq!(peers.next_deadline(), None);
    }

    #[test]
    fn rejoin_announces_to_a_few_distinct_peers() {
        let start = origin();
        let config = Config::lan();
        let mut peers = Peers::default();
        for name in ["a", "b", "c", "d", "e"] {
            peers.insert(start, boot(name), None);
            peers.handle_feed(&boot(name).node);
        }
        peers.announce_again(start, &mut Random::new(7));
        let mut announced: Vec<Boot> =
            std::iter::from_fn(|| peers.pop_due(start, &config)).map(|(boot, _)| boot).collect();
        announced.dedup();
        assert_eq!(announced.len(), ANNOUNCE_AGAIN_MAX);
    }

    #[test]
    fn replies_are_rate_limited_and_peers_are_capped() {
        let start = origin();
        let mut peers = Peers::default();
        for n in 0..PEERS_MAX {
            assert!(peers.insert(start, boot(&format!("n{n}")), None));
        }
        assert!(!peers.insert(start, boot("one-more"), None));
        assert!(peers.insert(start, boot("n0"), None), "a known peer is replaced");
        let node = boot("n0").node;
        assert!(peers.may_reply(start, &node) && !peers.may_reply(start, &node));
        assert!(peers.may_reply(start + REPLY_PERIOD_MIN, &node));
        assert!(!peers.may_reply(start, &boot("one-more").node));
    }
}
