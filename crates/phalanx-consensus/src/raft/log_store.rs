//! The log storage of openraft. Writes queue up while the disk is busy, and then share one sync.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftLogReader};

use super::types::{self, Types};
use crate::command::LogEntry;
use crate::network::CHUNK_BYTES;
use crate::rules::group::Position;
use crate::rules::history::{Boundary, Outline, current};
use crate::storage::log::{self, LogWrite};
use crate::storage::{Storage, StorageError};

/// The weight of the synced entries that stay in memory, for replicating and applying them.
const CACHED_BYTES: usize = 1 << 20;

/// A handle to the log. Cheap to clone.
#[derive(Clone)]
pub(super) struct LogStore {
    storage: Storage,
    tail: Arc<Mutex<Tail>>,
    appended: Arc<AtomicU64>,
}

/// The part of the log that is in memory.
#[derive(Default)]
struct Tail {
    state: log::LogState,
    /// The last entries, including all that are not synced yet.
    entries: VecDeque<LogEntry>,
    bytes: usize,
    /// The entries that may start an epoch, including all that are not applied yet.
    boundaries: Vec<(Position, Boundary)>,
    queue: Vec<(LogWrite, IOFlushed<Types>)>,
    is_flushing: bool,
}

impl Tail {
    fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        self.entries.retain(|entry| keep(entry.position.index));
        self.boundaries.retain(|(position, _)| keep(position.index));
        self.bytes = self.entries.iter().map(LogEntry::weight).sum();
    }

    /// Drops old entries that the queue no longer holds, and that are therefore synced.
    fn trim(&mut self) {
        let unsynced = self.queue.iter().filter_map(|(write, _)| match write {
            LogWrite::Append(entries) => Some(entries.first()?.position.index),
            _ => None,
        });
        let unsynced = unsynced.min().unwrap_or(u64::MAX);
        while self.bytes > CACHED_BYTES
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.position.index < unsynced)
        {
            self.bytes -= entry.weight();
        }
    }
}

impl LogStore {
    pub(super) async fn open(storage: Storage) -> Result<Self, StorageError> {
        let start = storage.header().borrow().applied.map_or(0, |applied| applied.index);
        let read = move |reader: &_| Ok((log::state(reader)?, log::boundaries(reader, start)?));
        let (state, boundaries) = storage.run(move |storage| storage.read_log(read)).await?;
        let tail = Arc::new(Mutex::new(Tail { state, boundaries, ..Tail::default() }));
        Ok(Self { storage, tail, appended: Arc::default() })
    }

    /// Returns whether the log has never had an entry.
    pub(super) fn is_blank(&self) -> bool {
        self.tail().state.last.is_none()
    }

    /// Returns the epochs of the whole log, and the index up to which it is applied.
    pub(super) fn outline(&self) -> (Outline, Option<u64>) {
        let tail = self.tail();
        let header = self.storage.header().borrow().clone();
        // Until its first snapshot, a new member has the replica of an earlier group.
        let Some(Position { index: applied, .. }) = header.applied else { return Default::default() };
        let mut history = header.history.clone();
        for (position, boundary) in tail.boundaries.iter().filter(|(position, _)| position.index > applied) {
            history.push(*position, *boundary, 0);
        }
        let end = tail.state.last.map_or(applied, |last| last.index.max(applied));
        (Outline { epochs: current(&history.epochs).to_vec(), end, is_abridged: false }, Some(applied))
    }

