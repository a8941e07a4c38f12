//! Finds the newest entry of a name by asking a read quorum.

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap};
use tokio::time::sleep;

use super::quorum::{Quorum, REDIRECTS_MAX, Replies, gather};
use super::{DataError, DataSet, Refusal};
use crate::cluster::{NoAnswer, ask};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::probe::{Probe, ReplicaStatus};
use crate::replica_set::Orders;
use crate::shard::PartOf;
use crate::store::{Found, Size, Version};
use crate::wire::{CopyAnswer, CopyQuestion};

/// How long a request that benefits from every replica's answer waits for slow replicas, once it has enough
/// answers.
pub(super) const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

/// One replica's answer to the lookup of an object name.
pub(super) struct ReplicaEntry {
    status: ReplicaStatus,
    /// Whether the worker that holds the replica checks an object's bytes for corruption before it sends
    /// them.
    verifies: bool,
    pub(super) entry: Option<Entry>,
    /// The bytes of a small object, if they match its digest.
    content: Option<Bytes>,
    /// Whether the worker reports that the bytes of the entry are damaged or missing.
    is_damaged: bool,
}

impl ReplicaEntry {
    fn can_serve(&self, entry: Entry) -> bool {
        let needs_content = entry.what != What::Removed && entry.is_small();
        self.entry == Some(entry) && !self.is_damaged && (self.content.is_some() || !needs_content)
    }
}

/// A worker from which an object may be read.
#[derive(Debug, Clone)]
pub(super) struct Holder {
    pub(super) worker: NodeId,
    /// Whether the worker answered with the wanted entry. If `false`, the worker either has not answered or
    /// has an outdated replica.
    pub(super) has_entry: bool,
    /// Whether the worker is known to check an object's bytes for damage before it sends them.
    pub(super) verifies: bool,
}

/// The newest version of an object, and where to read it.
pub(super) struct Located {
    pub(super) shard_id: PartOf,
    pub(super) entry: Entry,
    /// The verified bytes of a small object.
    pub(super) content: Option<Bytes>,
    /// The workers from which the object can be read, in the order in which to try them.
    pub(super) holders: Vec<Holder>,
    pub(super) may_be_stale: bool,
}

/// Returns the newest entry in the replicas' answers. Entries written before the data set was last removed
/// are ignored, because workers delete such entries only lazily.
fn newest(replies: &Replies<ReplicaEntry>, shard_config: &Orders) -> Option<Entry> {
    replies
        .answers
        .values()
        .filter_map(|answer| answer.entry)
        .max()
        .filter(|entry| entry.stamp > shard_config.floor)
}

impl DataSet {
    /// Finds an object, or the version of it that has this digest. After a quorum of replicas has answered,
    /// waits up to `linger` for the remaining ones.
    pub(super) async fn locate(
        &self,
        name: &ObjectName,
        digest: Option<ObjectDigest>,
        linger: Duration,
    ) -> Result<Located, DataError> {
        let (known, shard_id, _) = self.resolve_shard(name).await?;
        let mut quorum = Quorum::new(&known, shard_id.part);
        let state = |answer: &ReplicaEntry| answer.status.state;
        let mut redirects = 0;
        let replies = loop {
            let is_enough = |replies: &Replies<ReplicaEntry>| match newest(replies, &quorum.shard_config) {
                Some(entry) if !replies.answers.values().any(|answer| answer.can_serve(entry)) => false,
                // For a specific version, one replica that has it is enough, because a version never changes.
                // Until one is found, keep waiting, because each replica may have kept different versions.
                found if digest.is_some() => found.is_some(),
                _ => quorum.is_met(replies, state),
            };
            let request = |worker| self.read_entry(worker, &shard_id, name, digest);
            let replies = gather(quorum.holders(), request, is_enough, lazy_sleep(linger)).await;
            let mut has_moved = false;
            for answer in replies.answers.values() {
                has_moved |= quorum.learn(&answer.status.shard_config);
            }
            if !has_moved || redirects == REDIRECTS_MAX {
                break replies;
            }
            redirects += 1;
        };
        let shortfall = quorum.shortfall(&replies, state);
        let Some(entry) = newest(&replies, &quorum.shard_config).filter(|entry| entry.what != What::Removed)
        else {
            return Err(match shortfall {
                None => DataError::NotFound(name.clone()),
                Some(unavailable) => DataError::NotFoundYet { name: name.clone(), silent: unavailable },
            });
        };
        let Some(served) = replies.answers.values().find(|answer| answer.can_serve(entry)) else {
            let unusable = replies.answers.iter().map(|(worker, answer)| match answer.entry == Some(entry) {
                true => Refusal::new(worker, &"the replica is damaged"),
                false => Refusal::new(worker, &"the replica lacks this version"),
            });
            let failed = replies.failures.iter().map(|(worker, why)| Refusal::new(worker, why));
            return Err(DataError::Unreadable {
                name: name.clone(),
                failures: unusable.chain(failed).collect(),
            });
        };
        Ok(Located {
            shard_id,
            entry,
            content: served.content.clone(),
            holders: self.rank_holders(&quorum, &replies, entry),
            may_be_stale: shortfall.is_some() && digest.is_none(),
        })
    }

