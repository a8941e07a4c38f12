//! Group commit: writes that arrive while the disk is busy share the next sync.

use std::sync::{Arc, Mutex, PoisonError};

use phalanx_base::NodeId;
use phalanx_jobs::RequestContext;
use tokio::sync::oneshot;

use crate::digest::ObjectDigest;
use crate::entry::What;
use crate::replica_set::Orders;
use crate::shard::PartOf;
use crate::store::{Content, ReplicaStore, Write, Written};
use crate::wire::{CopyError, EntrySent};

/// The maximum number of writes in one commit.
const WRITES_MAX: usize = 4_096;

/// One caller's queued writes, and the channel for their results.
struct QueuedWrites {
    me: NodeId,
    /// Two readings of the current time in milliseconds: the worker's own clock, and the clock that decides
    /// which entries have expired.
    now_ms: (u64, u64),
    writes: Vec<Write>,
    reply: oneshot::Sender<Result<Vec<Written>, CopyError>>,
}

/// The queue of writes that wait for a commit. Clones share the queue.
#[derive(Clone)]
pub(super) struct GroupCommitter {
    store: Arc<ReplicaStore>,
    queued: Arc<Mutex<Vec<QueuedWrites>>>,
    /// The lock that is held during a commit.
    commit_lock: Arc<tokio::sync::Mutex<()>>,
}

impl GroupCommitter {
    pub(super) fn new(store: Arc<ReplicaStore>) -> Self {
        Self { store, queued: Arc::default(), commit_lock: Arc::default() }
    }

    /// Writes entries, and returns once they are synced. They may be written even if the future is dropped.
    pub(super) async fn write(
        &self,
        cx: &RequestContext,
        now_ms: (u64, u64),
        shard_id: &PartOf,
        shard_config: &Orders,
        entries: Vec<EntrySent>,
    ) -> Result<Vec<Written>, CopyError> {
        let writes = entries
            .into_iter()
            .map(|entry| validate(shard_id, shard_config, entry))
            .collect::<Result<Vec<_>, _>>()?;
        let (reply, mut written) = oneshot::channel();
        let queued = QueuedWrites { me: cx.worker().clone(), now_ms, writes, reply };
        self.queued().push(queued);
        let commit_lock = tokio::select! {
            biased;
            written = &mut written => return written.unwrap_or(Err(CopyError::Interrupted)),
            commit_lock = self.commit_lock.clone().lock_owned() => commit_lock,
        };
        // The commit includes all queued writes, and continues if this caller is cancelled.
        let committer = self.clone();
        let committed = cx.blocking(move || {
            let _turn = commit_lock;
            committer.commit();
        });
        committed.await.map_err(|error| CopyError::Disk(error.to_string()))?;
        written.await.unwrap_or(Err(CopyError::Interrupted))
    }

    fn queued(&self) -> std::sync::MutexGuard<'_, Vec<QueuedWrites>> {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Commits up to [`WRITES_MAX`] queued writes. Any other writes stay queued, and one of their callers
    /// runs the next commit.
    fn commit(&self) {
        let batch = {
            let mut queued = self.queued();
            let mut count = 0;
            let fits = |queued: &&QueuedWrites| {
                count += queued.writes.len();
                count <= WRITES_MAX
            };
            let fitting = queued.iter().take_while(fits).count().max(1).min(queued.len());
            queued.drain(..fitting).collect::<Vec<_>>()
        };
        let Some(first) = batch.first() else { return };
        let (me, now_ms) = (first.me.clone(), first.now_ms);
        let (mut writes, mut replies) = (Vec::new(), Vec::with_capacity(batch.len()));
        for queued in batch {
            replies.push((queued.writes.len(), queued.reply));
            writes.extend(queued.writes);
        }
        let mut written = match self.store.write_at(now_ms, &me, &writes) {
            Ok(written) => Ok(written.into_iter()),
            Err(error) if error.is_full() => Ok(vec![Written::Full; writes.len()].into_iter()),
            Err(error) => Err(CopyError::from(error)),
        };
        for (count, reply) in replies {
            let results = written.as_mut().map(|written| written.by_ref().take(count).collect());
            // A caller that has stopped waiting learns the result by retrying.
            let _ = reply.send(results.map_err(|error| error.clone()));
        }
    }
}

/// Validates a received entry: its content must match its metadata, and its name must belong to the shard.
fn validate(shard_id: &PartOf, shard_config: &Orders, sent: EntrySent) -> Result<Write, CopyError> {
    let EntrySent { name, entry, content, arrived } = sent;
    let is_in_shard = PartOf::holding(&shard_id.set, &name) == *shard_id;
    let content = match (entry.what, content, arrived) {
        (What::Removed, None, None) => Content::None,
        (What::Object { bytes, digest } | What::Records { bytes, digest }, Some(content), None)
            if entry.is_small() && content.len() as u64 == bytes && ObjectDigest::of(&content) == digest =>
        {
            Content::Small(content)
        }
        (What::Object { .. }, None, Some(arrived)) if !entry.is_small() => Content::Arrived(arrived),
        _ => return Err(CopyError::Corrupt),
    };
    if !is_in_shard {
        return Err(CopyError::Corrupt);
    }
    Ok(Write { of: shard_id.clone(), orders: shard_config.clone(), name, entry, content })
}
