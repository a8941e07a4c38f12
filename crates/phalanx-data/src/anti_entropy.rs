//! Anti-entropy between two replicas: finds missing entries by comparing sums, and copies them.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use crate::cluster::{Cluster, NoAnswer, ask, options};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, first_half};
use crate::fetcher::Fetcher;
use crate::maintenance::{self, Reply, Request};
use crate::name::ObjectName;
use crate::probe::Probe;
use crate::replica_set::{Orders, PlacesNumber, ReplicaState};
use crate::shard::PartOf;
use crate::store::{Found, Sum, Written};
use crate::wire::{
    Copies, CopyAnswer, CopyCommand, CopyError, CopyQuestion, CopyTask, CopyTaskEnd, EntrySent, NAMES_MAX,
    SUMS_MAX,
};

/// The number of minutes in a day.
const DAY_MINUTES: u64 = 24 * 60;

/// A minute that is later than the minute of any timestamp.
const END_MINUTE: u64 = u64::MAX / 60_000 + 1;

/// The maximum number of entries compared in one batch, unless a single minute has more.
const BATCH_ENTRIES_MAX: u64 = 50_000;

/// The maximum number of entries that a shard can have with timestamps in the same minute. A reply is
/// rejected as invalid if it exceeds this, or if it has more than `REPLICA_SUMS_MAX` checksums for one
/// replica.
const ENTRIES_MAX: usize = 1 << 20;
const REPLICA_SUMS_MAX: usize = 1 << 17;

/// Merges consecutive minutes into ranges that each hold a limited number of entries. `minutes` pairs each
/// minute with the number of entries written in it. Two replicas compare each range as one batch.
fn runs(minutes: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let (mut runs, mut entries) = (Vec::<(u64, u64)>::new(), 0_u64);
    for (minute, count) in minutes {
        entries = entries.saturating_add(*count);
        match runs.last_mut() {
            Some((_, end)) if *end == *minute && entries <= BATCH_ENTRIES_MAX => *end += 1,
            _ => {
                runs.push((*minute, minute + 1));
                entries = *count;
            }
        }
    }
    runs
}

/// Asks a worker whether its replica of a shard is filling, that is, still being populated from the other
/// replicas.
///
/// # Errors
/// [`NoAnswer`] if the worker is unreachable.
pub async fn is_filling(cluster: &dyn Cluster, worker: &NodeId, shard_id: &PartOf) -> Result<bool, NoAnswer> {
    let request = CopyQuestion::Read { of: shard_id.clone(), names: vec![Probe::Shard.request()] };
    let CopyAnswer::Read(found) = ask(cluster, worker, request).await? else {
        return Err(NoAnswer::Unexpected);
    };
    let statuses = Probe::decode(found.first().ok_or(NoAnswer::Unexpected)?.as_ref())?;
    Ok(statuses.into_iter().flatten().any(|status| status.state == ReplicaState::Filling))
}

/// The result of synchronizing one replica from another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Given {
    /// The number of entries that were copied to the receiver.
    pub entries: u64,
    /// The version number of the shard's replica set that both replicas knew while they were compared.
    pub number: PlacesNumber,
}

/// A one-way synchronization between two replicas of a shard.
pub struct Comparison {
    cluster: Arc<dyn Cluster>,
    shard_id: PartOf,
    shard_config: Orders,
    from: NodeId,
    to: NodeId,
    copied: u64,
    /// The number of entries for which no replica had intact bytes.
    skipped: u64,
    /// Whether this run repairs damaged objects. If so, the receiving replica already has the entries and
    /// needs only the objects' bytes.
    is_healing: bool,
}

phalanx_base::opaque_debug!(Comparison);

impl Comparison {
    /// Prepares to copy missing entries from the worker `from` to the worker `to`.
    #[must_use]
    pub fn new(
        cluster: Arc<dyn Cluster>,
        shard_id: PartOf,
        shard_config: Orders,
        (from, to): (NodeId, NodeId),
    ) -> Self {
        Self { cluster, shard_id, shard_config, from, to, copied: 0, skipped: 0, is_healing: false }
    }

