//! Surveys: fetches the status of all replicas of a set, with one request to each worker. Listings and record
//! queries use the result to choose replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use super::lookup::lazy_sleep;
use super::quorum::{Quorum, REDIRECTS_MAX, Replies, gather};
use super::{DataError, DataSet, Refusal};
use crate::cluster::{NoAnswer, ask};
use crate::probe::{Probe, ReplicaStatus};
use crate::replica_set::ReplicaState;
use crate::shard::{PARTS, Part, PartOf};
use crate::store::Size;
use crate::timestamp::Stamp;
use crate::wire::{CopyAnswer, CopyQuestion};

/// A worker's status for every shard of a set.
pub(super) struct WorkerStatus(Vec<ReplicaStatus>);

impl WorkerStatus {
    pub(super) fn shard(&self, shard: Part) -> &ReplicaStatus {
        &self.0[usize::from(shard.number())]
    }
}

/// A replica that has answered a survey, which is a status request to all replicas of a data set.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) worker: NodeId,
    pub(crate) state: ReplicaState,
    pub(crate) size: Size,
    /// Whether the replica accepts writes.
    pub(crate) is_present: bool,
}

/// The replicas of one shard that answered a status request, and whether they form a read quorum.
pub(crate) struct ShardView {
    pub(crate) shard: Part,
    pub(crate) replicas: Vec<Replica>,
    /// `None` if these replicas form a read quorum. Otherwise they might lack an acknowledged write, and this
    /// lists why the quorum was not reached.
    pub(crate) shortfall: Option<Vec<Refusal>>,
    /// Entries up to this timestamp were written before the data set was removed, and no longer count.
    pub(crate) floor: Stamp,
}

/// Repeatedly fetches the status of all replicas of one data set. If a worker reports a newer replica set for
/// a shard, it is remembered for the next time.
pub(crate) struct Surveyor {
    set: DataSet,
    quorums: SortedMap<Part, Quorum>,
}

impl Surveyor {
    pub(crate) async fn new(set: &DataSet) -> Result<Self, DataError> {
        let shards: Vec<Part> = Part::all().collect();
        let known = set.wait_for_placement(&shards).await?;
        Ok(Self {
            set: set.clone(),
            quorums: Part::all().map(|shard| (shard, Quorum::new(&known, shard))).collect(),
        })
    }

    /// Fetches the status of every replica of `shards`. Once each shard has a quorum of answers, waits up to
    /// `linger` for the remaining workers. Skips the workers in `failed`.
    pub(crate) async fn survey(
        &mut self,
        shards: &[Part],
        failed: &SortedMap<NodeId, String>,
        linger: Duration,
    ) -> Vec<ShardView> {
        let mut redirects = 0;
        let replies = loop {
            let mut workers: BTreeSet<NodeId> = BTreeSet::new();
            for shard in shards {
                workers.extend(self.quorums[shard].holders());
            }
            let set = &self.set;
            let request = |worker: NodeId| async move {
                match failed.get(&worker) {
                    Some(why) => Err(why.clone()),
                    None => set.worker_status(&worker).await.map_err(|error| error.to_string()),
                }
            };
            let is_enough = |replies: &Replies<WorkerStatus>| {
                shards
                    .iter()
                    .all(|shard| self.quorums[shard].is_met(replies, |status| status.shard(*shard).state))
            };
            let replies = gather(workers.into_iter().collect(), request, is_enough, lazy_sleep(linger)).await;
            let mut has_moved = false;
            for (shard, quorum) in &mut self.quorums {
                for status in replies.answers.values() {
                    has_moved |= quorum.learn(&status.shard(*shard).shard_config);
                }
            }
            if !has_moved || redirects == REDIRECTS_MAX {
                break replies;
            }
            redirects += 1;
        };
        shards.iter().map(|shard| view(*shard, &self.quorums[shard], &replies)).collect()
    }
}

fn view(shard: Part, quorum: &Quorum, replies: &Replies<WorkerStatus>) -> ShardView {
    let replica_set = &quorum.shard_config.places;
    let replica = |worker: &NodeId| {
        let ReplicaStatus { state, size, .. } = *replies.answers.get(worker)?.shard(shard);
        Some(Replica {
            worker: worker.clone(),
            state,
            size,
            is_present: replica_set.present.contains(worker),
        })
    };
    ShardView {
        shard,
        replicas: replica_set.readers().filter_map(replica).collect(),
        shortfall: quorum.shortfall(replies, |status| status.shard(shard).state),
        floor: quorum.shard_config.floor,
    }
}

impl DataSet {
    pub(super) async fn worker_status(&self, worker: &NodeId) -> Result<WorkerStatus, NoAnswer> {
        let (cluster, probe) = (self.cluster.as_ref(), Probe::Set.request());
        let message = CopyQuestion::Read { of: PartOf::holding(&self.set, &probe.0), names: vec![probe] };
        let CopyAnswer::Read(found) = ask(cluster, worker, message).await? else {
            return Err(NoAnswer::Unexpected);
        };
        match Probe::decode(found.first().ok_or(NoAnswer::Unexpected)?.as_ref())? {
            Some(statuses) if statuses.len() == usize::from(PARTS) => return Ok(WorkerStatus(statuses)),
            Some(_) => return Err(NoAnswer::Unexpected),
            None => {}
        }
        let CopyAnswer::Sizes(sizes) =
            ask(cluster, worker, CopyQuestion::Sizes { set: self.set.clone() }).await?
        else {
            return Err(NoAnswer::Unexpected);
        };
        let sizes: SortedMap<Part, Size> = sizes.into_iter().collect();
        let status = |shard| ReplicaStatus::assumed(sizes.get(&shard).copied().unwrap_or_default());
        Ok(WorkerStatus(Part::all().map(status).collect()))
    }
}