    /// Returns the workers in the order in which to read from them. Workers that have `entry` come first, and
    /// among those, the ones that verify the bytes they serve. Ties are rotated at random to spread the load.
    fn rank_holders(&self, quorum: &Quorum, replies: &Replies<ReplicaEntry>, entry: Entry) -> Vec<Holder> {
        let holder = |worker: NodeId| {
            let answer = replies.answers.get(&worker);
            let has_entry = answer.is_some_and(|answer| answer.can_serve(entry));
            Holder { worker, has_entry, verifies: answer.is_some_and(|answer| answer.verifies) }
        };
        let mut holders: Vec<Holder> = quorum.holders().into_iter().map(holder).collect();
        let first = self.cluster.lot().checked_rem(holders.len() as u64).unwrap_or_default();
        holders.rotate_left(usize::try_from(first).unwrap_or_default());
        holders.shared_sort_by_key(|holder| (!holder.has_entry, !holder.verifies));
        holders
    }

    async fn read_entry(
        &self,
        worker: NodeId,
        shard_id: &PartOf,
        name: &ObjectName,
        digest: Option<ObjectDigest>,
    ) -> Result<ReplicaEntry, NoAnswer> {
        let names = vec![Probe::Shard.request(), (name.clone(), digest)];
        let message = CopyQuestion::Read { of: shard_id.clone(), names };
        let found = match ask(self.cluster.as_ref(), &worker, message).await {
            Ok(CopyAnswer::Read(found)) => found,
            Ok(_) => return Err(NoAnswer::Unexpected),
            Err(NoAnswer::Copy(error)) if error.is_damaged() => {
                return self
                    .damaged_entry(&worker, shard_id, name, digest)
                    .await
                    .ok_or(NoAnswer::Copy(error));
            }
            Err(error) => return Err(error),
        };
        let [probe, found] = <[Option<Found>; 2]>::try_from(found).map_err(|_| NoAnswer::Unexpected)?;
        let status = Probe::decode(probe.as_ref())?.and_then(|mut statuses| statuses.pop());
        let entry = found.as_ref().map(|found| found.entry);
        let is_intact = |content: &Bytes| {
            entry.and_then(|entry| entry.digest()) == Some(ObjectDigest::of(content))
                || phalanx_base::planted!("data-unverified")
        };
        Ok(ReplicaEntry {
            verifies: status.is_some(),
            status: status.unwrap_or_else(|| ReplicaStatus::assumed(Size::default())),
            entry,
            content: found.and_then(|found| found.content).filter(is_intact),
            is_damaged: false,
        })
    }

