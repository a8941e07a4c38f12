//! The fields of specs, results and totals that belong to the result cache.

use phalanx_base::extensions::Extension;
use phalanx_jobs::items::BatchId;
use serde::{Deserialize, Serialize};

use crate::model::{ItemResult, Spec, Totals};

/// Turns the result cache on. Only batches with the same salt share results.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheSalt([u8; 32]);

/// Makes the scheduler cancel each item that has no cached result, instead of running it.
#[derive(Debug, Serialize, Deserialize)]
pub struct DryRun;

/// Makes every item run, and replace its cached result.
#[derive(Debug, Serialize, Deserialize)]
pub struct Refresh;

/// Names a refresh. A batch with this field adds it to the results that it caches, and reuses only results that have it, so
/// that it can finish an interrupted refresh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshId(pub u64);

/// Makes the last value of each item its key, and leaves the uploads to the salt. Python needs this, because equal
/// calls have different pickles.
#[derive(Debug, Serialize, Deserialize)]
pub struct ItemKeys;

/// A client's hash of everything that a named batch computes, by which a later run recognizes the batch.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkIdentity(String);

/// Marks a result that comes from the cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct Hit;

/// Identifies the run of an item that has produced a cached result.
#[derive(Serialize, Deserialize)]
pub(crate) struct Execution(pub(crate) u128);

/// The number of successes that come from the cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct CachedCount(u64);

impl CacheSalt {
    /// Hashes a text of any length. The default is the empty one.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self(blake3::hash(text.as_bytes()).into())
    }
}

impl Extension for CacheSalt {
    const TAG: u16 = 6;
    const IS_CRITICAL: bool = true;
}

impl Extension for DryRun {
    const TAG: u16 = 7;
    const IS_CRITICAL: bool = true;
}

impl Extension for Refresh {
    const TAG: u16 = 26;
    const IS_CRITICAL: bool = true;
}

impl Extension for RefreshId {
    const TAG: u16 = 39;
    const IS_CRITICAL: bool = false;
}

impl Execution {
    /// Returns the execution of an item that has run in `batch`.
    pub(crate) fn of_item(batch: BatchId, index: u64) -> Self {
        Self::of_bytes([batch.0, index].map(u64::to_le_bytes).as_flattened())
    }

    pub(super) fn of_bytes(bytes: &[u8]) -> Self {
        let hash = blake3::hash(bytes);
        Self(u128::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at])))
    }
}

impl Extension for Execution {
    const TAG: u16 = 14;
    const IS_CRITICAL: bool = false;
}

impl Extension for ItemKeys {
    const TAG: u16 = 19;
    const IS_CRITICAL: bool = true;
}

impl Extension for WorkIdentity {
    const TAG: u16 = 20;
    const IS_CRITICAL: bool = false;
}

impl Extension for Hit {
    const TAG: u16 = 5;
    const IS_CRITICAL: bool = false;
}

impl Extension for CachedCount {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

impl Spec {
    /// Returns whether the batch uses the result cache.
    #[must_use]
    pub fn is_cached(&self) -> bool {
        self.has::<CacheSalt>()
    }

    /// Returns why the batch cannot use the cache, if it asks for it.
    #[must_use]
    pub fn cache_conflict(&self) -> Option<&'static str> {
        let command = self.is_cached().then(|| self.command().unwrap_or_default())?;
        if self.input_root().is_some() {
            Some("the cache cannot notice changes of files that are not copied: remove `no-copy`")
        } else if command.directory.is_some() {
            Some(
                "the cache cannot notice changes in a working directory: replace `cwd` by `upload` or `share`",
            )
        } else if command.image.is_some_and(|it| !it.contains("@sha256:") && !it.starts_with("sha256:")) {
            Some("the cache cannot notice that an image's tag has moved: use IMAGE@sha256:DIGEST")
        } else {
            self.data_set.as_ref().map(|_| "the cache cannot keep the files of a data set: remove `data`")
        }
    }
}

impl ItemResult {
    /// Returns the execution that has produced this result of `batch`.
    pub(crate) fn execution(&self, batch: BatchId) -> Execution {
        self.end.fields.get().ok().flatten().unwrap_or_else(|| Execution::of_item(batch, self.index))
    }

    /// Returns whether the result comes from the cache. Its `worker` is then the scheduler.
    #[must_use]
    pub fn is_cached(&self) -> bool {
        matches!(self.end.fields.get(), Ok(Some(Hit)))
    }
}

impl Totals {
    /// Returns the number of successes that come from the cache.
    #[must_use]
    pub fn cached(&self) -> u64 {
        self.fields.get().ok().flatten().map_or(0, |CachedCount(count)| count)
    }

    /// Returns the number of successes that workers have computed, and that `busy_us` therefore includes.
    #[must_use]
    pub fn computed(&self) -> u64 {
        self.succeeded.saturating_sub(self.cached())
    }

    pub(crate) fn add_cached(&mut self, count: u64) {
        if count > 0 {
            // The other fields are bounded, and leave space for one number.
            let _ = self.fields.set(&CachedCount(self.cached() + count));
        }
    }
}
