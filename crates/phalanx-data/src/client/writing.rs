//! Quorum writes: sends one entry to all replicas of a shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::together::{Together, told};
use super::{DataError, DataSet, Refusal};
use crate::cluster::Cluster;
use crate::depot::Written;
use crate::digest::ObjectDigest;
use crate::entry::{Entry, SMALL_BYTES_MAX, What};
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::places::Orders;
use crate::stamp::Stamp;
use crate::wire::EntrySent;

/// The maximum number of rounds of a write. A round is repeated with a higher timestamp, or for a new replica
/// set.
const ROUNDS_MAX: u32 = 8;

/// How long to wait for each further replica's answer in a round that already has to be repeated.
const REPEAT_AFTER: Duration = Duration::from_millis(250);

/// How long a write of records is retried while too few replicas store it, and the backoff between attempts.
const RECORDS_WITHIN: Duration = Duration::from_secs(10);
const RECORDS_PAUSE: Duration = Duration::from_millis(100);

/// The result of an acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Kept {
    /// The entry that was written, with its final timestamp.
    pub entry: Entry,
    /// The workers that have the write on disk so far. Others may follow.
    pub workers: Vec<NodeId>,
}

/// A write in progress, with the replicas that have stored or refused it.
pub(super) struct Writing {
    pub(super) of: PartOf,
    pub(super) orders: Orders,
    pub(super) sent: EntrySent,
    pub(super) needed: usize,
    pub(super) kept: BTreeSet<NodeId>,
    pub(super) refused: BTreeMap<NodeId, String>,
}

/// The outcome of sending a write to all replicas once.
pub(super) enum Round {
    Kept,
    /// A replica has a newer write, with this timestamp.
    Above(Stamp),
    /// The shard has moved to a newer replica set.
    Moved,
    /// These workers do not have the uploaded bytes.
    NotArrived(Vec<NodeId>),
    NotKept,
    Dead,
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
        let entry = Entry { stamp: self.stamp(), what };
        let mut writing = self.begin(EntrySent { name, entry, content, arrived: None }).await?;
        for _ in 0..ROUNDS_MAX {
            match writing.round(&self.cluster, &self.together).await {
                Round::Kept => return Ok(writing.done()),
                Round::Above(stamp) => writing.go_above(stamp),
                Round::Moved => {}
                Round::Dead => return Err(DataError::Dead(self.set.clone())),
                Round::NotKept | Round::NotArrived(_) => break,
            }
        }
        Err(writing.failed())
    }

    /// Writes a batch of records under a random name. Retries use the same name, so the records are not
    /// duplicated.
    pub(crate) async fn write_records(&self, content: Bytes) -> Result<Kept, DataError> {
        let name = format!("{:016x}{:016x}", self.cluster.lot(), self.cluster.lot());
        let what = What::Records { bytes: content.len() as u64, digest: ObjectDigest::of(&content) };
        let entry = Entry { stamp: self.stamp(), what };
        let sent = EntrySent { name: ObjectName::new(&name)?, entry, content: Some(content), arrived: None };
        let (mut writing, begun) = (self.begin(sent).await?, Instant::now());
        loop {
            match writing.round(&self.cluster, &self.together).await {
                Round::Kept => return Ok(writing.done()),
                Round::Dead => return Err(DataError::Dead(self.set.clone())),
                _ if begun.elapsed() > RECORDS_WITHIN => return Err(writing.failed()),
                _ => sleep(RECORDS_PAUSE).await,
            }
            // The shard may have moved in the meantime.
            let (_, _, orders) = self.place(&writing.sent.name).await?;
            writing.orders.learn(&orders);
        }
    }

    pub(super) fn stamp(&self) -> Stamp {
        Stamp { ms: self.cluster.now_ms(), lot: self.cluster.lot() }
    }

    pub(super) async fn begin(&self, mut sent: EntrySent) -> Result<Writing, DataError> {
        let (known, of, orders) = self.place(&sent.name).await?;
        // The set was removed and created again by a node whose clock is ahead of ours.
        if sent.entry.stamp <= orders.floor {
            sent.entry.stamp.ms = orders.floor.ms.saturating_add(1);
        }
        let needed = known.policy.needed();
        // A slow clock must not cost an object more than a tenth of its retention. A smaller lag is not
        // corrected, so that one writer's writes stay in the order of its clock.
        if let Some(keep_ms) = orders.keep_ms
            && let Some(workers_ms) = self.workers_ms(&of, &orders, needed).await
            && workers_ms.saturating_sub(sent.entry.stamp.ms) > keep_ms / 10
        {
            sent.entry.stamp.ms = workers_ms;
        }
        Ok(Writing { of, orders, sent, needed, kept: BTreeSet::new(), refused: BTreeMap::new() })
    }
}

impl Writing {
    /// Sends the write to all replicas in parallel, and returns as soon as a quorum has stored it. The other
    /// replicas still receive it, which is faster than repair.
    pub(super) async fn round(&mut self, cluster: &Arc<dyn Cluster>, together: &Together) -> Round {
        self.refused.clear();
        let asked = self.orders.places.present.iter().map(|worker| {
            let to = (worker.clone(), self.of.clone());
            let answer = together.write(cluster, to, self.orders.clone(), self.sent.clone());
            let worker = worker.clone();
            async move { (worker, told(answer).await) }
        });
        let mut answers: FuturesUnordered<_> = asked.collect();
        let (mut above, mut moved, mut not_arrived) = (None, false, Vec::new());
        loop {
            let next = match above.is_some() || moved {
                true => timeout(REPEAT_AFTER, answers.next()).await.unwrap_or_default(),
                false => answers.next().await,
            };
            let Some((worker, answer)) = next else { break };
            match answer {
                Ok(Written::Kept) => drop(self.kept.insert(worker)),
                Ok(Written::Later(stamp)) => above = above.max(Some(stamp)),
                Ok(Written::Elsewhere(orders)) => moved |= self.orders.learn(&orders),
                Ok(Written::Dead) => return Round::Dead,
                Ok(Written::NotArrived) => not_arrived.push(worker),
                Ok(Written::Full) => {
                    drop(self.refused.insert(worker, "the worker's replica store is full".to_owned()))
                }
                Err(error) => drop(self.refused.insert(worker, error.to_string())),
            }
            let are_kept = self.kept.intersection(&self.orders.places.present).count();
            if are_kept >= self.needed && above.is_none() {
                return Round::Kept;
            }
        }
        match above {
            Some(stamp) => Round::Above(stamp),
            None if moved => Round::Moved,
            None if !not_arrived.is_empty() => Round::NotArrived(not_arrived),
            None => Round::NotKept,
        }
    }

    /// Raises the write's timestamp above a newer one that a replica has, and discards the acknowledgements
    /// so far.
    pub(super) fn go_above(&mut self, stamp: Stamp) {
        self.sent.entry.stamp = self.sent.entry.stamp.above(stamp);
        self.kept.clear();
    }

    pub(super) fn done(self) -> Kept {
        Kept { entry: self.sent.entry, workers: self.kept.into_iter().collect() }
    }

    pub(super) fn failed(self) -> DataError {
        DataError::NotKept {
            name: self.sent.name,
            kept: self.kept.into_iter().collect(),
            needed: self.needed,
            refused: self.refused.iter().map(|(worker, why)| Refusal::new(worker, why)).collect(),
        }
    }
}
