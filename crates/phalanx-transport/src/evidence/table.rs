//! An index of an endpoint's links and dials by peer address, which also limits how often links are probed.
//! This module does no I/O and reads no clock. `L` is a handle to a link, and `D` is a handle for notifying a
//! dial.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use tokio::time::Instant;

/// The maximum number of links probed at once. Further ICMP hints are dropped, and those links rely on the
/// idle timeout.
const PROBES_MAX: usize = 256;
/// How long ICMP errors about a link are ignored after the link's peer has answered a ping. This keeps forged
/// ICMP errors from causing endless pings. Ping requests are limited to the same rate.
pub(super) const COOLDOWN: Duration = Duration::from_secs(1);
/// After a peer is found dead, dials to it fail immediately for this long. This covers the time that a node
/// needs to find another peer.
///
/// A restarted peer is not locked out, because it either takes longer than this to come up or dials this node
/// itself.
pub(super) const GONE_TTL: Duration = Duration::from_secs(2);
/// The maximum number of dead peers remembered. Forgetting a dead peer only costs a failed dial.
const GONE_MAX: usize = 1_024;
/// The minimum number of entries at which the table is swept for dropped links.
pub(super) const SWEEP_MIN: usize = 64;

/// A peer's address plus a local serial number, since several links may lead to one address.
pub(super) type Key = (SocketAddr, u64);

/// An endpoint's links and dials by peer address. Its size is bounded by the existing links and dials, and an
/// entry does not keep them alive.
#[derive(Debug)]
pub(super) struct Table<L, D> {
    links: BTreeMap<Key, Suspect<L>>,
    dials: SortedMap<Key, D>,
    /// The addresses of peers that were found dead, with the expiry time of each entry.
    gone: SortedMap<SocketAddr, Instant>,
    serial_last: u64,
    probes: usize,
    sweep_at: usize,
    /// When the last admitted ping request arrived.
    ping_requested_at: Option<Instant>,
}

#[derive(Debug)]
struct Suspect<L> {
    link: L,
    suspicion: Suspicion,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Suspicion {
    Trusted,
    Probed,
    CooldownUntil(Instant),
}

impl Suspicion {
    fn may_probe(self, now: Instant) -> bool {
        match self {
            Self::Trusted => true,
            Self::Probed => false,
            Self::CooldownUntil(until) => now >= until,
        }
    }
}

impl<L, D> Default for Table<L, D> {
    fn default() -> Self {
        let links = BTreeMap::new();
        let dials = SortedMap::new();
        let gone = SortedMap::new();
        Self { links, dials, gone, serial_last: 0, probes: 0, sweep_at: SWEEP_MIN, ping_requested_at: None }
    }
}

impl<L: Clone, D> Table<L, D> {
    fn next_key(&mut self, address: SocketAddr) -> Key {
        self.serial_last += 1;
        (address, self.serial_last)
    }

    /// Adds a link. If the table has grown large, first removes the links for which `is_alive` returns
    /// `false`.
    pub(super) fn add_link(&mut self, address: SocketAddr, link: L, is_alive: impl Fn(&L) -> bool) {
        if self.links.len() >= self.sweep_at {
            self.links.retain(|_, suspect| is_alive(&suspect.link));
            self.sweep_at = (2 * self.links.len()).max(SWEEP_MIN);
        }
        self.gone.remove(&address);
        let key = self.next_key(address);
        self.links.insert(key, Suspect { link, suspicion: Suspicion::Trusted });
    }

    pub(super) fn links(&self) -> impl Iterator<Item = &L> {
        self.links.values().map(|suspect| &suspect.link)
    }

    /// Returns the links to `address`.
    pub(super) fn links_to(&self, address: SocketAddr) -> impl Iterator<Item = &L> {
        self.links.range((address, 0)..=(address, u64::MAX)).map(|(_, suspect)| &suspect.link)
    }

    pub(super) fn add_dial(&mut self, address: SocketAddr, dial: D) -> Key {
        let key = self.next_key(address);
        self.dials.insert(key, dial);
        key
    }

    pub(super) fn remove_dial(&mut self, key: Key) {
        self.dials.remove(&key);
    }

    /// Returns the dials to `address`.
    pub(super) fn dials(&self, address: SocketAddr) -> impl Iterator<Item = &D> {
        self.dials.range((address, 0)..=(address, u64::MAX)).map(|(_, dial)| dial)
    }

    /// Handles a report that the port at `address` is closed, and returns the links to probe now. The caller
    /// must later call [`handle_verdict`](Self::handle_verdict) for each.
    pub(super) fn handle_hint(&mut self, now: Instant, address: SocketAddr) -> Vec<(Key, L)> {
        let mut probed = Vec::new();
        for (key, suspect) in self.links.range_mut((address, 0)..=(address, u64::MAX)) {
            if self.probes < PROBES_MAX && suspect.suspicion.may_probe(now) {
                suspect.suspicion = Suspicion::Probed;
                self.probes += 1;
                probed.push((*key, suspect.link.clone()));
            }
        }
        probed
    }

    /// Returns whether to act on a ping request, which is true at most once per [`COOLDOWN`].
    pub(super) fn admit_ping_request(&mut self, now: Instant) -> bool {
        let is_admitted = self.ping_requested_at.is_none_or(|at| now >= at + COOLDOWN);
        if is_admitted {
            self.ping_requested_at = Some(now);
        }
        is_admitted
    }

