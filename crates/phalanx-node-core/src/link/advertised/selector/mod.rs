//! Selects the addresses that a control node advertises, based on its machine's interfaces and its links.
//!
//! Local addresses at which workers on other machines reach the node come first, because workers are
//! redirected there. Next come local addresses at which control nodes see the node. If no control node sees
//! it at a local address, external addresses are advertised too. A NAT router's address is then listed first.
//! A load balancer's address is not, because it also leads to other nodes.
//!
//! A worker on the same machine is no evidence of a route from elsewhere, because it can reach every local
//! address.
//!
//! An address that another control node also advertises, as is common in private networks, leads to at most
//! one of them. It is advertised only if there is no other, because a worker that dials it may reach the
//! wrong node.
//!
//! An address stays as long as the machine has it, and keeps its rank unless another is clearly better, so
//! that a node with two routes does not flap between them.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_base::{Address, AddressList, NodeId};
use tokio::time::Instant;

use super::echo::Echoes;
use super::machine::{Machine, is_advertisable};
use super::observation::{Evidence, Observation, WorkerRoute};

/// The maximum number of advertised addresses. Each dead one costs a dialler several seconds.
const ADVERTISED_MAX: usize = 4;

/// This node remembers addresses that other nodes advertise too, up to this many. The limit is far more than
/// the number of addresses that one machine has.
const SHARED_MAX: usize = 64;

/// The addresses that a node advertises, and the evidence from which they were selected.
#[derive(Debug)]
pub(super) struct AddressSelector {
    port: u16,
    advertised: Vec<SocketAddr>,
    /// For each other control node, the address at which it last saw this node, and whether that address
    /// belonged to this machine at the time.
    observations: SortedMap<NodeId, (Observation, bool)>,
    /// The addresses that another control node has also advertised. They are remembered even after that node
    /// stops advertising them. Otherwise, two nodes that drop a shared address at the same time would both
    /// advertise it again.
    shared: SortedSet<SocketAddr>,
    echoes: Echoes,
    /// The shared addresses that follow `advertised` for the moment.
    echoed: Vec<SocketAddr>,
    /// For each local address, the number of workers on other machines that reach this node through it. An
    /// address stays in the map when its count drops to zero, because the workers may return.
    workers: SortedMap<IpAddr, usize>,
    /// The local addresses at which workers on this machine reach the node.
    used_here: SortedSet<IpAddr>,
}

