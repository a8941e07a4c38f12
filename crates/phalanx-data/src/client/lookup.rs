//! Finds the newest entry of a name by asking a read quorum.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use tokio::time::sleep;

use super::quorum::{Quorum, REDIRECTS_MAX, Replies, gather};
use super::{DataError, DataSet, Refusal};
use crate::cluster::{NoAnswer, ask};
use crate::depot::{Found, Size, Version};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::places::Orders;
use crate::probe::{Probe, ReplicaStatus};
use crate::wire::{CopyAnswer, CopyQuestion};

/// How long a request that benefits from every replica's answer waits for slow replicas, once it has enough
/// answers.
pub(super) const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

/// One replica's answer to the lookup of an object name.
pub(super) struct ReplicaEntry {
    status: ReplicaStatus,
    /// Whether the worker verifies bytes before it sends them.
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
    /// Whether the worker answered with the wanted entry. Otherwise it has not answered, or is behind.
    pub(super) has_entry: bool,
    /// Whether the worker is known to verify bytes before it sends them.
    pub(super) verifies: bool,
}

/// The newest version of an object, and where to read it.
pub(super) struct Located {
    pub(super) of: PartOf,
    pub(super) entry: Entry,
    /// The verified bytes of a small object.
    pub(super) content: Option<Bytes>,
    /// The workers to read from, the most promising first.
    pub(super) holders: Vec<Holder>,
    pub(super) may_be_stale: bool,
}

/// Returns the newest entry in the answers. Ignores entries up to the floor: they belong to a removed set,
/// and workers delete them lazily.
fn newest(replies: &Replies<ReplicaEntry>, orders: &Orders) -> Option<Entry> {
    replies
        .answers
        .values()
        .filter_map(|answer| answer.entry)
        .max()
        .filter(|entry| entry.stamp > orders.floor)
}