    /// Copies entries from the source replica to the receiving replica, if the receiver lacks them. Both
    /// workers first persist the shard's replica set, so that neither accepts a write that the replica set
    /// forbids. If the future is dropped, some entries may already be copied.
    ///
    /// # Errors
    /// [`NoAnswer`] if either worker fails; the entries copied so far remain. An object that is damaged at
    /// the source is copied from another replica. If no replica has it intact, all other entries are copied
    /// first, and the error is [`CopyError::Corrupt`].
    pub async fn run(mut self) -> Result<Given, NoAnswer> {
        // Skip entries that have expired or expire within a day: each replica deletes them on its own
        // schedule.
        let keep_minutes = self.shard_config.keep_ms.map(|keep_ms| keep_ms / 60_000);
        let now = self.cluster.now_ms() / 60_000;
        let begin = keep_minutes.map_or(0, |keep| (now + DAY_MINUTES).saturating_sub(keep).min(now));
        for (day, _) in self.differing(begin, END_MINUTE, DAY_MINUTES).await? {
            let minutes = self.differing(day.max(begin), day + DAY_MINUTES, 1).await?;
            for minutes in runs(&minutes) {
                let lacking = self.missing_entries(minutes).await?;
                self.copy_entries(lacking).await?;
            }
        }
        self.result()
    }

    /// Repairs the damaged objects that the receiving replica has quarantined, by copying intact bytes from
    /// any other replica.
    ///
    /// # Errors
    /// Fails like [`run`](Self::run).
    #[doc(hidden)]
    pub async fn heal(mut self) -> Result<Given, NoAnswer> {
        let request = Request::Damaged { of: self.shard_id.clone() };
        let Some(Reply::Damaged(damaged)) =
            maintenance::request(self.cluster.as_ref(), &self.to, request).await?
        else {
            return Err(NoAnswer::Unexpected);
        };
        self.is_healing = true;
        self.copy_each(damaged).await?;
        self.result()
    }

    fn result(&self) -> Result<Given, NoAnswer> {
        match self.skipped {
            0 => Ok(Given { entries: self.copied, number: self.shard_config.places.number }),
            _ => Err(NoAnswer::Copy(CopyError::Corrupt)),
        }
    }

    /// Compares the source replica with the receiving one, in intervals of `step` minutes. Finds the
    /// intervals in which the source has entries and the two replicas' checksums differ. Returns the first
    /// minute of each such interval and the source's entry count for it.
    async fn differing(&self, begin: u64, end: u64, step: u64) -> Result<Vec<(u64, u64)>, NoAnswer> {
        let (ours, theirs) = (self.sums(&self.from, begin, end, step), self.sums(&self.to, begin, end, step));
        let (ours, theirs) = futures_util::future::try_join(ours, theirs).await?;
        let differs = |(minute, sum): &(&u64, &(u64, u128))| theirs.get(minute) != Some(sum);
        Ok(ours.iter().filter(differs).map(|(minute, (count, _))| (*minute, *count)).collect())
    }

    async fn sums(
        &self,
        worker: &NodeId,
        mut begin: u64,
        end: u64,
        step: u64,
    ) -> Result<SortedMap<u64, (u64, u128)>, NoAnswer> {
        let mut sums = SortedMap::new();
        loop {
            let (shard_id, shard_config) = (self.shard_id.clone(), self.shard_config.clone());
            let request =
                CopyQuestion::Sums { of: shard_id, orders: shard_config, minutes: (begin, end), step };
            let CopyAnswer::Sums(page, known) = ask(self.cluster.as_ref(), worker, request).await? else {
                return Err(NoAnswer::Unexpected);
            };
            if known.places.number != self.shard_config.places.number {
                // Another repair coordinator has changed the replica set. This coordinator learns of the
                // change from the next worker report.
                return Err(NoAnswer::Copy(CopyError::Busy));
            }
            if page.iter().any(|sum| sum.minute >= end) || sums.len() > REPLICA_SUMS_MAX {
                return Err(NoAnswer::Unexpected);
            }
            let next = page.last().map(|last| last.minute + step);
            let is_last_page = page.len() < SUMS_MAX;
            sums.extend(page.into_iter().map(|Sum { minute, count, sum }| (minute, (count, sum))));
            match next {
                Some(next) if !is_last_page => begin = next,
                _ => return Ok(sums),
            }
        }
    }

    /// Returns the entries that the source replica has and the receiving replica lacks, among those whose
    /// timestamps fall in the range `minutes`.
    async fn missing_entries(&self, minutes: (u64, u64)) -> Result<Vec<(ObjectName, Entry)>, NoAnswer> {
        let (ours, theirs) = (self.written_in(&self.from, minutes), self.written_in(&self.to, minutes));
        let (mut ours, theirs) = futures_util::future::try_join(ours, theirs).await?;
        ours.retain(|name, entry| theirs.get(name) != Some(entry));
        Ok(ours.into_iter().collect())
    }

