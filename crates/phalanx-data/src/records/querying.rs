//! Record queries: one replica of each shard answers, and the results are merged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_jobs::{AnyError, CallOptions};

use super::RecordSet;
use super::asking::{Asking, Copy};
use super::engine::{Engine, Records, RecordsQuery};
use crate::client::{DataError, Refusal, Replica, ShardView, Surveyor};
use crate::cluster::options;
use crate::part::Part;
use crate::places::ReplicaState;

/// How long to wait for the replicas beyond a read quorum. Each of them is a fallback if an engine fails.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

/// The deadline of a query to one worker, which may have to build its engines first.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// The result of a query over a set's records.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Answer<F> {
    /// The merged result of all shards except the missing ones.
    pub found: F,
    /// The shards for which no in-sync replica answers, and why: their records are not in the answer.
    pub missing: Vec<(Part, Vec<Refusal>)>,
    /// The shards whose replicas differ at this moment, or are too few for a read quorum: some of their records may not be in the answer.
    /// Every other shard that is not missing contributes all its acknowledged records.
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
        let parts: Vec<Part> = Part::all().collect();
        let views = Surveyor::new(&self.set).await?.survey(&parts, &BTreeMap::new(), STRAGGLER_WAIT).await;
        let (mut copies, mut behind, mut refused) = (Vec::new(), Vec::new(), BTreeMap::new());
        for view in views {
            let sums: BTreeSet<u128> = view.replicas.iter().map(|replica| replica.size.sum).collect();
            if sums.len() > 1 || view.shortfall.is_some() {
                behind.push(view.part);
            }
            let is_empty = view.replicas.iter().all(|replica| replica.size.entries == 0);
            if !is_empty || view.shortfall.is_some() {
                copies.push((view.part, candidates(&view)));
                refused.insert(view.part, view.shortfall.unwrap_or_default());
            }
        }
        let (mut asking, mut found) = (Asking::new(copies), Vec::new());
        loop {
            let next = asking.next();
            if next.is_empty() {
                break;
            }
            let asked = next.into_iter().map(|(worker, parts)| self.ask(worker, parts, query));
            for (worker, parts, answer) in join_all(asked).await {
                let missing = match answer {
                    Ok((one, missing)) => {
                        found.push(one);
                        missing
                    }
                    Err(why) => parts.into_iter().map(|part| (part, why.clone())).collect(),
                };
                asking.handle_answer(&worker, &missing.iter().map(|(part, _)| *part).collect());
                for (part, why) in missing {
                    refused.entry(part).or_default().push(Refusal { worker: worker.clone(), why });
                }
            }
        }
        let missing =
            asking.missing().map(|part| (part, refused.remove(&part).unwrap_or_default())).collect();
        Ok(Answer { found: E::merge(found), missing, behind })
    }

    /// Queries one worker's replicas of these shards. Returns the merged result, and the shards that failed.
    async fn ask(
        &self,
        worker: NodeId,
        parts: Vec<Part>,
        query: &E::Query,
    ) -> (NodeId, Vec<Part>, Result<(E::Found, Vec<(Part, String)>), String>) {
        let asked = RecordsQuery { set: self.set.name().clone(), parts: parts.clone(), query: query.clone() };
        let options = CallOptions { deadline: ANSWER_WITHIN, ..options() };
        let handle = self.set.cluster().worker(&worker).with(options);
        let answer = match handle.request::<Records<E>>(asked).await {
            Ok((found, missing)) => {
                let words = |(part, error): (Part, AnyError)| (part, error.to_string());
                Ok((found, missing.into_iter().map(words).collect()))
            }
            Err(error) => Err(error.to_string()),
        };
        (worker, parts, answer)
    }
}

/// Returns the replicas that may answer for a shard. Empty replicas are excluded. A filling replica qualifies
/// only if a read quorum answered and no replica has more entries.
fn candidates(view: &ShardView) -> BTreeMap<NodeId, Copy> {
    let most = view.replicas.iter().map(|replica| replica.size.entries).max();
    let replicas = view.replicas.iter().filter(|replica: &&Replica| {
        let is_fullest = view.shortfall.is_none() && Some(replica.size.entries) == most;
        replica.size.entries > 0 && (replica.state != ReplicaState::Filling || is_fullest)
    });
    replicas
        .map(|replica| (replica.worker.clone(), Copy { size: replica.size, is_present: replica.is_present }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::depot::Size;
    use crate::places::ReplicaState::{Filling, InSync};
    use crate::stamp::Stamp;

    fn chosen(replicas: &[(&str, ReplicaState, u64)], has_quorum: bool) -> Vec<String> {
        let replica = |&(worker, state, entries): &(&str, ReplicaState, u64)| Replica {
            worker: worker.parse().unwrap(),
            state,
            size: Size { entries, ..Size::default() },
            is_present: true,
        };
        let view = ShardView {
            part: Part::try_from(0).unwrap(),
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
}