    /// Records that the peer at `address` is dead.
    pub(super) fn handle_gone(&mut self, now: Instant, address: SocketAddr) {
        self.gone.retain(|_, until| now < *until);
        if self.gone.len() < GONE_MAX {
            self.gone.insert(address, now + GONE_TTL);
        }
    }

    /// Returns whether the peer at `address` was recently found dead and no link to it has been added since.
    pub(super) fn is_gone(&self, now: Instant, address: SocketAddr) -> bool {
        self.gone.get(&address).is_some_and(|until| now < *until)
    }

    /// Records that the liveness probe of a link has ended, and starts a cooldown during which the link is
    /// not probed again.
    pub(super) fn handle_verdict(&mut self, now: Instant, key: Key) {
        self.probes = self.probes.saturating_sub(1);
        if let Some(suspect) = self.links.get_mut(&key) {
            suspect.suspicion = Suspicion::CooldownUntil(now + COOLDOWN);
        }
    }
}

#[cfg(test)]
impl<L, D> Table<L, D> {
    pub(super) fn lengths(&self) -> (usize, usize) {
        (self.links.len(), self.dials.len())
    }

    pub(super) fn has_admitted_ping_request(&self) -> bool {
        self.ping_requested_at.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use proptest::prelude::*;

    fn address(n: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, n], 4433))
    }

    #[derive(Debug, Clone)]
    enum Step {
        Link(u8),
        Hint(u8),
        Verdict(prop::sample::Index),
        Wait(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            1 => (0..5_u8).prop_map(Step::Link),
            4 => (0..5_u8).prop_map(Step::Hint),
            2 => any::<prop::sample::Index>().prop_map(Step::Verdict),
            1 => (1..1500_u64).prop_map(Step::Wait),
        ]
    }

    proptest! {
        /// An ICMP port-unreachable message triggers probes only on links to the address that it names. It
        /// never probes a link that is already being probed, or one whose cooldown since the last probe has
        /// not ended.
        #[test]
        fn hints_probe_only_matching_links_outside_cooldown(steps in proptest::collection::vec(step(), 0..200)) {
            let mut now = Instant::now();
            let mut table: Table<usize, ()> = Table::default();
            let mut addresses = Vec::new();
            let mut probed = Vec::new();
            let mut ended = Vec::new();
            for step in steps {
                match step {
                    Step::Link(n) => {
                        table.add_link(address(n), addresses.len(), |_| true);
                        addresses.push(address(n));
                        ended.push(None);
                    }
                    Step::Hint(n) => {
                        for (key, link) in table.handle_hint(now, address(n)) {
                            prop_assert_eq!(addresses[link], address(n));
                            prop_assert!(ended[link].is_none_or(|at| now >= at + COOLDOWN));
                            probed.push((key, link));
                        }
                    }
                    Step::Verdict(which) if !probed.is_empty() => {
                        let (key, link) = probed.swap_remove(which.index(probed.len()));
                        table.handle_verdict(now, key);
                        ended[link] = Some(now);
                    }
                    Step::Verdict(_) => {}
                    Step::Wait(ms) => now += Duration::from_millis(ms),
                }
                let distinct: BTreeSet<_> = probed.iter().map(|(key, _)| *key).collect();
                prop_assert_eq!(distinct.len(), probed.len());
            }
        }
    }

    #[test]
    fn concurrent_probes_are_limited_and_slots_are_reused() {
        let (now, mut table) = (Instant::now(), Table::<usize, ()>::default());
        for link in 0..PROBES_MAX + 50 {
            table.add_link(address(1), link, |_| true);
        }
        let probed = table.handle_hint(now, address(1));
        assert_eq!(probed.len(), PROBES_MAX);
        assert!(table.handle_hint(now, address(1)).is_empty());
        for (key, _) in probed {
            table.handle_verdict(now, key);
        }
        assert_eq!(table.handle_hint(now, address(1)).len(), 50, "the other links are in their cooldown");
    }

    #[test]
    fn dead_peer_entry_expires_or_is_cleared_by_a_new_link() {
        let (now, mut table) = (Instant::now(), Table::<usize, ()>::default());
        for n in [1, 2] {
            table.handle_gone(now, address(n));
        }
        table.add_link(address(2), 0, |_| true);
        assert_eq!([1, 2, 3].map(|n| table.is_gone(now, address(n))), [true, false, false]);
        assert!(!table.is_gone(now + GONE_TTL, address(1)));
        for port in 0..2 * GONE_MAX as u16 {
            table.handle_gone(now, SocketAddr::from(([10, 0, 0, 3], port)));
        }
        assert!(table.gone.len() <= GONE_MAX);
    }

    #[test]
    fn dropped_links_are_swept() {
        let mut table = Table::<usize, ()>::default();
        for link in 0..10 * SWEEP_MIN {
            table.add_link(address(1), link, |existing| existing + 3 > link);
        }
        assert!(table.lengths().0 <= SWEEP_MIN + 3);
    }

    #[test]
    fn ping_requests_are_admitted_once_per_cooldown() {
        let (mut table, start) = (Table::<(), ()>::default(), Instant::now());
        let admitted =
            [0, 0, 1, 2, 3, 4].map(|halves| table.admit_ping_request(start + COOLDOWN / 2 * halves));
        assert_eq!(admitted, [true, false, false, true, false, true]);
    }
}
