//! Record queries: one replica of each shard answers, and the results are merged.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_jobs::{AnyError, CallOptions};

use super::RecordSet;
use super::engine::{Engine, Records, RecordsQuery};
use crate::client::{DataError, Refusal, Replica, ShardView, Surveyor};
use crate::cluster::options;
use crate::replica_set::ReplicaState;
use crate::shard::Part;
use crate::store::Size;

/// How long to wait for the remaining replicas once a read quorum has responded. They serve as fallbacks if
/// the query engine fails on another replica.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

/// The deadline for a query to one worker. It is long because the worker may first have to build its query
/// engines from the stored records.
const QUERY_DEADLINE: Duration = Duration::from_secs(60);

/// The result of a query over a set's records.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Answer<F> {
    /// The merged result of all shards except the missing ones.
    pub found: F,
    /// The shards for which no in-sync replica responded, each with the reasons. The records of these shards
    /// are missing from the result.
    pub missing: Vec<(Part, Vec<Refusal>)>,
    /// The shards for which the answer may lack some records, because their replicas currently differ or are
    /// too few for a read quorum. A shard that is neither behind nor missing contributes all its acknowledged
    /// records.
    pub behind: Vec<Part>,
}

impl<E: Engine> RecordSet<E> {
    /// Queries the set's records. The result is not a snapshot: a later query may be answered by a replica
    /// that is further behind.
    ///
    /// # Errors
    /// [`DataError`] if the set is not known. Shards whose replicas do not answer are listed in
    /// [`Answer::missing`] instead.
    pub async fn query(&self, query: &E::Query) -> Result<Answer<E::Found>, DataError> {
        let shards: Vec<Part> = Part::all().collect();
        let views = Surveyor::new(&self.set).await?.survey(&shards, &SortedMap::new(), STRAGGLER_WAIT).await;
        let (mut replicas, mut behind, mut refused) = (Vec::new(), Vec::new(), SortedMap::new());
        for view in views {
            let sums: SortedSet<u128> = view.replicas.iter().map(|replica| replica.size.sum).collect();
            if sums.len() > 1 || view.shortfall.is_some() {
                behind.push(view.shard);
            }
            let is_empty = view.replicas.iter().all(|replica| replica.size.entries == 0);
            if !is_empty || view.shortfall.is_some() {
                replicas.push((view.shard, candidates(&view)));
                refused.insert(view.shard, view.shortfall.unwrap_or_default());
            }
        }
        let (mut plan, mut found) = (QueryPlan::new(replicas), Vec::new());
        loop {
            let next = plan.next();
            if next.is_empty() {
                break;
            }
            let requests = next.into_iter().map(|(worker, shards)| self.query_worker(worker, shards, query));
            for (worker, shards, answer) in join_all(requests).await {
                let missing = match answer {
                    Ok((one, missing)) => {
                        found.push(one);
                        missing
                    }
                    Err(why) => shards.into_iter().map(|shard| (shard, why.clone())).collect(),
                };
                plan.handle_answer(&worker, &missing.iter().map(|(shard, _)| *shard).collect());
                for (shard, why) in missing {
                    refused.entry(shard).or_default().push(Refusal { worker: worker.clone(), why });
                }
            }
        }
        let missing =
            plan.missing().map(|shard| (shard, refused.remove(&shard).unwrap_or_default())).collect();
        Ok(Answer { found: E::merge(found), missing, behind })
    }

    /// Queries one worker's replicas of these shards. Returns the merged result, and the shards that failed.
    async fn query_worker(
        &self,
        worker: NodeId,
        shards: Vec<Part>,
        query: &E::Query,
    ) -> (NodeId, Vec<Part>, Result<(E::Found, Vec<(Part, String)>), String>) {
        let request =
            RecordsQuery { set: self.set.name().clone(), parts: shards.clone(), query: query.clone() };
        let options = CallOptions { deadline: QUERY_DEADLINE, ..options() };
        let handle = self.set.cluster().worker(&worker).with(options);
        let answer = match handle.request::<Records<E>>(request).await {
            Ok((found, missing)) => {
                let stringify = |(shard, error): (Part, AnyError)| (shard, error.to_string());
                Ok((found, missing.into_iter().map(stringify).collect()))
            }
            Err(error) => Err(error.to_string()),
        };
        (worker, shards, answer)
    }
}

