//! Quorum writes: sends one entry to all replicas of a shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use tokio::time::{Instant, sleep, timeout};

use super::batcher::{WriteBatcher, write_result};
use super::{DataError, DataSet, Refusal};
use crate::cluster::Cluster;
use crate::digest::ObjectDigest;
use crate::entry::{Entry, SMALL_BYTES_MAX, What};
use crate::name::ObjectName;
use crate::replica_set::Orders;
use crate::shard::PartOf;
use crate::store::Written;
use crate::timestamp::Stamp;
use crate::wire::{CopyError, EntrySent};

/// The maximum number of times that one write is sent to the replicas. A write is sent again if it needs a
/// higher timestamp, or if the shard has a new replica set.
const ROUNDS_MAX: u32 = 8;

/// How long a write waits for each remaining replica's answer, once it is clear that the write must be sent
/// again anyway.
const REPEAT_WAIT: Duration = Duration::from_millis(250);

/// How long a write of records is retried while too few replicas store it. Attempts are `RECORDS_BACKOFF`
/// apart.
const RECORDS_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RECORDS_BACKOFF: Duration = Duration::from_millis(100);

/// The result of an acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Kept {
    /// The entry that was written, with its final timestamp.
    pub entry: Entry,
    /// The workers that have stored the write on disk so far. More workers may store it later.
    pub workers: Vec<NodeId>,
}

/// A write in progress, with the replicas that have stored or refused it.
pub(super) struct PendingWrite {
    pub(super) shard_id: PartOf,
    pub(super) shard_config: Orders,
    pub(super) sent: EntrySent,
    pub(super) needed: usize,
    pub(super) stored: BTreeSet<NodeId>,
    pub(super) refused: SortedMap<NodeId, String>,
}

/// The outcome of sending a write to all replicas once.
pub(super) enum Round {
    Stored,
    /// A replica has a newer write, with this timestamp.
    Superseded(Stamp),
    /// The shard has moved to a newer replica set.
    Moved,
    /// These workers do not have the uploaded bytes.
    UploadMissing(Vec<NodeId>),
    NoQuorum,
    Expired,
}

impl DataSet {
    /// Writes an object. Returns once two workers have it on disk (one, if the set has one replica).
    ///
    /// If the future is dropped, the object may or may not be written.
    ///
    /// # Errors
    /// Returns a [`DataError`]. After [`DataError::NotKept`], the write may still take effect.
    pub async fn put(&self, name: &str, content: impl Into<Bytes>) -> Result<Kept, DataError> {
        let (name, content) = (ObjectName::new(name)?, content.into());
        if content.len() > SMALL_BYTES_MAX {
            return self.put_large(name, super::source::Source::Memory(content)).await;
        }
        let what = What::Object { bytes: content.len() as u64, digest: ObjectDigest::of(&content) };
        self.write(name, what, Some(content)).await
    }

    /// Removes an object. Writes a tombstone even if the object is not found, since an unreachable replica
    /// may have it.
    ///
    /// # Errors
    /// Fails like [`put`](Self::put).
    pub async fn remove(&self, name: &str) -> Result<Kept, DataError> {
        self.write(ObjectName::new(name)?, What::Removed, None).await
    }

    async fn write(&self, name: ObjectName, what: What, content: Option<Bytes>) -> Result<Kept, DataError> {
        let entry = Entry { stamp: self.new_timestamp(), what };
        let mut write_op = self.begin(EntrySent { name, entry, content, arrived: None }).await?;
        for _ in 0..ROUNDS_MAX {
            match write_op.round(&self.cluster, &self.batcher).await {
                Round::Stored => return Ok(write_op.into_success()),
                Round::Superseded(timestamp) => write_op.raise_timestamp(timestamp),
                Round::Moved => {}
                Round::Expired => return Err(DataError::Dead(self.set.clone())),
                Round::NoQuorum | Round::UploadMissing(_) => break,
            }
        }
        Err(write_op.into_error())
    }

    /// Writes a batch of records under a random name. Retries use the same name, so the records are not
    /// duplicated.
    pub(crate) async fn write_records(&self, content: Bytes) -> Result<Kept, DataError> {
        let name = format!("{:016x}{:016x}", self.cluster.lot(), self.cluster.lot());
        let what = What::Records { bytes: content.len() as u64, digest: ObjectDigest::of(&content) };
        let entry = Entry { stamp: self.new_timestamp(), what };
        let sent = EntrySent { name: ObjectName::new(&name)?, entry, content: Some(content), arrived: None };
        let (mut write_op, begun) = (self.begin(sent).await?, Instant::now());
        loop {
            match write_op.round(&self.cluster, &self.batcher).await {
                Round::Stored => return Ok(write_op.into_success()),
                Round::Expired => return Err(DataError::Dead(self.set.clone())),
                _ if begun.elapsed() > RECORDS_RETRY_TIMEOUT => return Err(write_op.into_error()),
                _ => sleep(RECORDS_BACKOFF).await,
            }
            // The shard may have moved in the meantime.
            let (_, _, shard_config) = self.resolve_shard(&write_op.sent.name).await?;
            write_op.shard_config.learn(&shard_config);
        }
    }

