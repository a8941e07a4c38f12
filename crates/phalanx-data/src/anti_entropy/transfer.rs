//! Copies entries to a replica. An object that is damaged at the source is taken from another replica.

use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_base::NodeId;

use super::Comparison;
use crate::cluster::{NoAnswer, ask, options};
use crate::digest::ObjectDigest;
use crate::entry::{Entry, first_half};
use crate::fetcher::Fetcher;
use crate::name::ObjectName;
use crate::store::{Found, Written};
use crate::wire::{
    Copies, CopyAnswer, CopyCommand, CopyError, CopyQuestion, CopyTask, CopyTaskEnd, EntrySent, NAMES_MAX,
};

/// The maximum number of individually copied objects in flight.
const OBJECTS_IN_FLIGHT_MAX: usize = 4;

/// Whether a small object's bytes match the digest in its entry. Workers of earlier versions send bytes
/// without verifying them.
fn is_intact(found: &Found) -> bool {
    found.entry.is_small()
        && found.content.as_ref().map(|bytes| ObjectDigest::of(bytes)) == found.entry.digest()
}

impl Comparison {
    /// Copies small entries in batches, and then large and damaged objects one by one.
    pub(super) async fn copy_entries(&mut self, entries: Vec<(ObjectName, Entry)>) -> Result<(), NoAnswer> {
        let (small, mut single): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(_, entry)| entry.is_small());
        let (mut left, mut batch) = (small.as_slice(), NAMES_MAX);
        while let Some(first) = left.first() {
            let names = left.iter().take(batch).map(|(name, _)| (name.clone(), None)).collect();
            let found = match self.read(&self.from, names).await {
                // One damaged object fails the whole request, so the batch is halved until it is found.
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
    pub(super) async fn copy_each(&mut self, objects: Vec<(ObjectName, Entry)>) -> Result<(), NoAnswer> {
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
