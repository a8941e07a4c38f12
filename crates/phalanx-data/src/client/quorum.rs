//! Read quorums: which answers together overlap every acknowledged write.

use std::fmt::Display;
use std::pin::pin;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use super::Refusal;
use crate::cluster::KnownSet;
use crate::replica_set::{Orders, ReplicaState};
use crate::shard::Part;

/// The maximum number of times that one request is redirected because its shard has a newer replica set.
pub(super) const REDIRECTS_MAX: usize = 3;

/// The answers and failures received so far for a request that was sent to several workers.
pub(super) struct Replies<T> {
    pub(super) answers: SortedMap<NodeId, T>,
    pub(super) failures: SortedMap<NodeId, String>,
}

/// Sends a request to all workers at once, and returns when all have replied. Once `is_enough` holds, waits
/// for the remaining replies only until `linger` completes.
pub(super) async fn gather<T, E: Display, F: Future<Output = Result<T, E>>>(
    workers: Vec<NodeId>,
    mut request: impl FnMut(NodeId) -> F,
    is_enough: impl Fn(&Replies<T>) -> bool,
    linger: impl Future<Output = ()>,
) -> Replies<T> {
    let mut pending = FuturesUnordered::new();
    for worker in workers {
        let reply = request(worker.clone());
        pending.push(async move { (worker, reply.await) });
    }
    let mut replies = Replies { answers: SortedMap::new(), failures: SortedMap::new() };
    let mut linger = pin!(linger);
    loop {
        let may_stop = is_enough(&replies);
        tokio::select! {
            biased;
            reply = pending.next() => match reply {
                Some((worker, Ok(answer))) => drop(replies.answers.insert(worker, answer)),
                Some((worker, Err(error))) => drop(replies.failures.insert(worker, error.to_string())),
                None => return replies,
            },
            () = &mut linger, if may_stop => return replies,
        }
    }
}

/// The workers that may hold a write to one shard, and how many of them must acknowledge it.
#[derive(Debug, Clone)]
pub(super) struct Quorum {
    pub(super) shard_config: Orders,
    write_quorum: usize,
}

impl Quorum {
    pub(super) fn new(known: &KnownSet, shard: Part) -> Self {
        Self { shard_config: known.orders(shard), write_quorum: known.policy.needed() }
    }

    pub(super) fn holders(&self) -> Vec<NodeId> {
        self.shard_config.places.readers().cloned().collect()
    }

    /// Merges a shard configuration that a worker reported. Returns `true` if the replica set changed, in
    /// which case the request must be repeated.
    pub(super) fn learn(&mut self, shard_config: &Orders) -> bool {
        let before = self.shard_config.places.number;
        self.shard_config.learn(shard_config);
        self.shard_config.places.number != before
    }

    /// Returns whether the answers form a read quorum, which means that together they contain every
    /// acknowledged write. They do if the replicas that gave no usable answer are too few to form a write
    /// quorum by themselves.
    pub(super) fn is_met<T>(&self, replies: &Replies<T>, state: impl Fn(&T) -> ReplicaState) -> bool {
        let replica_set = &self.shard_config.places;
        let has_answered = |worker: &NodeId| replies.answers.contains_key(worker);
        let have_all_replied =
            replica_set.readers().all(|worker| has_answered(worker) || replies.failures.contains_key(worker));
        let counts = |worker: &&NodeId| match replies.answers.get(*worker).map(&state) {
            Some(ReplicaState::InSync) => true,
            // The replica's disk may have been rolled back, so it counts only when no better answer can come.
            Some(ReplicaState::Restarted) => have_all_replied,
            Some(ReplicaState::Filling) => phalanx_base::planted!("data-filling-believed"),
            None => false,
        };
        let missing = replica_set.present.len() - replica_set.present.iter().filter(counts).count();
        // During a move, a former replica and the filling replica that replaces it count as one: the former
        // has the older writes, and the filling one has the newer writes.
        let substitutes = match replica_set.readers().all(has_answered) {
            true => replica_set.former.iter().filter(counts).count(),
            false => 0,
        };
        missing < self.write_quorum.min(replica_set.present.len()) + substitutes
    }

    /// Returns the reason why each replica does not count towards the quorum, or `None` if the quorum is met.
    pub(super) fn shortfall<T>(
        &self,
        replies: &Replies<T>,
        state: impl Fn(&T) -> ReplicaState,
    ) -> Option<Vec<Refusal>> {
        let reason = |worker: &NodeId| match replies.answers.get(worker).map(&state) {
            Some(ReplicaState::Filling) => Some(Refusal::new(worker, &"the replica is still being filled")),
            Some(_) => None,
            None => replies.failures.get(worker).map(|why| Refusal::new(worker, why)),
        };
        (!self.is_met(replies, &state))
            .then(|| self.shard_config.places.readers().filter_map(reason).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::policy::Policy;

    fn node(number: usize) -> NodeId {
        format!("w{number}").parse().unwrap()
    }

    fn quorum(replicas: u8, holders: usize) -> Quorum {
        let mut shard_config = Orders::default();
        shard_config.places.present = (0..holders.min(replicas.into())).map(node).collect();
        shard_config.places.former = (replicas.into()..holders).map(node).collect();
        Quorum { shard_config, write_quorum: Policy::new(replicas).needed() }
    }

    fn replies(states: &[Option<ReplicaState>]) -> Replies<ReplicaState> {
        let answers = states.iter().enumerate().filter_map(|(at, state)| Some((node(at), (*state)?)));
        Replies { answers: answers.collect(), failures: SortedMap::new() }
    }

    proptest! {
        #[test]
        fn a_quorum_is_met_exactly_when_it_overlaps_every_write(
            states in prop::collection::vec(
                prop::sample::select(vec![None, Some(ReplicaState::Filling), Some(ReplicaState::InSync)]),
                1..8,
            ),
        ) {
            let quorum = quorum(u8::try_from(states.len()).unwrap(), states.len());
            let mut writes = (0_u32..1 << states.len()).filter(|write| write.count_ones() as usize == quorum.write_quorum);
            let is_seen = |write: u32| (0..states.len()).any(|at| write >> at & 1 == 1 && states[at] == Some(ReplicaState::InSync));
            prop_assert_eq!(quorum.is_met(&replies(&states), |state| *state), writes.all(is_seen));
        }
    }

    #[test]
    fn a_restarted_replica_counts_only_after_the_others_have_replied() {
        let mut replies = replies(&[Some(ReplicaState::InSync), Some(ReplicaState::Restarted), None]);
        assert!(!quorum(3, 3).is_met(&replies, |state| *state));
        replies.failures.insert(node(2), "unreachable".to_owned());
        assert!(quorum(3, 3).is_met(&replies, |state| *state));
    }

    #[test]
    fn a_moving_replica_is_read_together_with_its_successor() {
        let (filling, in_sync) = (Some(ReplicaState::Filling), Some(ReplicaState::InSync));
        let is_met = |states| quorum(1, 2).is_met(&replies(states), |state| *state);
        let cases = [[filling, in_sync], [None, in_sync], [filling, None], [filling, filling]];
        assert_eq!(cases.each_ref().map(|states| is_met(states)), [true, false, false, false]);
    }

    #[test]
    fn no_answer_is_never_a_quorum() {
        assert!((0..3).all(|holders| !quorum(3, holders).is_met(&replies(&[]), |state| *state)));
    }
}