    pub(super) fn new_timestamp(&self) -> Stamp {
        Stamp { ms: self.cluster.now_ms(), lot: self.cluster.lot() }
    }

    pub(super) async fn begin(&self, mut sent: EntrySent) -> Result<PendingWrite, DataError> {
        let (known, shard_id, shard_config) = self.resolve_shard(&sent.name).await?;
        // Raise the timestamp above the time at which the set was last removed. It can be lower if a node
        // whose clock is ahead of ours removed the set and created it again.
        if sent.entry.stamp <= shard_config.floor {
            sent.entry.stamp.ms = shard_config.floor.ms.saturating_add(1);
        }
        let needed = known.policy.needed();
        // If this writer's clock lags the workers' clocks by more than a tenth of the retention period, use
        // their time, so that the object does not expire early. A smaller lag is not corrected, so that one
        // writer's writes stay in the order of its own clock.
        if let Some(keep_ms) = shard_config.keep_ms
            && let Some(workers_ms) = self.workers_ms(&shard_id, &shard_config, needed).await
            && workers_ms.saturating_sub(sent.entry.stamp.ms) > keep_ms / 10
        {
            sent.entry.stamp.ms = workers_ms;
        }
        Ok(PendingWrite {
            shard_id,
            shard_config,
            sent,
            needed,
            stored: BTreeSet::new(),
            refused: SortedMap::new(),
        })
    }
}

impl PendingWrite {
    /// Sends the write to all replicas in parallel, and returns as soon as a quorum has stored it. The other
    /// replicas still receive it, which is faster than repair.
    pub(super) async fn round(&mut self, cluster: &Arc<dyn Cluster>, batcher: &WriteBatcher) -> Round {
        self.refused.clear();
        let requests = self.shard_config.places.present.iter().map(|worker| {
            let replica = (worker.clone(), self.shard_id.clone());
            let answer = batcher.write(cluster, replica, self.shard_config.clone(), self.sent.clone());
            let worker = worker.clone();
            async move { (worker, write_result(answer).await) }
        });
        let mut answers: FuturesUnordered<_> = requests.collect();
        let (mut newer, mut moved, mut missing_upload) = (None, false, Vec::new());
        loop {
            let next = match newer.is_some() || moved {
                true => timeout(REPEAT_WAIT, answers.next()).await.unwrap_or_default(),
                false => answers.next().await,
            };
            let Some((worker, answer)) = next else { break };
            match answer {
                Ok(Written::Kept) => drop(self.stored.insert(worker)),
                Ok(Written::Later(timestamp)) => newer = newer.max(Some(timestamp)),
                Ok(Written::Elsewhere(shard_config)) => moved |= self.shard_config.learn(&shard_config),
                Ok(Written::Dead) => return Round::Expired,
                Ok(Written::NotArrived) => missing_upload.push(worker),
                Ok(Written::Full) => {
                    drop(self.refused.insert(worker, CopyError::Full { bytes: 0 }.to_string()))
                }
                Err(error) => drop(self.refused.insert(worker, error.to_string())),
            }
            let stored_count = self.stored.intersection(&self.shard_config.places.present).count();
            if stored_count >= self.needed && newer.is_none() {
                return Round::Stored;
            }
        }
        match newer {
            Some(timestamp) => Round::Superseded(timestamp),
            None if moved => Round::Moved,
            None if !missing_upload.is_empty() => Round::UploadMissing(missing_upload),
            None => Round::NoQuorum,
        }
    }

    /// Raises the write's timestamp above a newer one that a replica has, and discards the acknowledgements
    /// so far.
    pub(super) fn raise_timestamp(&mut self, timestamp: Stamp) {
        self.sent.entry.stamp = self.sent.entry.stamp.above(timestamp);
        self.stored.clear();
    }

    pub(super) fn into_success(self) -> Kept {
        Kept { entry: self.sent.entry, workers: self.stored.into_iter().collect() }
    }

    pub(super) fn into_error(self) -> DataError {
        DataError::NotKept {
            name: self.sent.name,
            kept: self.stored.into_iter().collect(),
            needed: self.needed,
            refused: self.refused.iter().map(|(worker, why)| Refusal::new(worker, why)).collect(),
        }
    }
}