/// Returns the replicas that may answer a query for a shard. Empty replicas are excluded. A replica that is
/// still being filled from the others qualifies only if a read quorum answered and no other replica has more
/// entries.
fn candidates(view: &ShardView) -> SortedMap<NodeId, Candidate> {
    let most = view.replicas.iter().map(|replica| replica.size.entries).max();
    let replicas = view.replicas.iter().filter(|replica: &&Replica| {
        let is_fullest = view.shortfall.is_none() && Some(replica.size.entries) == most;
        replica.size.entries > 0 && (replica.state != ReplicaState::Filling || is_fullest)
    });
    replicas
        .map(|replica| {
            (replica.worker.clone(), Candidate { size: replica.size, is_present: replica.is_present })
        })
        .collect()
}

// Decides which worker answers a query for which shard. Each shard is queried on one replica at a time, so
// that no record counts twice.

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
    unanswered: SortedMap<Part, Vec<NodeId>>,
    in_flight: SortedMap<NodeId, SortedSet<Part>>,
}

impl QueryPlan {
    /// Creates a query plan. For each shard, the replica with the most entries is tried first, because it is
    /// missing the fewest. Ties are rotated by shard number to spread the load.
    pub(super) fn new(shards: impl IntoIterator<Item = (Part, SortedMap<NodeId, Candidate>)>) -> Self {
        let order = |(shard, replicas): (Part, SortedMap<NodeId, Candidate>)| {
            let rotation = usize::from(shard.number()).checked_rem(replicas.len()).unwrap_or_default();
            let mut replicas: Vec<(NodeId, Candidate)> = replicas.into_iter().collect();
            replicas.rotate_left(rotation);
            replicas.shared_sort_by_key(|(_, replica)| (replica.size.entries, replica.is_present));
            (shard, replicas.into_iter().map(|(worker, _)| worker).collect())
        };
        Self { unanswered: shards.into_iter().map(order).collect(), in_flight: SortedMap::new() }
    }

    /// Returns the workers to query now, each with its shards. The result is empty once every shard is
    /// answered, in flight, or out of replicas.
    pub(super) fn next(&mut self) -> Vec<(NodeId, Vec<Part>)> {
        let in_flight: SortedSet<Part> = self.in_flight.values().flatten().copied().collect();
        let mut next: SortedMap<NodeId, Vec<Part>> = SortedMap::new();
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
    pub(super) fn handle_answer(&mut self, worker: &NodeId, missing: &SortedSet<Part>) {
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

    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::replica_set::ReplicaState::{Filling, InSync};
    use crate::store::Size;
    use crate::timestamp::Stamp;

    fn chosen(replicas: &[(&str, ReplicaState, u64)], has_quorum: bool) -> Vec<String> {
        let replica = |&(worker, state, entries): &(&str, ReplicaState, u64)| Replica {
            worker: worker.parse().unwrap(),
            state,
            size: Size { entries, ..Size::default() },
            is_present: true,
        };
        let view = ShardView {
            shard: Part::try_from(0).unwrap(),
            replicas: replicas.iter().map(replica).collect(),
            shortfall: (!has_quorum).then(Vec::new),
            floor: Stamp::ZERO,
        };
        candidates(&view).keys().map(ToString::to_string).collect()
    }

    #[test]
    fn an_empty_or_half_filled_replica_never_answers() {
        assert_eq!(chosen(&[("a", InSync, 0), ("b", Filling, 4), ("c", InSync, 9)], true), ["c"]);
        assert_eq!(chosen(&[("a", Filling, 4), ("b", InSync, 2)], false), ["b"]);
        assert!(chosen(&[("a", Filling, 4)], false).is_empty());
    }

    proptest! {
        /// Whichever workers fail, the query must use at most one answer per shard. It must get that answer
        /// as long as any replica of the shard can respond.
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
            let shards: Vec<(Part, SortedMap<NodeId, Candidate>)> =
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
