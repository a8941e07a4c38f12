//! The worker-side handler of the key-value store.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::Entropy;
use phalanx_jobs::{JobHandler, RequestContext};

use super::class::{Kv, KvError, KvReply, KvRequest};
use super::directory::Directory;
use super::error::{KvDiskError, KvOpenError};
use super::limits::KvLimits;
use super::table::Table;

/// A worker's key-value store. Register it with `.job::<Kv>(KvStore::new(…))`. Any caller that may send
/// requests to the worker can read and write every key.
#[derive(Debug)]
pub struct KvStore {
    /// The in-memory table. Locked for one operation at a time and never across an await.
    table: Arc<Mutex<Table>>,
    /// The directory that persists the store, if any. Locked for the duration of each change.
    directory: Option<Arc<tokio::sync::Mutex<Directory>>>,
}

/// The failure of a change to a persistent store.
enum ChangeError {
    /// The store rejected the change, and the caller can correct it.
    Rejected(KvError),
    /// The disk operation failed.
    Disk(KvDiskError),
}

impl KvStore {
    /// Creates an empty in-memory store. `entropy` generates the instance identifier used in versions.
    #[must_use]
    pub fn new(limits: KvLimits, entropy: &dyn Entropy) -> Self {
        Self::from_parts(Table::new(limits.within_ceilings(), entropy.bits64()), None)
    }

    /// Opens a store that is persisted in a directory and loads its contents. The directory is created if
    /// necessary and locked against other processes. Each change is on disk before it is acknowledged.
    ///
    /// Existing data is kept even if it exceeds `limits`. In that case only changes that respect the limits
    /// are accepted. All values get new versions, so no version from an earlier process matches.
    ///
    /// # Errors
    ///
    /// [`KvOpenError`] if the directory or one of its files cannot be read. The stored data is unchanged.
    pub fn open(
        folder: impl Into<PathBuf>,
        limits: KvLimits,
        entropy: &dyn Entropy,
    ) -> Result<Self, KvOpenError> {
        let mut table = Table::new(limits.within_ceilings(), entropy.bits64());
        let folder = Directory::open(folder.into(), |key, value| table.set(key, value.into()))?;
        Ok(Self::from_parts(table, Some(folder)))
    }

    fn from_parts(table: Table, directory: Option<Directory>) -> Self {
        let directory = directory.map(|directory| Arc::new(tokio::sync::Mutex::new(directory)));
        Self { table: Arc::new(Mutex::new(table)), directory }
    }
}

fn lock(table: &Mutex<Table>) -> MutexGuard<'_, Table> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

fn apply(table: &mut Table, request: KvRequest) -> Result<KvReply, KvError> {
    match request {
        KvRequest::Get { key } => Ok(KvReply::Value(table.get(&key))),
        KvRequest::Put { key, value, condition } => table.put(&key, value, condition).map(KvReply::Put),
        KvRequest::Delete { key, condition } => table.delete(&key, condition).map(KvReply::Deleted),
        KvRequest::List { prefix, after, keys_max } => {
            Ok(KvReply::Page(table.list(&prefix, after.as_deref(), keys_max)))
        }
        KvRequest::Usage => Ok(KvReply::Usage(table.usage())),
    }
}

/// Applies a change to the directory and then to the table, so that readers see only what a restart would
/// find. The caller must exclude other changes.
fn apply_persistent(
    table: &Mutex<Table>,
    directory: &Directory,
    request: KvRequest,
) -> Result<KvReply, ChangeError> {
    let persisted = match &request {
        KvRequest::Put { key, value, condition } => {
            lock(table).check_put(key, value, *condition).map_err(ChangeError::Rejected)?;
            directory.put(key, value)
        }
        KvRequest::Delete { key, condition } => match lock(table).check_delete(key, *condition) {
            Err(error) => return Err(ChangeError::Rejected(error)),
            Ok(false) => return Ok(KvReply::Deleted(false)),
            Ok(true) => directory.delete(key),
        },
        _ => Ok(()),
    };
    if let Err(refused @ KvDiskError::Refused(_)) = persisted {
        return Err(ChangeError::Disk(refused));
    }
    let reply = apply(&mut lock(table), request).map_err(ChangeError::Rejected)?;
    persisted.map(|()| reply).map_err(ChangeError::Disk)
}

impl JobHandler<Kv> for KvStore {
    async fn request(&self, cx: RequestContext, request: KvRequest) -> Result<KvReply, KvError> {
        let is_change = matches!(request, KvRequest::Put { .. } | KvRequest::Delete { .. });
        let Some(directory) = self.directory.as_ref().filter(|_| is_change) else {
            return apply(&mut lock(&self.table), request);
        };
        // Take the lock asynchronously, so that waiting changes do not occupy threads.
        let (directory, table) = (directory.clone().lock_owned().await, self.table.clone());
        // The blocking work completes even if the caller goes away.
        let changed = cx.blocking(move || apply_persistent(&table, &directory, request)).await;
        match changed {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(ChangeError::Rejected(error))) => Err(error),
            Ok(Err(ChangeError::Disk(error))) => cx.refuse_because(error.to_string()).await,
            Err(panicked) => cx.refuse_because(panicked.to_string()).await,
        }
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests;
