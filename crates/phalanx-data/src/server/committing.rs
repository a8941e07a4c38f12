//! Group commit: writes that arrive while the disk is busy share the next sync.

use std::sync::{Arc, Mutex, PoisonError};

use phalanx_base::NodeId;
use phalanx_jobs::RequestContext;
use tokio::sync::oneshot;

use crate::depot::{Content, Depot, Write, Written};
use crate::digest::ObjectDigest;
use crate::entry::What;
use crate::part::PartOf;
use crate::places::Orders;
use crate::wire::{CopyError, EntrySent};

/// The maximum number of writes in one commit.
const WRITES_MAX: usize = 4_096;

/// One caller's queued writes, and the channel for their results.
struct Waiting {
    me: NodeId,
    /// The worker's own time, and the time by which entries expire, in milliseconds.
    now_ms: (u64, u64),
    writes: Vec<Write>,
    reply: oneshot::Sender<Result<Vec<Written>, CopyError>>,
}

/// The queue of writes that wait for a commit. Clones share the queue.
#[derive(Clone)]
pub(super) struct Committing {
    depot: Arc<Depot>,
    waiting: Arc<Mutex<Vec<Waiting>>>,
    /// The lock that is held during a commit.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Committing {
    pub(super) fn new(depot: Arc<Depot>) -> Self {
        Self { depot, waiting: Arc::default(), turn: Arc::default() }
    }

    /// Writes entries, and returns once they are synced. They may be written even if the future is dropped.
    pub(super) async fn write(
        &self,
        cx: &RequestContext,
        now_ms: (u64, u64),
        of: &PartOf,
        orders: &Orders,
        entries: Vec<EntrySent>,
    ) -> Result<Vec<Written>, CopyError> {
        let writes =
            entries.into_iter().map(|entry| checked(of, orders, entry)).collect::<Result<Vec<_>, _>>()?;
        let (reply, mut written) = oneshot::channel();
        let waiting = Waiting { me: cx.worker().clone(), now_ms, writes, reply };
        self.waiting().push(waiting);
        let turn = tokio::select! {
            biased;
            written = &mut written => return written.unwrap_or(Err(CopyError::Interrupted)),
            turn = self.turn.clone().lock_owned() => turn,
        };
        // The commit includes all queued writes, and continues if this caller is cancelled.
        let committing = self.clone();
        let committed = cx.blocking(move || {
            let _turn = turn;
            committing.commit();
        });
        committed.await.map_err(|error| CopyError::Disk(error.to_string()))?;
        written.await.unwrap_or(Err(CopyError::Interrupted))
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, Vec<Waiting>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Commits up to [`WRITES_MAX`] queued writes. The callers of the remaining writes run the next commit.
    fn commit(&self) {
        let batch = {
            let mut waiting = self.waiting();
            let mut count = 0;
            let fits = |waiting: &&Waiting| {
                count += waiting.writes.len();
                count <= WRITES_MAX
            };
            let fitting = waiting.iter().take_while(fits).count().max(1).min(waiting.len());
            waiting.drain(..fitting).collect::<Vec<_>>()
        };
        let Some(first) = batch.first() else { return };
        let (me, now_ms) = (first.me.clone(), first.now_ms);
        let (mut writes, mut replies) = (Vec::new(), Vec::with_capacity(batch.len()));
        for waiting in batch {
            replies.push((waiting.writes.len(), waiting.reply));
            writes.extend(waiting.writes);
        }
        let mut written = match self.depot.write_at(now_ms, &me, &writes) {
            Ok(written) => Ok(written.into_iter()),
            Err(error) if error.is_full() => Ok(vec![Written::Full; writes.len()].into_iter()),
            Err(error) => Err(CopyError::from(error)),
        };
        for (count, reply) in replies {
            let told = written.as_mut().map(|written| written.by_ref().take(count).collect());
            // A caller that has stopped waiting learns the result by retrying.
            let _ = reply.send(told.map_err(|error| error.clone()));
        }
    }
}

/// Validates a received entry: its content must match its metadata, and its name must belong to the shard.
fn checked(of: &PartOf, orders: &Orders, sent: EntrySent) -> Result<Write, CopyError> {
    let EntrySent { name, entry, content, arrived } = sent;
    let is_here = PartOf::holding(&of.set, &name) == *of;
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
    if !is_here {
        return Err(CopyError::Corrupt);
    }
    Ok(Write { of: of.clone(), orders: orders.clone(), name, entry, content })
}
