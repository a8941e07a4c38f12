//! Saves the map as a snapshot file, and restores it from one.
//!
//! A file moves in many requests. Between two of them, the node keeps the transfer under a *cursor*, which is valid
//! for one use. A repeated or reordered request therefore fails instead of corrupting the transfer.

mod format;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use tokio::sync::oneshot;

pub use format::{SnapshotDecoder, SnapshotEncoder, SnapshotInfo};

use crate::command::{Command, Restore, RestoreRules};
use crate::error::{Obstacle, StateError};
use crate::handle::Consensus;
use crate::network::CHUNK_BYTES;
use crate::storage::restore::Entries;
use crate::storage::{self, Storage};
use crate::transaction::weight;

/// How long a cursor stays valid. An open download keeps the database from reusing its pages.
const CURSOR_LIFETIME: Duration = Duration::from_secs(60);

/// The number of waiting transfers at which a node refuses new ones.
const TRANSFERS_MAX: usize = 16;

/// An error saving or restoring a snapshot. The state is unchanged, except after [`StateError::Unknown`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The file does not start like a snapshot.
    #[error("the file is not a Phalanx snapshot; use a file that `phalanx snapshot save` has written")]
    NotASnapshot,
    /// The file has this format number, which only a later version reads.
    #[error(
        "the snapshot has format {0}, and this version reads formats up to {known}; upgrade the CLI and the control \
         nodes",
        known = format::FORMAT
    )]
    LaterFormat(u32),
    /// The file ends before its checksum.
    #[error("the snapshot is truncated; copy the file again, or use another snapshot")]
    Truncated,
    /// The file is invalid for this reason.
    #[error("the snapshot is corrupt ({0}); copy the file again, or use another snapshot")]
    Corrupt(&'static str),
    /// The file comes from the cluster with this name.
    #[error("the snapshot comes from another cluster, {0:?}; pass --force to restore it into this one")]
    OtherCluster(String),
    /// The file uses a feature that the cluster lacks, as this text explains.
    #[error("the cluster cannot restore this snapshot: {0}")]
    Unsupported(String),
    /// The restored state would exceed this quota.
    #[error("the restored state would exceed the quota of {0} bytes; raise the quota on all control nodes")]
    QuotaExceeded(u64),
    /// The cursor or the staged entries are gone.
    #[error(
        "the transfer of the snapshot has expired, or a restart, a failover or another restore has interrupted \
         it; run the command again"
    )]
    Interrupted,
    /// The node has too many unfinished transfers.
    #[error("this node has {TRANSFERS_MAX} unfinished snapshot transfers; retry in a minute")]
    Busy,
    /// The state could not be read or changed.
    #[error(transparent)]
    State(#[from] StateError),
}

/// A node's waiting transfers by cursor. Dropping the sender ends the timer of the cursor.
#[derive(Clone, Default)]
pub(crate) struct Transfers(Arc<Mutex<SortedMap<u64, Waiting>>>);

type Waiting = (Transfer, oneshot::Sender<()>);

enum Transfer {
    Download(Box<Download>),
    Upload(Box<Upload>),
}

struct Download {
    /// `None` if the node has no state.
    entries: Option<Entries>,
    encoder: SnapshotEncoder,
}

impl Download {
    /// Returns the next bytes of the file, and the rest of the download unless they are the last. The file gets only the
    /// entries that `select` accepts. Blocks.
    fn advance(
        mut self: Box<Self>,
        mut select: impl FnMut(&str, &[u8]) -> bool,
    ) -> storage::Result<(Vec<u8>, Option<Box<Self>>)> {
        let Self { entries, encoder } = &mut *self;
        let has_more = match entries {
            Some(entries) => {
                entries.visit(|key, value| !select(key, value) || encoder.entry(key, value) < CHUNK_BYTES)?
            }
            None => false,
        };
        Ok(if has_more { (self.encoder.take(), Some(self)) } else { (self.encoder.finish(), None) })
    }
}

