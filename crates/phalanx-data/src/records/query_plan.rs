//! Decides which worker answers a query for which shard. Each shard is queried on one replica at a time, so
//! that no record counts twice.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_base::NodeId;

use crate::shard::Part;
use crate::store::Size;

/// A reachable replica that can answer a query for its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) size: Size,
    /// Whether the replica accepts writes.
    pub(super) is_present: bool,
}

/// The shards of a query that have no answer yet, and the replicas that can still be tried.
#[derive(Debug, Default)]
pub(super) struct QueryPlan {
    /// The untried replicas of each unanswered shard, the preferred one last.
    unanswered: BTreeMap<Part, Vec<NodeId>>,
    in_flight: BTreeMap<NodeId, BTreeSet<Part>>,
}

impl QueryPlan {
    /// Creates a plan that tries each shard's replica with the most entries first, since it lacks the least.
    /// Ties rotate by shard number to spread the load.
    pub(super) fn new(shards: impl IntoIterator<Item = (Part, BTreeMap<NodeId, Candidate>)>) -> Self {
        let order = |(shard, replicas): (Part, BTreeMap<NodeId, Candidate>)| {
            let rotation = usize::from(shard.number()).checked_rem(replicas.len()).unwrap_or_default();
            let mut replicas: Vec<(NodeId, Candidate)> = replicas.into_iter().collect();
            replicas.rotate_left(rotation);
            replicas.sort_by_key(|(_, replica)| (replica.size.entries, replica.is_present));
            (shard, replicas.into_iter().map(|(worker, _)| worker).collect())
        };
        Self { unanswered: shards.into_iter().map(order).collect(), in_flight: BTreeMap::new() }
    }

    /// Returns the workers to query now, each with its shards. The result is empty once every shard is
    /// answered, in flight, or out of replicas.
    pub(super) fn next(&mut self) -> Vec<(NodeId, Vec<Part>)> {
        let in_flight: BTreeSet<Part> = self.in_flight.values().flatten().copied().collect();
        let mut next: BTreeMap<NodeId, Vec<Part>> = BTreeMap::new();
        for (shard, replicas) in self.unanswered.iter_mut().filter(|(shard, _)| !in_flight.contains(shard)) {
            if let Some(worker) = replicas.pop() {
                next.entry(worker).or_default().push(*shard);
            }
        }
        for (worker, shards) in &next {
            self.in_flight.entry(worker.clone()).or_default().extend(shards);
        }
        next.into_iter().collect()
    }

    /// Records that a worker has answered for all its assigned shards except those in `missing`.
    pub(super) fn handle_answer(&mut self, worker: &NodeId, missing: &BTreeSet<Part>) {
        for shard in self.in_flight.remove(worker).unwrap_or_default().difference(missing) {
            self.unanswered.remove(shard);
        }
    }

    /// Returns the shards that are still unanswered after all replicas were tried.
    pub(super) fn missing(self) -> impl Iterator<Item = Part> {
        self.unanswered.into_keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Whichever workers fail, no shard is answered twice, and a shard is answered if any of its replicas
        /// can answer.
        #[test]
        fn each_shard_is_answered_once(
            replicas in proptest::collection::vec(proptest::collection::btree_map(0_u8..5, (0_u64..3, any::<bool>()), 0..4), 1..8),
            failing in proptest::collection::btree_set((0_u8..5, 0_u8..8), 0..20),
        ) {
            let node = |number: u8| NodeId::new(&format!("w{number}")).unwrap();
            let shard = |at: usize| Part::try_from(u8::try_from(at).unwrap()).unwrap();
            let fails = |worker: &NodeId, shard: Part| {
                failing.iter().any(|(number, at)| node(*number) == *worker && *at == shard.number())
            };
            let replica = |(number, (entries, is_present)): (&u8, &(u64, bool))| {
                (node(*number), Candidate { size: Size { entries: *entries, ..Size::default() }, is_present: *is_present })
            };
            let shards: Vec<(Part, BTreeMap<NodeId, Candidate>)> =
                replicas.iter().enumerate().map(|(at, replicas)| (shard(at), replicas.iter().map(replica).collect())).collect();
            let mut plan = QueryPlan::new(shards.clone());
            let mut answered = BTreeSet::new();
            loop {
                let next = plan.next();
                if next.is_empty() {
                    break;
                }
                for (worker, shards) in next {
                    let missing = shards.iter().copied().filter(|shard| fails(&worker, *shard)).collect();
                    for shard in shards.iter().filter(|shard| !fails(&worker, **shard)) {
                        prop_assert!(answered.insert(*shard), "{} is answered twice", shard);
                    }
                    plan.handle_answer(&worker, &missing);
                }
            }
            let missing: BTreeSet<Part> = plan.missing().collect();
            for (shard, replicas) in shards {
                let is_answerable = replicas.keys().any(|worker| !fails(worker, shard));
                prop_assert_eq!((answered.contains(&shard), missing.contains(&shard)), (is_answerable, !is_answerable));
            }
        }
    }
}
