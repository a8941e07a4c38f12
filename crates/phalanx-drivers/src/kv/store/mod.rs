//! The worker-side handler of the key-value store.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::Entropy;
use phalanx_jobs::{JobHandler, RequestContext};

use super::class::{Kv, KvError, KvReply, KvRequest};
use super::error::{KvDiskError, KvOpenError};
use super::folder::Folder;
use super::limits::KvLimits;
use super::table::Table;

/// A worker's key-value store. Register it with `.job::<Kv>(KvStore::new(…))`. Any caller that may send
/// requests to the worker can read and write every key.
#[derive(Debug)]
pub struct KvStore {
    /// The in-memory table. Locked for one operation at a time and never across an await.
    table: Arc<Mutex<Table>>,
    /// The directory that persists the store, if any. Locked for the duration of each change.
    folder: Option<Arc<tokio::sync::Mutex<Folder>>>,
}

/// The failure of a change to a persistent store.
enum Refused {
    /// The store rejected the change, and the caller can correct it.
    Own(KvError),
    /// The disk operation failed.
    Disk(KvDiskError),
}

impl KvStore {
    /// Creates an empty in-memory store. `entropy` generates the instance identifier used in versions.
    #[must_use]
    pub fn new(limits: KvLimits, entropy: &dyn Entropy) -> Self {
        Self::over(Table::new(limits.within_ceilings(), entropy.bits64()), None)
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
        let folder = Folder::open(folder.into(), |key, value| table.set(key, value.into()))?;
        Ok(Self::over(table, Some(folder)))
    }

    fn over(table: Table, folder: Option<Folder>) -> Self {
        let folder = folder.map(|folder| Arc::new(tokio::sync::Mutex::new(folder)));
        Self { table: Arc::new(Mutex::new(table)), folder }
    }
}

fn lock(table: &Mutex<Table>) -> MutexGuard<'_, Table> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

fn answer(table: &mut Table, request: KvRequest) -> Result<KvReply, KvError> {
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
fn change(table: &Mutex<Table>, folder: &Folder, request: KvRequest) -> Result<KvReply, Refused> {
    let kept = match &request {
        KvRequest::Put { key, value, condition } => {
            lock(table).may_put(key, value, *condition).map_err(Refused::Own)?;
            folder.keep(key, value)
        }
        KvRequest::Delete { key, condition } => match lock(table).may_delete(key, *condition) {
            Err(error) => return Err(Refused::Own(error)),
            Ok(false) => return Ok(KvReply::Deleted(false)),
            Ok(true) => folder.forget(key),
        },
        _ => Ok(()),
    };
    if let Err(refused @ KvDiskError::Refused(_)) = kept {
        return Err(Refused::Disk(refused));
    }
    let reply = answer(&mut lock(table), request).map_err(Refused::Own)?;
    kept.map(|()| reply).map_err(Refused::Disk)
}

impl JobHandler<Kv> for KvStore {
    async fn request(&self, cx: RequestContext, request: KvRequest) -> Result<KvReply, KvError> {
        let is_change = matches!(request, KvRequest::Put { .. } | KvRequest::Delete { .. });
        let Some(folder) = self.folder.as_ref().filter(|_| is_change) else {
            return answer(&mut lock(&self.table), request);
        };
        // Take the lock asynchronously, so that waiting changes do not occupy threads.
        let (folder, table) = (folder.clone().lock_owned().await, self.table.clone());
        // The blocking work completes even if the caller goes away.
        let changed = cx.blocking(move || change(&table, &folder, request)).await;
        match changed {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(Refused::Own(error))) => Err(error),
            Ok(Err(Refused::Disk(error))) => cx.refuse_because(error.to_string()).await,
            Err(panicked) => cx.refuse_because(panicked.to_string()).await,
        }
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests;
