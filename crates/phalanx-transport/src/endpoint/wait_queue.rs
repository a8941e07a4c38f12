//! The queue of diallers that wait while all handshake slots are in use.
//!
//! A refused peer retries, and each retry costs both ends the cryptography of an initial packet. When
//! thousands dial at once, as after the loss of a control node, that would dominate the work of all nodes. A
//! queued peer costs only the memory of one packet, or one file descriptor.
//!
//! The next slot goes to the source with the fewest handshakes in flight, and ties go to the earliest
//! arrival. Thousands of peers behind one address can thus use all slots while no other source needs any, but
//! one attacker cannot lock out other peers.

use std::collections::VecDeque;
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use tokio::time::Instant;

use super::source::Source;

/// A bounded queue of diallers that shares handshake slots fairly between sources.
#[derive(Debug)]
pub(super) struct WaitQueue<T> {
    capacity: usize,
    len: usize,
    /// The number of diallers ever queued, used as a sequence number.
    count: u64,
    /// The connections that wait for a handshake slot, grouped by the host that they come from, in arrival
    /// order.
    sources: SortedMap<Source, VecDeque<Waiter<T>>>,
    /// The sources that diallers connect from, each keyed by the sequence number of its first queued dialler.
    heads: SortedMap<u64, Source>,
    /// The sources, ordered by their number of queued diallers.
    sizes: SortedSet<(usize, Source)>,
}

#[derive(Debug)]
struct Waiter<T> {
    number: u64,
    since: Instant,
    dialler: T,
}

/// A host's priority for the next handshake slot. The smallest value gets the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    /// The number of handshakes in flight from this source.
    pub(super) running: usize,
    pub(super) since: Instant,
    pub(super) source: Source,
}

impl<T> WaitQueue<T> {
    pub(super) fn new(capacity: usize) -> Self {
        let (sources, heads, sizes) = Default::default();
        Self { capacity, len: 0, count: 0, sources, heads, sizes }
    }

    /// Queues a dialler (a connecting peer). If the queue overflows, finds the source with the most queued
    /// diallers, and evicts and returns its newest one.
    pub(super) fn push(&mut self, source: Source, dialler: T) -> Option<T> {
        self.count += 1;
        let waiter = Waiter { number: self.count, since: Instant::now(), dialler };
        self.update(source, |waiters| waiters.push_back(waiter));
        if self.len <= self.capacity {
            return None;
        }

        let (_, largest) = *self.sizes.last()?;
        self.update(largest, VecDeque::pop_back).map(|waiter| waiter.dialler)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Removes and returns the oldest queued dialler of `source`.
    pub(super) fn pop(&mut self, source: Source) -> Option<T> {
        self.update(source, VecDeque::pop_front).map(|waiter| waiter.dialler)
    }

    fn update<R>(&mut self, source: Source, update: impl FnOnce(&mut VecDeque<Waiter<T>>) -> R) -> R {
        let mut waiters = self.sources.remove(&source).unwrap_or_default();
        self.len -= waiters.len();
        self.sizes.remove(&(waiters.len(), source));
        if let Some(first) = waiters.front() {
            self.heads.remove(&first.number);
        }
        let result = update(&mut waiters);
        if let Some(first) = waiters.front() {
            self.heads.insert(first.number, source);
            self.sizes.insert((waiters.len(), source));
            self.len += waiters.len();
            self.sources.insert(source, waiters);
        }
        result
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.capacity);
    }

    /// Returns the connection source that gets the next handshake slot, with its priority. `running` returns
    /// the number of handshakes that a source has in flight. The search stops at the first source that has no
    /// handshake in flight.
    pub(super) fn next(&self, running: impl Fn(Source) -> usize) -> Option<Turn> {
        let mut next: Option<Turn> = None;
        for source in self.heads.values() {
            let since = self.sources.get(source)?.front()?.since;
            let turn = Turn { running: running(*source), since, source: *source };
            next = Some(next.map_or(turn, |next| next.min(turn)));
            if turn.running == 0 {
                break;
            }
        }
        next
    }

    /// Returns when the oldest queued dialler will have waited for `timeout`, and its source.
    pub(super) fn next_expiry(&self, timeout: Duration) -> Option<(Instant, Source)> {
        let source = self.heads.values().next()?;
        Some((self.sources.get(source)?.front()?.since + timeout, *source))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::SocketAddr;

    use proptest::prelude::*;

    use super::*;

    fn source(number: u8) -> Source {
        SocketAddr::from(([10, 0, 0, number], 1)).into()
    }

    /// Dequeues the next dialler and counts its handshake as running.
    fn admit_next(waiting: &mut WaitQueue<u32>, running: &mut BTreeMap<Source, usize>) -> Option<u32> {
        let turn = waiting.next(|source| running.get(&source).copied().unwrap_or_default())?;
        *running.entry(turn.source).or_default() += 1;
        waiting.pop(turn.source)
    }

    #[tokio::test(start_paused = true)]
    async fn one_source_gets_all_slots_until_another_needs_them() {
        let mut waiting = WaitQueue::new(100);
        let mut running = BTreeMap::new();
        for number in 0..6 {
            assert_eq!(waiting.push(source(1), number), None);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert_eq!([0; 3].map(|_| admit_next(&mut waiting, &mut running)), [Some(0), Some(1), Some(2)]);
        for number in 10..14 {
            waiting.push(source(2), number);
        }
        let order: Vec<u32> = std::iter::from_fn(|| admit_next(&mut waiting, &mut running)).collect();
        assert_eq!(order, [10, 11, 12, 3, 13, 4, 5]);
        assert!(waiting.next(|_| 0).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn oldest_dialler_expires_first() {
        let mut waiting = WaitQueue::new(2);
        waiting.push(source(1), 1);
        tokio::time::advance(Duration::from_millis(10)).await;
        waiting.push(source(2), 2);
        let expiry = Instant::now() + Duration::from_millis(40);
        assert_eq!(waiting.next_expiry(Duration::from_millis(50)), Some((expiry, source(1))));
    }

    proptest! {
        /// The queue never exceeds its capacity. A waiting dialler is evicted only if its source holds more
        /// than an equal share of the queue.
        #[test]
        fn flooding_source_evicts_only_its_own_diallers(arrivals in prop::collection::vec(prop_oneof![4 => Just(0_u8), 1 => 1..5_u8], 1..200)) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let _entered = runtime.enter();
            let (mut waiting, mut queued) = (WaitQueue::new(25), BTreeMap::<u8, usize>::new());
            for from in arrivals {
                *queued.entry(from).or_default() += 1;
                if let Some(evicted) = waiting.push(source(from), from) {
                    prop_assert!(queued[&evicted] > 5, "source {} was evicted with only {} of 25 slots", evicted, queued[&evicted]);
                    *queued.get_mut(&evicted).unwrap() -= 1;
                }
                prop_assert!(waiting.len <= 25);
                prop_assert_eq!(waiting.len, queued.values().sum::<usize>());
                prop_assert_eq!(waiting.heads.len(), waiting.sources.len());
                prop_assert_eq!(waiting.sizes.len(), waiting.sources.len());
            }
        }
    }
}
