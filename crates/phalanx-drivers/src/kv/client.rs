//! The client for a worker's key-value store.

use bytes::Bytes;
use phalanx_jobs::{CallError, CallOptions, Reason, WorkerHandle};

use super::class::{Condition, Kv, KvError, KvReply, KvRequest, KvUsage, Page, Version, Versioned};
use super::limits::PAGE_KEYS_MAX;

/// The error of a key-value call. [`CallError::Failed`] holds the store's own error. The other variants
/// indicate whether the change may have been made.
pub type KvCallError = CallError<KvError>;

/// The error for a reply of the wrong kind, which comes from a worker with an incompatible version.
const UNEXPECTED: KvCallError = CallError::Unknown(Reason::Malformed);

/// A client for one worker's key-value store. Cheap to clone. Creating or dropping it has no side effects.
#[derive(Clone)]
pub struct KvClient {
    worker: WorkerHandle,
    /// A handle to the same worker for idempotent requests, which may be retried.
    reader: WorkerHandle,
}

phalanx_base::opaque_debug!(KvClient);

impl KvClient {
    /// Creates a client for the store of `worker`.
    #[must_use]
    pub fn new(worker: WorkerHandle) -> Self {
        let reader = worker.clone().with(CallOptions { idempotent: true, ..CallOptions::default() });
        Self { worker, reader }
    }

    /// Returns a key's value and version, or `None` if the key does not exist. Dropping the future cancels
    /// the request.
    ///
    /// # Errors
    ///
    /// [`CallError`] if the request fails.
    pub async fn get(&self, key: &str) -> Result<Option<Versioned>, KvCallError> {
        match self.reader.request::<Kv>(KvRequest::Get { key: key.to_owned() }).await? {
            KvReply::Value(value) => Ok(value),
            _ => Err(UNEXPECTED),
        }
    }

    /// Sets a value unconditionally. If the future is dropped, the value may or may not be set.
    ///
    /// # Errors
    ///
    /// Same as [`put_if`](Self::put_if).
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<Version, KvCallError> {
        self.put_if(key, value, Condition::Always).await
    }

    /// Atomically sets a value if `condition` holds. If the future is dropped, the value may or may not be
    /// set.
    ///
    /// # Errors
    ///
    /// [`CallError::Failed`] with a [`KvError`] if the store rejected the change. The other variants indicate
    /// whether the value may have been set. After [`CallError::Unknown`], read the key again.
    pub async fn put_if(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        condition: Condition,
    ) -> Result<Version, KvCallError> {
        let request = KvRequest::Put { key: key.to_owned(), value: value.into(), condition };
        match self.worker.request::<Kv>(request).await? {
            KvReply::Put(version) => Ok(version),
            _ => Err(UNEXPECTED),
        }
    }

    /// Removes a key if `condition` holds, and returns whether it existed. If the future is dropped, the key
    /// may or may not be removed.
    ///
    /// # Errors
    ///
    /// Same as [`put_if`](Self::put_if).
    pub async fn delete(&self, key: &str, condition: Condition) -> Result<bool, KvCallError> {
        match self.worker.request::<Kv>(KvRequest::Delete { key: key.to_owned(), condition }).await? {
            KvReply::Deleted(existed) => Ok(existed),
            _ => Err(UNEXPECTED),
        }
    }

    /// Lists one page of the keys that start with `prefix` and sort after `after`. A key that changes between
    /// two pages may or may not appear, but no key appears twice.
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get).
    pub async fn list(&self, prefix: &str, after: Option<&str>) -> Result<Page, KvCallError> {
        let keys_max = u32::try_from(PAGE_KEYS_MAX).unwrap_or(u32::MAX);
        let request =
            KvRequest::List { prefix: prefix.to_owned(), after: after.map(str::to_owned), keys_max };
        match self.reader.request::<Kv>(request).await? {
            KvReply::Page(page) => Ok(page),
            _ => Err(UNEXPECTED),
        }
    }

    /// Returns the store's usage and limits.
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get).
    pub async fn usage(&self) -> Result<KvUsage, KvCallError> {
        match self.reader.request::<Kv>(KvRequest::Usage).await? {
            KvReply::Usage(usage) => Ok(usage),
            _ => Err(UNEXPECTED),
        }
    }
}