    /// Finds out which version of an object is damaged at a replica. The damaged version must still count in
    /// the lookup, or an older version elsewhere would be mistaken for the newest.
    async fn damaged_entry(
        &self,
        worker: &NodeId,
        shard_id: &PartOf,
        name: &ObjectName,
        digest: Option<ObjectDigest>,
    ) -> Option<ReplicaEntry> {
        let status = Probe::decode(self.probe(worker, shard_id).await.ok()?.as_ref()).ok()??.pop()?;
        let message = CopyQuestion::History { of: shard_id.clone(), name: name.clone() };
        let Ok(CopyAnswer::History(versions)) = ask(self.cluster.as_ref(), worker, message).await else {
            return None;
        };
        let is_wanted = |version: &&Version| match digest {
            Some(_) => version.entry.digest() == digest,
            None => version.former_since_ms.is_none(),
        };
        let entry = versions.iter().find(is_wanted)?.entry;
        Some(ReplicaEntry { status, verifies: true, entry: Some(entry), content: None, is_damaged: true })
    }

    /// Sends only a [`Probe::Shard`] to a worker and returns the answer. A worker older than 0.1.13 answers
    /// `None`.
    pub(super) async fn probe(&self, worker: &NodeId, shard_id: &PartOf) -> Result<Option<Found>, NoAnswer> {
        let message = CopyQuestion::Read { of: shard_id.clone(), names: vec![Probe::Shard.request()] };
        match ask(self.cluster.as_ref(), worker, message).await? {
            CopyAnswer::Read(mut found) => Ok(found.pop().flatten()),
            _ => Err(NoAnswer::Unexpected),
        }
    }

    /// Reads an object's entry from the replicas that accept writes. Waits only until enough replicas have
    /// answered that at least one of them must be part of any write quorum.
    pub(super) async fn current_entries(
        &self,
        shard_id: &PartOf,
        shard_config: &Orders,
        name: &ObjectName,
        needed: usize,
    ) -> Replies<ReplicaEntry> {
        let present: Vec<NodeId> = shard_config.places.present.iter().cloned().collect();
        let enough = needed.max((present.len() + 1).saturating_sub(needed));
        let request = |worker| self.read_entry(worker, shard_id, name, None);
        gather(present, request, |replies| replies.answers.len() >= enough, ready(())).await
    }

    /// Returns all versions of an object that the replicas have kept, the newest first.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn history(&self, name: &str) -> Result<Vec<Version>, DataError> {
        let name = ObjectName::new(name)?;
        let (known, shard_id, shard_config) = self.resolve_shard(&name).await?;
        let holders: Vec<NodeId> = shard_config.places.readers().cloned().collect();
        let enough = (holders.len() + 1).saturating_sub(known.policy.needed()).max(1);
        let request = |worker: NodeId| {
            let message = CopyQuestion::History { of: shard_id.clone(), name: name.clone() };
            async move {
                match ask(self.cluster.as_ref(), &worker, message).await? {
                    CopyAnswer::History(versions) => Ok(versions),
                    _ => Err(NoAnswer::Unexpected),
                }
            }
        };
        let is_enough = |replies: &Replies<Vec<Version>>| replies.answers.len() >= enough;
        let replies = gather(holders, request, is_enough, lazy_sleep(STRAGGLER_WAIT)).await;
        let mut versions = SortedMap::<Entry, Version>::new();
        for version in
            replies.answers.into_values().flatten().filter(|one| one.entry.stamp > shard_config.floor)
        {
            let known = versions.entry(version.entry).or_insert(version);
            // Keep the latest replacement time, because a replica that is behind does not know yet that the
            // version was replaced.
            known.former_since_ms = known.former_since_ms.max(version.former_since_ms);
        }
        if versions.is_empty() {
            // Only a quorum can confirm that there is no such object.
            let entry = self.locate(&name, None, Duration::ZERO).await?.entry;
            return Ok(vec![Version { entry, former_since_ms: None }]);
        }
        Ok(versions.into_values().rev().collect())
    }
}

/// Sleeps for `duration` from the first poll on. A zero duration completes without waiting for a timer tick.
pub(super) async fn lazy_sleep(duration: Duration) {
    if !duration.is_zero() {
        sleep(duration).await;
    }
}
