//! Merges the results and errors of a node's discovery strategies.

use std::collections::BTreeMap;

use phalanx_base::TransportKind;
use phalanx_base::sorted::{Entry, SortedMap};
use phalanx_discovery::{Attempt, Candidates, Discover, DynDiscover};
use tokio::sync::mpsc;

use super::{RESULT_QUEUE_MAX, StrategyView};
use crate::peering::dial_target::DialTarget;

/// The result of one lookup by one strategy.
pub(super) struct LookupResult {
    pub(super) strategy: usize,
    pub(super) found: Result<Candidates, String>,
    pub(super) unresolved: BTreeMap<String, String>,
}

/// The merged results of all discovery strategies.
pub(crate) struct DiscoveryResults {
    lookups: mpsc::Receiver<LookupResult>,
    sets: SortedMap<usize, Candidates>,
    /// The merged dial targets of all strategies. Rebuilt only when a strategy's candidates change.
    targets: Vec<DialTarget>,
    /// Whether a lookup has returned unchanged results since the last
    /// [`take_confirmed`](Self::take_confirmed).
    is_confirmed: bool,
    views: Vec<StrategyView>,
    /// The host names that each strategy could not resolve, with the reasons.
    unresolved: SortedMap<usize, BTreeMap<String, String>>,
}

impl DiscoveryResults {
    /// Creates empty results for `strategies`, whose lookups arrive through `lookups`.
    pub(super) fn new(strategies: &[DynDiscover], lookups: mpsc::Receiver<LookupResult>) -> Self {
        let view = |strategy: &DynDiscover| StrategyView { name: strategy.name(), ..StrategyView::default() };
        let views = strategies.iter().map(view).collect();
        let (sets, targets, unresolved) = (SortedMap::new(), Vec::new(), SortedMap::new());
        Self { lookups, sets, targets, is_confirmed: false, views, unresolved }
    }

    /// Waits for a lookup to succeed or fail, and applies all queued results. Returns whether any strategy's
    /// candidates changed, or `None` once discovery has stopped. Cancellation safe.
    pub(crate) async fn next(&mut self) -> Option<bool> {
        let mut lookups = Vec::new();
        if self.lookups.recv_many(&mut lookups, RESULT_QUEUE_MAX).await == 0 {
            return None;
        }
        let changes = lookups.into_iter().filter_map(|answer| self.apply(answer).then_some(())).count();
        if changes > 0 {
            let found = self.sets.values().flatten();
            let found = merge(found.map(|candidate| (candidate.socket, candidate.address.transport())));
            self.targets =
                found.into_iter().map(|(socket, transport)| DialTarget { socket, transport }).collect();
        }
        Some(changes > 0)
    }

    /// Waits until a strategy's candidates change. Returns `None` once discovery has stopped. Cancellation
    /// safe.
    pub(crate) async fn changed(&mut self) -> Option<()> {
        while !self.next().await? {
            self.is_confirmed = true;
        }
        Some(())
    }

    /// Returns whether, since the last call, a discovery lookup has completed and found the same results as
    /// before.
    pub(crate) fn take_confirmed(&mut self) -> bool {
        std::mem::take(&mut self.is_confirmed)
    }

    /// Applies the result of a lookup, and returns whether the strategy's candidates changed.
    fn apply(&mut self, LookupResult { strategy, found, unresolved }: LookupResult) -> bool {
        self.unresolved.insert(strategy, unresolved);
        let view = &mut self.views[strategy];
        view.lookups += 1;
        match found {
            Ok(candidates) => {
                (view.found, view.error) = (candidates.len(), None);
                let has_changed = self.sets.get(&strategy) != Some(&candidates);
                self.sets.insert(strategy, candidates);
                has_changed
            }
            Err(error) => {
                view.error = Some(error);
                false
            }
        }
    }

    /// Returns the dial targets from each strategy's last successful lookup, in the order of the strategies.
    /// An address that offers several transports is one target, and a dial tries the transports in turn.
    pub(crate) fn targets(&self) -> &[DialTarget] {
        &self.targets
    }

    /// Returns the discovery errors. There is one for each host name that did not resolve. A failed strategy
    /// contributes its own error only if it has no unresolved names.
    pub(crate) fn failures(&self) -> BTreeMap<String, String> {
        let mut failures: BTreeMap<String, String> =
            self.unresolved.values().flatten().map(|(name, why)| (name.clone(), why.clone())).collect();
        for (number, view) in self.views.iter().enumerate() {
            let has_unresolved = self.unresolved.get(&number).is_some_and(|names| !names.is_empty());
            if let Some(error) = view.error.as_ref().filter(|_| !has_unresolved) {
                failures.insert(format!("discovery by {}", view.name), error.clone());
            }
        }
        failures
    }

