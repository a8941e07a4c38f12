//! Detects duplicate news, and picks the links to relay it over. Does no I/O.

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, Role};
use phalanx_jobs::LinkNumber;
use phalanx_jobs::wire::{News, Published};

/// How many of the latest broadcast sequence numbers are remembered for each publishing node. They are used
/// to detect a broadcast that arrives twice by different routes.
const SEEN_MAX: usize = 1_024;

/// The maximum number of tracked origins: twice as many control nodes as a cluster can have.
const ORIGINS_MAX: usize = 256;

/// The state machine that numbers, deduplicates and routes news: the messages that control nodes broadcast to
/// other nodes.
pub(super) struct Relay {
    me: Boot,
    /// Whether this node forwards broadcast messages to its peers. Only control nodes do.
    relays: bool,
    peers: SortedMap<LinkNumber, Role>,
    seen: Seen,
    /// The sequence number of the last broadcast message that this node published.
    number: u64,
}

impl Relay {
    pub(super) fn new(me: Boot, role: Role) -> Self {
        let relays = role == Role::Control;
        Self { me, relays, peers: SortedMap::new(), seen: Seen::default(), number: 0 }
    }

    pub(super) fn handle_link_up(&mut self, link: LinkNumber, role: Role) {
        self.peers.insert(link, role);
    }

    pub(super) fn handle_link_lost(&mut self, link: LinkNumber) {
        self.peers.remove(&link);
    }

    /// Assigns the next sequence number to a broadcast that this node originates. The caller then handles the
    /// broadcast like one received from another node.
    pub(super) fn publish(&mut self, news: News) -> Published {
        self.number += 1;
        Published { origin: self.me.clone(), number: self.number, news }
    }

    /// Handles a broadcast message, and returns the links to forward it on. These never include `from`, the
    /// link on which it arrived. Returns `None` if the message is a duplicate.
    pub(super) fn handle_news(
        &mut self,
        published: &Published,
        from: Option<LinkNumber>,
    ) -> Option<Vec<LinkNumber>> {
        if !self.seen.is_new(&published.origin, published.number) {
            return None;
        }
        let for_workers = matches!(published.news, News::User { .. });
        let peers = self.peers.iter().filter(|(link, role)| {
            self.relays && Some(**link) != from && (for_workers || **role == Role::Control)
        });
        Some(peers.map(|(link, _)| *link).collect())
    }

    /// Returns whether this node needs the news that the process `refused` was rejected because of a name
    /// conflict. It does if it relays news, or if it has the same node name.
    pub(super) fn is_concerned_by(&self, refused: &Boot) -> bool {
        self.relays || self.me.node == refused.node
    }
}

/// The news broadcasts received so far, for detecting duplicates. This holds the sequence numbers of each
/// originating process, because a node that has lost its disk may return with a lower generation.
#[derive(Default)]
struct Seen(SortedMap<Boot, SortedSet<u64>>);

impl Seen {
    /// Records the sequence number of a broadcast from `origin`, and returns whether the broadcast is new. A
    /// broadcast is never new if it is older than all remembered ones.
    fn is_new(&mut self, origin: &Boot, number: u64) -> bool {
        if !self.0.contains_key(origin) && self.0.len() >= ORIGINS_MAX {
            // Evict an arbitrary origin instead of tracking which was least recently active. At worst this
            // lets a duplicate through, which does little harm.
            self.0.pop_first();
        }
        let numbers = self.0.entry(origin.clone()).or_default();
        let is_old = numbers.len() >= SEEN_MAX && numbers.first().is_some_and(|first| number < *first);
        let is_new = !is_old && numbers.insert(number);
        if numbers.len() > SEEN_MAX {
            numbers.pop_first();
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Generation, NodeId};

    use super::*;
    use bytes::Bytes;

    #[test]
    fn duplicates_are_detected_for_each_boot() {
        let boot = |generation| Boot {
            node: NodeId::new("a").unwrap(),
            generation: Generation::from_u64(generation),
        };
        let mut seen = Seen::default();
        assert!(seen.is_new(&boot(1), 2) && seen.is_new(&boot(1), 1), "news may arrive out of order");
        assert!(!seen.is_new(&boot(1), 2));
        assert!(seen.is_new(&boot(2), 1));
        assert!(!seen.is_new(&boot(1), 1) && seen.is_new(&boot(0), 1));
        for number in 10..10 + 2 * SEEN_MAX as u64 {
            assert!(seen.is_new(&boot(2), number));
        }
        assert!(!seen.is_new(&boot(2), 5), "too old to be remembered");
        for other in 0..2 * ORIGINS_MAX {
            let node = NodeId::new(&format!("n{other}")).unwrap();
            assert!(seen.is_new(&Boot { node, generation: Generation::from_u64(1) }, 1));
        }
        assert!(seen.0.len() <= ORIGINS_MAX);
    }

    #[test]
    fn control_node_relays_new_news_and_worker_does_not() {
        let boot = |name| Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
        let [first, second, worker] = [1, 2, 3].map(LinkNumber);
        let relay = |role| {
            let mut relay = Relay::new(boot("a"), role);
            relay.handle_link_up(first, Role::Control);
            relay.handle_link_up(second, Role::Control);
            relay.handle_link_up(worker, Role::Worker);
            relay
        };
        let user = || News::User { name: "n".to_owned(), payload: Bytes::new() };
        let mut control = relay(Role::Control);
        let own = control.publish(user());
        assert_eq!(control.handle_news(&own, None), Some(vec![first, second, worker]));
        assert_eq!(control.handle_news(&own, Some(first)), None, "news that comes back is a duplicate");
        let mut other = Relay::new(boot("b"), Role::Control);
        assert_eq!(control.handle_news(&other.publish(user()), Some(first)), Some(vec![second, worker]));
        let forget = other.publish(News::Forget { worker: boot("w").node });
        assert_eq!(
            control.handle_news(&forget, Some(first)),
            Some(vec![second]),
            "requests to forget a worker do not go to workers"
        );
        control.handle_link_lost(second);
        assert_eq!(control.handle_news(&other.publish(user()), Some(first)), Some(vec![worker]));
        assert_eq!(relay(Role::Worker).handle_news(&own, Some(first)), Some(Vec::new()));
    }
}