    async fn written_in(
        &self,
        worker: &NodeId,
        minutes: (u64, u64),
    ) -> Result<SortedMap<ObjectName, Entry>, NoAnswer> {
        let (mut written, mut after) = (SortedMap::new(), None);
        loop {
            let request = CopyQuestion::WrittenIn { of: self.shard_id.clone(), minutes, after };
            let CopyAnswer::WrittenIn(page) = ask(self.cluster.as_ref(), worker, request).await? else {
                return Err(NoAnswer::Unexpected);
            };
            if written.len() > ENTRIES_MAX {
                return Err(NoAnswer::Unexpected);
            }
            let is_last_page = page.len() < NAMES_MAX;
            after = page.last().map(|(name, entry)| (entry.stamp, name.clone()));
            written.extend(page);
            if is_last_page {
                return Ok(written);
            }
        }
    }
}

// Copies entries to a replica. An object that is damaged at the source is taken from another replica.

/// The maximum number of individually copied objects in flight.
const OBJECTS_IN_FLIGHT_MAX: usize = 4;

/// Returns whether a small object's bytes match the digest in its entry. The check is needed because workers
/// of earlier versions send bytes without verifying them.
fn is_intact(found: &Found) -> bool {
    found.entry.is_small()
        && found.content.as_ref().map(|bytes| ObjectDigest::of(bytes)) == found.entry.digest()
}

