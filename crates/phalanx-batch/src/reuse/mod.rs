//! The result cache, from which an unchanged item takes its earlier result.
//!
//! `key` defines when two items are equal, and `entries` reads and writes results in a [`ResultStore`]. The scheduler
//! looks up each item before it grants it. Every failure of the cache is a miss.

mod entries;
mod key;
mod occurrences;
mod settings;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{BatchId, ChunkStore, Content, ItemEnd};

pub(crate) use self::entries::{CacheEntry, Found, ResultCache};
pub(crate) use self::key::Recipe;
pub(crate) use self::occurrences::Occurrences;
pub use self::settings::{CacheSalt, DryRun, ItemKeys, Refresh, RefreshId, WorkIdentity};
pub(crate) use self::settings::{CachedCount, Execution, Hit};
use crate::model::Spec;

/// The hash of everything that determines an item's result.
pub type ResultKey = [u8; 32];

/// The batch on whose behalf a [`ResultStore`] is used.
pub struct ResultScope {
    /// The batch's ID.
    pub batch: BatchId,
    /// The batch's chunks.
    pub chunks: Arc<dyn ChunkStore>,
    pub(crate) holder: BatchId,
    pub(crate) owner: String,
}

phalanx_base::opaque_debug!(ResultScope);

/// An encoded entry of a [`ResultStore`].
#[derive(Clone)]
pub struct StoredResult {
    /// The entry, with its checksum.
    pub bytes: Bytes,
    /// Whether a hit must write the entry again to delay its expiry.
    pub needs_renewal: bool,
}

phalanx_base::opaque_debug!(StoredResult);

/// The storage of cached results. It may lose any entry or file, unless a batch has already restored it.
pub trait ResultStore: Send + Sync {
    /// Returns further bytes that all keys of a batch cover, or `None` if they are unknown.
    fn context<'a>(&'a self, _spec: &'a Spec) -> BoxFuture<'a, Option<Vec<u8>>> {
        Box::pin(async { Some(Vec::new()) })
    }

    /// Returns whether the store serves a file of a running batch itself, so that the batch has no chunks for it.
    fn serves(&self, _content: &Content) -> bool {
        false
    }

    /// Returns the entries of the first `keys`, up to a size limit. The list is empty if the store is unavailable.
    fn read<'a>(
        &'a self,
        scope: &'a ResultScope,
        keys: Vec<ResultKey>,
    ) -> BoxFuture<'a, Vec<Option<StoredResult>>>;

    /// Adds or replaces entries. An empty entry removes the earlier one, which must work on a full disk.
    fn write<'a>(&'a self, scope: &'a ResultScope, entries: Vec<(ResultKey, Bytes)>) -> BoxFuture<'a, ()>;

    /// Adds the files of a batch's results to the store. Returns for each result whether it is complete there.
    fn keep<'a>(&'a self, scope: &'a ResultScope, ends: Vec<&'a ItemEnd>) -> BoxFuture<'a, Vec<bool>>;

    /// Verifies the files of cached results, and gives them to a batch. Returns for each result whether that worked.
    fn restore<'a>(&'a self, scope: &'a ResultScope, ends: Vec<&'a ItemEnd>) -> BoxFuture<'a, Vec<bool>>;
}

/// Returns the contents of a success that have chunks, or `None` if its list of files is unreadable.
pub async fn stored_contents(end: &ItemEnd, store: &dyn ChunkStore) -> Option<Vec<Content>> {
    let mut contents: Vec<_> =
        end.read_files(store).map_ok(|(file, _)| file.content).try_collect().await.ok()?;
    contents.extend([end.output.clone(), end.log.clone()].into_iter().chain(end.listings()));
    contents.retain(|content| matches!(content, Content::Stored { .. }) && !content.is_external());
    Some(contents)
}