    /// Returns the status of each strategy, in the configured order.
    pub(crate) fn views(&self) -> &[StrategyView] {
        &self.views
    }
}

/// Deduplicates sockets in order of first appearance. A socket keeps its transport only if all its entries
/// agree. Uses a map, because a configuration may list thousands.
fn merge<S: Ord + Copy>(
    found: impl Iterator<Item = (S, Option<TransportKind>)>,
) -> Vec<(S, Option<TransportKind>)> {
    let (mut all, mut numbers) = (Vec::new(), SortedMap::new());
    for (socket, transport) in found {
        match numbers.entry(socket) {
            Entry::Vacant(number) => {
                number.insert(all.len());
                all.push((socket, transport));
            }
            Entry::Occupied(number) => {
                let (_, known) = &mut all[*number.get()];
                *known = known.filter(|known| Some(*known) == transport);
            }
        }
    }
    all
}

/// Returns the names for which neither the A nor the AAAA query found an address, with the reasons.
pub(super) fn unresolved(attempts: &[Attempt]) -> BTreeMap<String, String> {
    let of_ip = attempts.iter().filter(|attempt| matches!(attempt.kind, "A" | "AAAA"));
    let (found, failed): (Vec<_>, Vec<_>) = of_ip.partition(|attempt| attempt.outcome.is_ok());
    let mut unresolved = BTreeMap::new();
    for attempt in failed {
        if let Err(why) = &attempt.outcome
            && !found.iter().any(|other| other.name == attempt.name)
        {
            unresolved
                .entry(attempt.name.clone())
                .or_insert_with(|| format!("the name does not resolve: {why}"));
        }
    }
    unresolved
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Ordering;
    use std::net::SocketAddr;

    use futures_util::FutureExt;
    use phalanx_base::Address;
    use phalanx_discovery::{Candidate, StaticPeers};

    use super::*;

    const TLS: Option<TransportKind> = Some(TransportKind::Tls);

    fn target(port: u16, transport: Option<TransportKind>) -> DialTarget {
        DialTarget { socket: SocketAddr::from(([10, 0, 0, 1], port)), transport }
    }

    fn answer(strategy: usize, targets: &[DialTarget]) -> LookupResult {
        let candidate =
            |target: &DialTarget| Candidate { address: Address::from(*target), socket: target.socket };
        LookupResult {
            strategy,
            found: Ok(targets.iter().map(candidate).collect()),
            unresolved: BTreeMap::new(),
        }
    }

    #[tokio::test]
    async fn socket_with_several_transports_is_one_target_and_repeats_are_no_change() {
        let (sender, lookups) = mpsc::channel(RESULT_QUEUE_MAX);
        let strategies = [(); 2].map(|()| DynDiscover::new(StaticPeers::default()));
        let mut found = DiscoveryResults::new(&strategies, lookups);
        let websocket = Some(TransportKind::WebSocket);
        let first = [target(1, TLS), target(1, websocket), target(2, TLS), target(3, None)];
        sender
            .try_send(answer(1, &[target(4, None), target(2, TLS)]))
            .unwrap_or_else(|_| panic!("the queue is full"));
        sender.try_send(answer(0, &first)).unwrap_or_else(|_| panic!("the queue is full"));
        assert_eq!(found.next().await, Some(true));
        assert_eq!(found.targets(), [target(1, None), target(2, TLS), target(3, None), target(4, None)]);
        for (targets, has_changed) in [(&first[..], false), (&first[2..], true)] {
            sender.try_send(answer(0, targets)).unwrap_or_else(|_| panic!("the queue is full"));
            assert_eq!(found.next().await, Some(has_changed));
        }
        assert_eq!(found.targets(), [target(2, TLS), target(3, None), target(4, None)]);
        for targets in [&first[2..], &first[3..]] {
            sender.try_send(answer(0, targets)).unwrap_or_else(|_| panic!("the queue is full"));
            assert_eq!(found.changed().now_or_never().is_some(), targets.len() == 1);
        }
        assert!(found.take_confirmed() && !found.take_confirmed());
        drop(sender);
        assert_eq!(found.next().await, None);
    }

    thread_local!(static COMPARED: Cell<usize> = const { Cell::new(0) });

    /// A stand-in for a socket that counts its comparisons.
    #[derive(Clone, Copy, PartialEq, Eq)]
    struct Counted(usize);

    impl PartialOrd for Counted {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    impl Ord for Counted {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARED.set(COMPARED.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    #[test]
    fn merging_thousands_of_addresses_is_not_quadratic() {
        let count = 8_192;
        let found = merge((0..count).map(|number| (Counted(number * 31 % count), None)));
        assert_eq!(found.len(), count);
        assert!(COMPARED.get() < 64 * count, "{} for {count}", COMPARED.get());
    }
}