impl Comparison {
    /// Copies small entries in batches, and then large and damaged objects one by one.
    async fn copy_entries(&mut self, entries: Vec<(ObjectName, Entry)>) -> Result<(), NoAnswer> {
        let (small, mut single): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(_, entry)| entry.is_small());
        let (mut left, mut batch) = (small.as_slice(), NAMES_MAX);
        while let Some(first) = left.first() {
            let names = left.iter().take(batch).map(|(name, _)| (name.clone(), None)).collect();
            let found = match self.read(&self.from, names).await {
                // One damaged object fails the whole request, so halve the batch until that object is
                // isolated.
                Err(NoAnswer::Copy(error)) if error.is_damaged() => {
                    batch = batch.min(left.len()) / 2;
                    if batch == 0 {
                        single.push(first.clone());
                        (left, batch) = (&left[1..], NAMES_MAX);
                    }
                    continue;
                }
                found => found?,
            };
            let (read, rest) = left.split_at(found.len());
            let mut sent = Vec::new();
            for ((name, _), found) in read.iter().zip(found) {
                match found {
                    Some(found) if is_intact(&found) => {
                        let Found { entry, content } = found;
                        sent.push(EntrySent { name: name.clone(), entry, content, arrived: None });
                    }
                    Some(found) => single.push((name.clone(), found.entry)),
                    // The entry has expired since it was listed.
                    None => {}
                }
            }
            self.copied += self.write(sent).await?;
            left = rest;
        }
        self.copy_each(single).await
    }

    /// Copies each object from the first replica that has it intact, and counts those that no replica has.
    async fn copy_each(&mut self, objects: Vec<(ObjectName, Entry)>) -> Result<(), NoAnswer> {
        let (copied, skipped) = {
            let comparison = &*self;
            let futures = objects.into_iter().map(|(name, entry)| comparison.copy_one(name, entry));
            let count = |(copied, skipped): (u64, u64), one: Option<u64>| {
                std::future::ready(Ok((copied + one.unwrap_or(0), skipped + u64::from(one.is_none()))))
            };
            stream::iter(futures).buffer_unordered(OBJECTS_IN_FLIGHT_MAX).try_fold((0, 0), count).await?
        };
        self.copied += copied;
        self.skipped += skipped;
        Ok(())
    }

    /// Copies one object. Returns how many entries the receiver stored, or `None` if no replica could supply
    /// the object.
    async fn copy_one(&self, name: ObjectName, entry: Entry) -> Result<Option<u64>, NoAnswer> {
        if !self.is_healing {
            match self.read(&self.to, vec![(name.clone(), None)]).await {
                Ok(found) if found.iter().flatten().any(|found| found.entry >= entry) => return Ok(Some(0)),
                Err(NoAnswer::Copy(error)) if error.is_damaged() => {}
                found => drop(found?),
            }
        }
        let others =
            self.shard_config.places.readers().filter(|worker| **worker != self.from && **worker != self.to);
        let sources: Vec<&NodeId> = std::iter::once(&self.from).chain(others).collect();
        for source in sources {
            let found = match self.read(source, vec![(name.clone(), entry.digest())]).await {
                Ok(mut found) => found.pop().flatten(),
                Err(error @ NoAnswer::Call(_)) if *source == self.from => return Err(error),
                Err(_) => None,
            };
            let Some(found) = found.filter(|found| found.entry.digest() == entry.digest()) else { continue };
            let copied = if is_intact(&found) {
                self.write(vec![EntrySent {
                    name: name.clone(),
                    entry,
                    content: found.content,
                    arrived: None,
                }])
                .await
            } else if entry.is_small() {
                continue;
            } else {
                self.copy_large(source, name.clone(), entry).await
            };
            match copied {
                Err(NoAnswer::Copy(error)) if error.may_pass() => {}
                copied => return copied.map(Some),
            }
        }
        tracing::debug!(of = %self.shard_id, %name, "no replica supplied intact bytes of an object");
        Ok(None)
    }

    /// Reads the named objects from a worker. The reply covers at least the first name, but may omit later
    /// ones.
    async fn read(
        &self,
        worker: &NodeId,
        names: Vec<(ObjectName, Option<ObjectDigest>)>,
    ) -> Result<Vec<Option<Found>>, NoAnswer> {
        let count = names.len();
        match ask(self.cluster.as_ref(), worker, CopyQuestion::Read { of: self.shard_id.clone(), names })
            .await?
        {
            CopyAnswer::Read(found) if (1..=count).contains(&found.len()) => Ok(found),
            _ => Err(NoAnswer::Unexpected),
        }
    }

    /// Writes entries to the receiver. Returns how many it stored.
    async fn write(&self, entries: Vec<EntrySent>) -> Result<u64, NoAnswer> {
        let mut copied = 0;
        let (shard_id, shard_config) = (self.shard_id.clone(), self.shard_config.clone());
        let request = CopyQuestion::Write { of: shard_id, orders: shard_config, entries };
        let CopyAnswer::Written(written) = ask(self.cluster.as_ref(), &self.to, request).await? else {
            return Err(NoAnswer::Unexpected);
        };
        for written in written {
            match written {
                Written::Kept => copied += 1,
                // The receiver has a newer write, or the entry has expired there.
                Written::Later(_) | Written::Dead => {}
                Written::Full => return Err(NoAnswer::Copy(CopyError::Full { bytes: 0 })),
                Written::Elsewhere(_) | Written::NotArrived => return Err(NoAnswer::Copy(CopyError::Busy)),
            }
        }
        Ok(copied)
    }

    /// Streams a large object from a source to the receiver, resuming an interrupted transfer.
    async fn copy_large(&self, source: &NodeId, name: ObjectName, entry: Entry) -> Result<u64, NoAnswer> {
        let id = self.upload_id(&name, &entry);
        let interrupted = |_| NoAnswer::Copy(CopyError::Interrupted);
        let to = self.cluster.worker(&self.to).with(options());
        let task = to.start::<Copies>(CopyTask::Take { id, bytes: entry.bytes() }).await?;
        let mut progress = task.command(CopyCommand::SoFar).await?;
        if progress.bytes == entry.bytes() && Some(progress.digest) != entry.digest() {
            progress = task.command(CopyCommand::Restart).await?;
        }
        let object = (name.clone(), entry);
        let fetcher =
            Fetcher::new(self.cluster.clone(), source.clone(), self.shard_id.clone(), object, progress.bytes);
        let chunks = stream::unfold(fetcher, |mut fetcher| async move {
            Some((fetcher.next().await.transpose()?, fetcher))
        });
        Box::pin(task.send(chunks)).await.map_err(interrupted)?;
        match task.output().await {
            Ok(CopyTaskEnd::Taken(digest)) if Some(digest) == entry.digest() => {
                self.write(vec![EntrySent { name, entry, content: None, arrived: Some(id) }]).await
            }
            // The source or the bytes of an earlier attempt are damaged. The next attempt restarts the transfer.
            Ok(_) => Err(NoAnswer::Copy(CopyError::Corrupt)),
            Err(_) => Err(NoAnswer::Copy(CopyError::Interrupted)),
        }
    }

    fn upload_id(&self, name: &ObjectName, entry: &Entry) -> u128 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"repair").update(&entry.fingerprint(name).to_le_bytes());
        hasher.update(entry.digest().unwrap_or(ObjectDigest::of(&[])).as_bytes());
        first_half(hasher.finalize())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_minutes_are_merged_unless_they_have_many_entries() {
        assert_eq!(runs(&[(1, 5), (2, 5), (4, 5)]), [(1, 3), (4, 5)]);
        assert_eq!(
            runs(&[(1, 40_000), (2, 40_000), (3, u64::MAX), (4, 1)]),
            [(1, 2), (2, 3), (3, 4), (4, 5)]
        );
    }
}