/// Writes a replica that is about to be discarded to a snapshot file. Returns the file's location, which is empty if
/// the node has no disk. Blocks.
pub(crate) fn save_replica(storage: &Storage, cluster: &str, unix_ms: u64) -> storage::Result<String> {
    let (disk, entries) =
        (storage.disk()?, storage.read(|reader| Entries::open_unverified(reader).map(Some))?);
    let Some(revision) = entries.as_ref().map(|entries| entries.revision).filter(|_| disk.is_durable())
    else {
        return Ok(String::new());
    };
    let mut rest =
        Some(Box::new(Download { entries, encoder: SnapshotEncoder::new(cluster, unix_ms, revision) }));
    let mut chunks = std::iter::from_fn(|| {
        let advanced = rest.take()?.advance(|_, _| true).map_err(std::io::Error::other);
        Some(advanced.map(|(bytes, download)| {
            rest = download;
            bytes
        }))
    });
    Ok(disk.save(&format!("discarded-{unix_ms}-{revision}.snapshot"), &mut chunks)?)
}

struct Upload {
    decoder: SnapshotDecoder,
    /// The cluster from which the file must come.
    cluster: Option<String>,
    /// The next chunk for the log.
    chunk: Restore,
    /// The weight of that chunk, and of all entries so far.
    chunk_bytes: usize,
    bytes: u64,
}

impl Transfers {
    fn lock(&self) -> MutexGuard<'_, SortedMap<u64, Waiting>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, cursor: u64) -> Option<Transfer> {
        self.lock().remove(&cursor).map(|(transfer, _)| transfer)
    }

    fn check_capacity(&self) -> Result<(), SnapshotError> {
        if self.lock().len() < TRANSFERS_MAX { Ok(()) } else { Err(SnapshotError::Busy) }
    }
}

impl Consensus {
    /// Takes a snapshot of the local replica, without claims. Returns the cursor for
    /// [`read_snapshot`](Self::read_snapshot). Call [`catch_up`](Self::catch_up) first to make it linearizable.
    ///
    /// # Errors
    /// Returns [`SnapshotError`] if the replica cannot be read, or the node is busy.
    pub async fn start_save(&self, cluster: &str) -> Result<u64, SnapshotError> {
        self.transfers.check_capacity()?;
        let entries = self.read(|reader| Entries::open(reader).map(Some)).await?;
        let revision = entries.as_ref().map_or(0, |entries| entries.revision);
        let encoder = SnapshotEncoder::new(cluster, (self.shared.unix_ms)(), revision);
        Ok(self.park(Transfer::Download(Box::new(Download { entries, encoder }))))
    }

    /// Returns the next bytes of a snapshot file, and the next cursor unless they are the last. Passes each entry to
    /// `select` on another thread, and omits those that it rejects.
    ///
    /// # Errors
    /// Returns [`SnapshotError`] if the cursor is invalid, or the replica cannot be read.
    pub async fn read_snapshot(
        &self,
        cursor: u64,
        select: impl FnMut(&str, &[u8]) -> bool + Send + 'static,
    ) -> Result<(Vec<u8>, Option<u64>), SnapshotError> {
        let Some(Transfer::Download(download)) = self.transfers.take(cursor) else {
            return Err(SnapshotError::Interrupted);
        };
        let read = self.shared.storage.run(|_| download.advance(select)).await;
        let (bytes, rest) = read.map_err(|error| StateError::Storage(error.to_string()))?;
        Ok((bytes, rest.map(|download| self.park(Transfer::Download(download)))))
    }

    /// Starts a restore from a file of the cluster `cluster`, or of any. Returns the cursor for
    /// [`stage_snapshot`](Self::stage_snapshot).
    ///
    /// # Errors
    /// Returns [`SnapshotError::Busy`] if the node has too many transfers.
    pub fn start_restore(&self, cluster: Option<String>) -> Result<u64, SnapshotError> {
        self.transfers.check_capacity()?;
        let chunk =
            Restore { id: self.shared.entropy.bits64(), number: 0, entries: Vec::new(), finish: None };
        let upload = Upload { decoder: SnapshotDecoder::default(), cluster, chunk, chunk_bytes: 0, bytes: 0 };
        Ok(self.park(Transfer::Upload(Box::new(upload))))
    }