impl DataSet {
    /// Finds an object, or its version with this digest. Waits up to `linger` for the replicas beyond the quorum.
    pub(super) async fn locate(
        &self,
        name: &ObjectName,
        digest: Option<ObjectDigest>,
        linger: Duration,
    ) -> Result<Located, DataError> {
        let (known, of, _) = self.place(name).await?;
        let mut quorum = Quorum::new(&known, of.part);
        let state = |answer: &ReplicaEntry| answer.status.state;
        let mut redirects = 0;
        let replies = loop {
            let is_enough = |replies: &Replies<ReplicaEntry>| match newest(replies, &quorum.orders) {
                Some(entry) if !replies.answers.values().any(|answer| answer.can_serve(entry)) => false,
                // A version never changes, so any replica will do. But each replica may have kept other versions.
                found if digest.is_some() => found.is_some(),
                _ => quorum.is_met(replies, state),
            };
            let request = |worker| self.read_entry(worker, &of, name, digest);
            let replies = gather(quorum.holders(), request, is_enough, pause(linger)).await;
            let mut has_moved = false;
            for answer in replies.answers.values() {
                has_moved |= quorum.learn(&answer.status.orders);
            }
            if !has_moved || redirects == REDIRECTS_MAX {
                break replies;
            }
            redirects += 1;
        };
        let shortfall = quorum.shortfall(&replies, state);
        let Some(entry) = newest(&replies, &quorum.orders).filter(|entry| entry.what != What::Removed) else {
            return Err(match shortfall {
                None => DataError::NotFound(name.clone()),
                Some(silent) => DataError::NotFoundYet { name: name.clone(), silent },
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
            of,
            entry,
            content: served.content.clone(),
            holders: self.rank_holders(&quorum, &replies, entry),
            may_be_stale: shortfall.is_some() && digest.is_none(),
        })
    }

    /// Orders the workers for reading: first those that have the entry, and among them those that verify
    /// bytes. Ties rotate at random to spread the load.
    fn rank_holders(&self, quorum: &Quorum, replies: &Replies<ReplicaEntry>, entry: Entry) -> Vec<Holder> {
        let holder = |worker: NodeId| {
            let answer = replies.answers.get(&worker);
            let has_entry = answer.is_some_and(|answer| answer.can_serve(entry));
            Holder { worker, has_entry, verifies: answer.is_some_and(|answer| answer.verifies) }
        };
        let mut holders: Vec<Holder> = quorum.holders().into_iter().map(holder).collect();
        let first = self.cluster.lot().checked_rem(holders.len() as u64).unwrap_or_default();
        holders.rotate_left(usize::try_from(first).unwrap_or_default());
        holders.sort_by_key(|holder| (!holder.has_entry, !holder.verifies));
        holders
    }

    async fn read_entry(
        &self,
        worker: NodeId,
        of: &PartOf,
        name: &ObjectName,
        digest: Option<ObjectDigest>,
    ) -> Result<ReplicaEntry, NoAnswer> {
        let names = vec![Probe::Shard.request(), (name.clone(), digest)];
        let question = CopyQuestion::Read { of: of.clone(), names };
        let found = match ask(self.cluster.as_ref(), &worker, question).await {
            Ok(CopyAnswer::Read(found)) => found,
            Ok(_) => return Err(NoAnswer::Unexpected),
            Err(NoAnswer::Copy(error)) if error.is_damaged() => {
                return self.damaged_entry(&worker, of, name, digest).await.ok_or(NoAnswer::Copy(error));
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

    /// Finds out which version of an object is damaged at a replica. That entry must still count, or an older
    /// version elsewhere would be mistaken for the newest.
    async fn damaged_entry(
        &self,
        worker: &NodeId,
        of: &PartOf,
        name: &ObjectName,
        digest: Option<ObjectDigest>,
    ) -> Option<ReplicaEntry> {
        let status = Probe::decode(self.probe(worker, of).await.ok()?.as_ref()).ok()??.pop()?;
        let question = CopyQuestion::History { of: of.clone(), name: name.clone() };
        let Ok(CopyAnswer::History(versions)) = ask(self.cluster.as_ref(), worker, question).await else {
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
    pub(super) async fn probe(&self, worker: &NodeId, of: &PartOf) -> Result<Option<Found>, NoAnswer> {
        let question = CopyQuestion::Read { of: of.clone(), names: vec![Probe::Shard.request()] };
        match ask(self.cluster.as_ref(), worker, question).await? {
            CopyAnswer::Read(mut found) => Ok(found.pop().flatten()),
            _ => Err(NoAnswer::Unexpected),
        }
    }

    /// Reads an object's entry from the replicas that accept writes, waiting only for enough answers to
    /// overlap a write quorum.
    pub(super) async fn current_entries(
        &self,
        of: &PartOf,
        orders: &Orders,
        name: &ObjectName,
        needed: usize,
    ) -> Replies<ReplicaEntry> {
        let present: Vec<NodeId> = orders.places.present.iter().cloned().collect();
        let enough = needed.max((present.len() + 1).saturating_sub(needed));
        let request = |worker| self.read_entry(worker, of, name, None);
        gather(present, request, |replies| replies.answers.len() >= enough, ready(())).await
    }

    /// Returns all versions of an object that the replicas have kept, the newest first.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn history(&self, name: &str) -> Result<Vec<Version>, DataError> {
        let name = ObjectName::new(name)?;
        let (known, of, orders) = self.place(&name).await?;
        let holders: Vec<NodeId> = orders.places.readers().cloned().collect();
        let enough = (holders.len() + 1).saturating_sub(known.policy.needed()).max(1);
        let request = |worker: NodeId| {
            let question = CopyQuestion::History { of: of.clone(), name: name.clone() };
            async move {
                match ask(self.cluster.as_ref(), &worker, question).await? {
                    CopyAnswer::History(versions) => Ok(versions),
                    _ => Err(NoAnswer::Unexpected),
                }
            }
        };
        let is_enough = |replies: &Replies<Vec<Version>>| replies.answers.len() >= enough;
        let replies = gather(holders, request, is_enough, pause(STRAGGLER_WAIT)).await;
        let mut versions = BTreeMap::<Entry, Version>::new();
        for version in replies.answers.into_values().flatten().filter(|one| one.entry.stamp > orders.floor) {
            let known = versions.entry(version.entry).or_insert(version);
            // A replica that is behind does not know yet that the version was replaced.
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
pub(super) async fn pause(duration: Duration) {
    if !duration.is_zero() {
        sleep(duration).await;
    }
}