    /// Returns the counter of appended bytes.
    pub(super) fn appended(&self) -> Arc<AtomicU64> {
        self.appended.clone()
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(&self, write: LogWrite, synced: IOFlushed<Types>) {
        let mut tail = self.tail();
        if let LogWrite::Append(entries) = &write {
            let bytes: usize = entries.iter().map(LogEntry::weight).sum();
            self.appended.fetch_add(bytes as u64, Ordering::Relaxed);
            tail.bytes += bytes;
            tail.boundaries
                .extend(entries.iter().filter_map(|entry| Some((entry.position, entry.boundary()?))));
            tail.entries.extend(entries.iter().cloned());
            tail.state.last = entries.last().map(|entry| entry.position).or(tail.state.last);
        }
        tail.queue.push((write, synced));
        if !std::mem::replace(&mut tail.is_flushing, true) {
            drop(tail);
            let log = self.clone();
            drop(self.storage.run_write(move |_| {
                while log.flush() {}
                Ok(())
            }));
        }
    }

    /// Syncs the queued writes. Returns false if there were none. Blocks.
    fn flush(&self) -> bool {
        let queue = {
            let mut tail = self.tail();
            tail.trim();
            tail.is_flushing = !tail.queue.is_empty();
            std::mem::take(&mut tail.queue)
        };
        if queue.is_empty() {
            return false;
        }
        let (writes, callbacks): (_, Vec<_>) = queue.into_iter().unzip();
        let result = self.storage.write_log(writes);
        for synced in callbacks {
            synced.io_completed(result.clone().map_err(io::Error::other));
        }
        true
    }

    async fn write(&self, write: LogWrite) -> io::Result<()> {
        let (sender, synced) = Types::oneshot();
        self.enqueue(write, IOFlushed::signal(sender));
        synced.await.map_err(io::Error::other)?
    }

    /// Returns the entries in `range`, or its first ones once they weigh at least `bytes_max`.
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<EntryOf<Types>>> {
        let (first_cached, mut cached) = {
            let tail = self.tail();
            let first = tail.entries.front().map_or(u64::MAX, |entry| entry.position.index);
            let skipped = usize::try_from(range.start.saturating_sub(first)).unwrap_or(usize::MAX);
            let cached =
                tail.entries.iter().skip(skipped).take_while(|entry| entry.position.index < range.end);
            (first, limit(cached.cloned(), bytes_max))
        };
        if range.start < first_cached && !range.is_empty() {
            let range = range.start..range.end.min(first_cached);
            let read = move |storage: &Storage| {
                storage
                    .read_log(|reader| log::entries(reader, range, bytes_max))
                    .inspect_err(|error| storage.fail(error))
            };
            let stored = self.storage.run(read).await.map_err(io::Error::other)?;
            cached = limit(stored.into_iter().chain(cached), bytes_max);
        }
        Ok(cached.into_iter().map(types::entry).collect())
    }
}

/// Takes entries until they weigh at least `bytes_max`.
fn limit(entries: impl Iterator<Item = LogEntry>, bytes_max: usize) -> Vec<LogEntry> {
    let mut bytes = 0;
    let has_room = |entry: &LogEntry| {
        let before = bytes;
        bytes += entry.weight();
        before < bytes_max
    };
    entries.take_while(has_room).collect()
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match range.end_bound() {
        Bound::Included(end) => start..end.saturating_add(1),
        Bound::Excluded(end) => start..*end,
        Bound::Unbounded => start..u64::MAX,
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        self.read(half_open(&range), usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<EntryOf<Types>>> {
        self.read(start..end, CHUNK_BYTES).await
    }

    /// Reads in chunks, because a member that catches up applies its whole log through one stream.
    async fn entries_stream<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<EntryOf<Types>>> + Send {
        let chunks = stream::try_unfold((self.clone(), half_open(&range)), |(log, range)| async move {
            let entries = log.read(range.clone(), CHUNK_BYTES).await?;
            let rest = entries.last().map(|last| last.log_id.index + 1..range.end);
            io::Result::Ok(rest.map(|rest| (stream::iter(entries.into_iter().map(Ok)), (log, rest))))
        });
        Box::pin(chunks.try_flatten())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.tail().state.vote.map(types::vote))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log::LogState { purged, last, .. } = self.tail().state;
        Ok(LogState { last_purged_log_id: purged.map(types::log_id), last_log_id: last.map(types::log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let vote = types::ballot(*vote);
        self.write(LogWrite::Vote(vote)).await?;
        self.tail().state.vote = Some(vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, synced: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>, IntoIter: Send> + Send,
    {
        self.enqueue(LogWrite::Append(entries.into_iter().map(types::log_entry).collect()), synced);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let last = last.map(types::position);
        let start = last.map_or(0, |last| last.index + 1);
        self.write(LogWrite::Truncate(start)).await?;
        let mut tail = self.tail();
        tail.retain(|index| index < start);
        if tail.state.last.is_some_and(|old| old.index >= start) {
            tail.state.last = last.max(tail.state.purged);
        }
        Ok(())
    }

    async fn purge(&mut self, purged: LogIdOf<Types>) -> io::Result<()> {
        let purged = types::position(purged);
        self.write(LogWrite::Purge(purged)).await?;
        let mut tail = self.tail();
        tail.retain(|index| index > purged.index);
        tail.state.purged = Some(purged);
        tail.state.last = tail.state.last.filter(|last| last.index > purged.index).or(Some(purged));
        Ok(())
    }
}