impl AddressSelector {
    /// Creates a selector for a node without links. It advertises the machine's default addresses, or the
    /// loopback address if there are none.
    pub(super) fn new(port: u16, machine: &Machine) -> Self {
        let (observations, shared) = (SortedMap::new(), SortedSet::new());
        let (workers, used_here) = (SortedMap::new(), SortedSet::new());
        let mut selector = Self {
            port,
            advertised: Vec::new(),
            observations,
            shared,
            echoes: Echoes::default(),
            echoed: Vec::new(),
            workers,
            used_here,
        };
        if !selector.update(machine, SortedMap::new(), &SortedSet::new(), |_| false) {
            selector.advertised.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port));
        }
        selector
    }

    /// Returns the addresses to advertise, best first.
    pub(super) fn addresses(&self) -> AddressList {
        let addresses =
            self.advertised.iter().chain(self.echoed.iter().take(ADVERTISED_MAX)).copied().map(Address::from);
        AddressList::new(addresses)
            .expect("the number of advertised addresses is within the limit of an address list")
    }

    /// Records the routes of all currently linked workers, for the next [`update`](Self::update).
    pub(super) fn note_workers(&mut self, machine: &Machine, routes: impl IntoIterator<Item = WorkerRoute>) {
        self.workers.values_mut().for_each(|workers| *workers = 0);
        self.used_here.clear();
        for WorkerRoute { at, from } in routes {
            if !is_advertisable(&at) || !machine.has(at) {
                continue;
            }
            if machine.has(from) {
                self.used_here.insert(at);
            } else {
                *self.workers.entry(at).or_default() += 1;
            }
        }
    }

    /// Selects the addresses to advertise again, based on the machine's state, on the addresses at which
    /// peers see this node (`observations`), and on the addresses that other nodes advertise (`others`). An
    /// observation from a lost link still counts while that peer is a member. Returns whether the advertised
    /// addresses changed.
    pub(super) fn update(
        &mut self,
        machine: &Machine,
        observations: SortedMap<NodeId, Observation>,
        others: &SortedSet<SocketAddr>,
        is_member: impl Fn(&NodeId) -> bool,
    ) -> bool {
        self.observations.retain(|node, _| is_member(node));
        for (node, observation) in observations {
            let before = self.observations.get(&node).filter(|(known, _)| known.link == observation.link);
            let was_own = before.map_or_else(|| observation.sees_own(machine), |(_, was_own)| *was_own);
            self.observations.insert(node, (observation, was_own));
        }
        let best = self.best(machine, others);
        let same = best.len() == self.advertised.len()
            && best.first() == self.advertised.first()
            && best.iter().all(|address| self.advertised.contains(address));
        // Keep the addresses while the network is down. It will most likely return with the same ones.
        if same || best.is_empty() {
            return false;
        }
        self.advertised = best;
        true
    }

    /// Starts and ends [echoes](super::echo). Call this after each update. Returns whether the addresses changed.
    pub(super) fn echo(&mut self, now: Instant, machine: &Machine, others: &SortedSet<SocketAddr>) -> bool {
        let is_dropped = |it: &SocketAddr| machine.has(it.ip()) && !self.advertised.contains(it);
        let echoed = self.echoes.update(now, self.shared.intersection(others).copied().filter(is_dropped));
        std::mem::replace(&mut self.echoed, echoed) != self.echoed
    }

    /// Ranks the candidate addresses, and returns the best ones in order.
    fn best(&mut self, machine: &Machine, others: &SortedSet<SocketAddr>) -> Vec<SocketAddr> {
        let reasons = |(observation, was_own): &(Observation, bool)| {
            observation.candidates(self.port, machine, *was_own)
        };
        let reasons: Vec<(Evidence, SocketAddr)> = self.observations.values().flat_map(reasons).collect();
        let has_evidence = |wanted| reasons.iter().any(|(reason, _)| *reason == wanted);
        let (is_confirmed, is_translated) =
            (has_evidence(Evidence::Confirmed), has_evidence(Evidence::Translated));
        let mut found: SortedMap<SocketAddr, (Evidence, usize)> = SortedMap::new();
        for (reason, address) in reasons.iter().copied() {
            let reason = match reason {
                Evidence::Reached | Evidence::Translated if is_confirmed => continue,
                Evidence::Routed if is_translated && !is_confirmed => Evidence::Own,
                reason => reason,
            };
            let (best, peers) = found.entry(address).or_insert((reason, 0));
            (*best, *peers) = (reason.min(*best), *peers + 1);
        }
        let still_local = self
            .advertised
            .iter()
            .filter(|advertised| is_advertisable(&advertised.ip()) && machine.has(advertised.ip()));
        let used_by_workers = self.workers.keys().chain(&self.used_here).filter(|ip| machine.has(**ip));
        let other_local =
            machine.defaults.iter().chain(used_by_workers).map(|ip| SocketAddr::new(*ip, self.port));
        let own: Vec<SocketAddr> = still_local.copied().chain(other_local).collect();
        for address in &own {
            found.entry(*address).or_insert((Evidence::Own, 0));
        }
        if self.shared.len() > SHARED_MAX {
            self.shared.clear();
        }
        self.shared.extend(found.keys().filter(|address| others.contains(address)));
        let position = |address: &SocketAddr| own.iter().position(|own| own == address).unwrap_or(usize::MAX);
        let rank = |(address, (reason, peers)): (SocketAddr, (Evidence, usize))| {
            let is_shared = reason != Evidence::Confirmed && self.shared.contains(&address);
            let workers =
                self.workers.get(&address.ip()).filter(|_| !is_shared && address.port() == self.port);
            // Addresses that workers use rank above all other evidence. Among them, those without current
            // workers come last.
            let reason = match workers {
                Some(_) => None,
                None => Some(if is_shared { Evidence::Shared } else { reason }),
            };
            (reason, Reverse(*workers.unwrap_or(&peers)), position(&address), address)
        };
        let mut best: Vec<_> = found.into_iter().map(rank).collect();
        best.shared_sort();
        if best.first().is_some_and(|(reason, ..)| *reason != Some(Evidence::Shared)) {
            best.retain(|(reason, ..)| *reason != Some(Evidence::Shared));
        }
        let first = best.iter().position(|(_, _, _, address)| self.advertised.first() == Some(address));
        if let Some(first) = first
            && best[first].0 == best[0].0
            && best[0].1.0 <= best[first].1.0 * 2
        {
            best[..=first].rotate_right(1);
        }
        best.into_iter().map(|(_, _, _, address)| address).take(ADVERTISED_MAX).collect()
    }
}

#[cfg(test)]
mod tests;
