//! The queue of diallers that wait while all handshake slots are in use.
//!
//! A refused peer retries, and each retry costs both ends the cryptography of an initial packet. When
//! thousands dial at once, as after the loss of a control node, that would dominate the work of all nodes. A
//! queued peer costs only the memory of one packet, or one file descriptor.
//!
//! The next slot goes to the source with the fewest handshakes in flight, and ties go to the earliest
//! arrival. Thousands of peers behind one address can thus use all slots while no other source needs any, but
//! one attacker cannot lock out other peers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::source::Source;

/// A bounded queue of diallers that shares handshake slots fairly between sources.
#[derive(Debug)]
pub(super) struct Waiting<T> {
    places: usize,
    len: usize,
    /// The number of diallers ever queued, used as a sequence number.
    count: u64,
    /// The queued diallers of each source, in arrival order.
    sources: BTreeMap<Source, VecDeque<Waiter<T>>>,
    /// The sources, keyed by the sequence number of their first queued dialler.
    firsts: BTreeMap<u64, Source>,
    /// The sources, ordered by their number of queued diallers.
    sizes: BTreeSet<(usize, Source)>,
}

#[derive(Debug)]
struct Waiter<T> {
    number: u64,
    since: Instant,
    dialler: T,
}

/// A source's claim to the next handshake slot. The smallest value wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    /// The number of handshakes in flight from this source.
    pub(super) inside: usize,
    pub(super) since: Instant,
    pub(super) source: Source,
}

impl<T> Waiting<T> {
    pub(super) fn new(places: usize) -> Self {
        let (sources, firsts, sizes) = Default::default();
        Self { places, len: 0, count: 0, sources, firsts, sizes }
    }

    /// Queues a dialler. If the queue overflows, evicts and returns the newest dialler of the source that has
    /// the most.
    pub(super) fn push(&mut self, source: Source, dialler: T) -> Option<T> {
        self.count += 1;
        let waiter = Waiter { number: self.count, since: Instant::now(), dialler };
        self.change(source, |waiters| waiters.push_back(waiter));
        let (_, largest) = *self.sizes.last().filter(|_| self.len > self.places)?;
        self.change(largest, VecDeque::pop_back).map(|waiter| waiter.dialler)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Removes and returns the oldest queued dialler of `source`.
    pub(super) fn pop(&mut self, source: Source) -> Option<T> {
        self.change(source, VecDeque::pop_front).map(|waiter| waiter.dialler)
    }

    fn change<R>(&mut self, source: Source, change: impl FnOnce(&mut VecDeque<Waiter<T>>) -> R) -> R {
        let mut waiters = self.sources.remove(&source).unwrap_or_default();
        self.len -= waiters.len();
        self.sizes.remove(&(waiters.len(), source));
        if let Some(first) = waiters.front() {
            self.firsts.remove(&first.number);
        }
        let result = change(&mut waiters);
        if let Some(first) = waiters.front() {
            self.firsts.insert(first.number, source);
            self.sizes.insert((waiters.len(), source));
            self.len += waiters.len();
            self.sources.insert(source, waiters);
        }
        result
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.places);
    }

    /// Returns the claim that wins the next slot. `running` gives a source's number of handshakes in flight.
    /// The scan stops at the first source that has none.
    pub(super) fn next(&self, inside: impl Fn(Source) -> usize) -> Option<Turn> {
        let mut next: Option<Turn> = None;
        for source in self.firsts.values() {
            let since = self.sources.get(source)?.front()?.since;
            let turn = Turn { inside: inside(*source), since, source: *source };
            next = Some(next.map_or(turn, |next| next.min(turn)));
            if turn.inside == 0 {
                break;
            }
        }
        next
    }

    /// Returns when the oldest queued dialler will have waited for `timeout`, and its source.
    pub(super) fn late(&self, timeout: Duration) -> Option<(Instant, Source)> {
        let source = self.firsts.values().next()?;
        Some((self.sources.get(source)?.front()?.since + timeout, *source))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proptest::prelude::*;

    use super::*;

    fn source(number: u8) -> Source {
        SocketAddr::from(([10, 0, 0, number], 1)).into()
    }

    /// Dequeues the next dialler and counts its handshake as running.
    fn enter(waiting: &mut Waiting<u32>, inside: &mut BTreeMap<Source, usize>) -> Option<u32> {
        let turn = waiting.next(|source| inside.get(&source).copied().unwrap_or_default())?;
        *inside.entry(turn.source).or_default() += 1;
        waiting.pop(turn.source)
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_has_all_turns_until_another_one_wants_some() {
        let (mut waiting, mut inside) = (Waiting::new(100), BTreeMap::new());
        for number in 0..6 {
            assert_eq!(waiting.push(source(1), number), None);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert_eq!([0; 3].map(|_| enter(&mut waiting, &mut inside)), [Some(0), Some(1), Some(2)]);
        for number in 10..14 {
            waiting.push(source(2), number);
        }
        let order: Vec<u32> = std::iter::from_fn(|| enter(&mut waiting, &mut inside)).collect();
        assert_eq!(order, [10, 11, 12, 3, 13, 4, 5]);
        assert!(waiting.next(|_| 0).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn who_came_first_is_late_first() {
        let mut waiting = Waiting::new(2);
        waiting.push(source(1), 1);
        tokio::time::advance(Duration::from_millis(10)).await;
        waiting.push(source(2), 2);
        let late = Instant::now() + Duration::from_millis(40);
        assert_eq!(waiting.late(Duration::from_millis(50)), Some((late, source(1))));
    }

    proptest! {
        /// The queue never exceeds its capacity, and a source with no more than an equal share of it is never
        /// evicted.
        #[test]
        fn a_flood_sends_away_its_own(comes in prop::collection::vec(prop_oneof![4 => Just(0_u8), 1 => 1..5_u8], 1..200)) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let _entered = runtime.enter();
            let (mut waiting, mut there) = (Waiting::new(25), BTreeMap::<u8, usize>::new());
            for from in comes {
                *there.entry(from).or_default() += 1;
                if let Some(gone) = waiting.push(source(from), from) {
                    prop_assert!(there[&gone] > 5, "source {} was evicted with only {} of 25 slots", gone, there[&gone]);
                    *there.get_mut(&gone).unwrap() -= 1;
                }
                prop_assert!(waiting.len <= 25);
                prop_assert_eq!(waiting.len, there.values().sum::<usize>());
                prop_assert_eq!(waiting.firsts.len(), waiting.sources.len());
                prop_assert_eq!(waiting.sizes.len(), waiting.sources.len());
            }
        }
    }
}