    /// Adds the next bytes of a snapshot file, and returns the next cursor. The map does not change. `check` returns the
    /// reason why an entry cannot be restored.
    ///
    /// # Errors
    /// Returns [`SnapshotError`] if the file or the cursor is invalid, or the entries were not staged.
    pub async fn stage_snapshot(
        &self,
        cursor: u64,
        bytes: &[u8],
        check: impl Fn(&str, &[u8]) -> Result<(), String>,
    ) -> Result<u64, SnapshotError> {
        let mut upload = self.upload(cursor)?;
        let entries: Vec<(String, Bytes)> = upload.decoder.push(bytes)?;
        if let (Some(info), Some(cluster)) = (upload.decoder.header(), &upload.cluster)
            && info.cluster != *cluster
        {
            return Err(SnapshotError::OtherCluster(info.cluster.clone()));
        }
        for (key, value) in entries {
            check(&key, &value).map_err(SnapshotError::Unsupported)?;

            let weight = weight(&key, &value);
            upload.bytes += weight as u64;
            if upload.bytes > self.shared.quota() {
                return Err(SnapshotError::QuotaExceeded(self.shared.quota()));
            }
            if upload.chunk_bytes > 0 && upload.chunk_bytes + weight > CHUNK_BYTES {
                let next = Restore {
                    number: upload.chunk.number + 1,
                    entries: Vec::new(),
                    finish: None,
                    ..upload.chunk
                };
                match self.commit_chunk(std::mem::replace(&mut upload.chunk, next)).await {
                    Err(SnapshotError::State(StateError::Unknown)) => return Err(SnapshotError::Interrupted),
                    result => result?,
                };
                upload.chunk_bytes = 0;
            }
            upload.chunk_bytes += weight;
            upload.chunk.entries.push((key, value));
        }
        Ok(self.park(Transfer::Upload(upload)))
    }

    /// Replaces the map with a complete, verified file in one step. Returns the file's description, and the
    /// revision of the restored keys.
    ///
    /// # Errors
    /// Returns [`SnapshotError`] if the file is incomplete, or the restore was not committed.
    pub async fn finish_restore(
        &self,
        cursor: u64,
        rules: RestoreRules,
    ) -> Result<(SnapshotInfo, u64), SnapshotError> {
        let Upload { decoder, chunk, .. } = *self.upload(cursor)?;
        let info = decoder.finish()?;
        let revision = self.commit_chunk(Restore { finish: Some((info.revision, rules)), ..chunk }).await?;
        if let Some(command) = self.overrule() {
            // The map has changed, so only a repeated restore completes this one.
            self.execute(command).await.map_err(|_| StateError::Unknown)?;
        }
        // A login that has refused this history accepts it once the driver has published the restore.
        self.shared.wake.notify_one();
        Ok((info, revision))
    }

    fn upload(&self, cursor: u64) -> Result<Box<Upload>, SnapshotError> {
        match self.transfers.take(cursor) {
            Some(Transfer::Upload(upload)) => Ok(upload),
            _ => Err(SnapshotError::Interrupted),
        }
    }

    async fn commit_chunk(&self, chunk: Restore) -> Result<u64, SnapshotError> {
        if self.local_status().obstacle == Some(Obstacle::NoState) {
            // If another node has state, the chunk goes to that node's group instead.
            let _ = self.create().await;
        }
        self.execute(Command::Restore(chunk)).await.map_err(|error| match error {
            StateError::ConditionFailed { .. } => SnapshotError::Interrupted,
            StateError::QuotaExceeded { quota } => SnapshotError::QuotaExceeded(quota),
            error => error.into(),
        })
    }

    /// Keeps a transfer until its next request, and returns its cursor.
    fn park(&self, transfer: Transfer) -> u64 {
        let (cursor, (sender, taken)) = (self.shared.entropy.bits64(), oneshot::channel());
        let transfers = self.transfers.clone();
        transfers.lock().insert(cursor, (transfer, sender));
        self.spawn(async move {
            if tokio::time::timeout(CURSOR_LIFETIME, taken).await.is_err() {
                transfers.take(cursor);
            }
        });
        cursor
    }
}
