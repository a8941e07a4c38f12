//! Reads and writes the trees of results on a control node, and distinguishes temporary errors from permanent ones.

use std::sync::OnceLock;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore, ContentError};

use crate::model::Spec;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::store::Files;

/// The chunks of a batch, and the first error in transferring them.
pub(crate) struct TreeStore<'a> {
    files: &'a Files,
    holder: BatchId,
    data_set: Option<&'a str>,
    error: OnceLock<BatchError>,
}

impl<'a> TreeStore<'a> {
    pub(crate) fn new(files: &'a Files, id: BatchId, spec: &'a Spec) -> Self {
        Self { files, holder: spec.group_id(id), data_set: spec.data_set.as_deref(), error: OnceLock::new() }
    }

    pub(super) fn of_artifact(files: &'a Files, holder: BatchId) -> Self {
        Self { files, holder, data_set: None, error: OnceLock::new() }
    }

    /// Returns whether a read has failed because no node has the chunk.
    pub(super) fn has_lost_chunk(&self) -> bool {
        self.error.get().is_some_and(|error| error.kind() == BatchErrorKind::Storage)
    }

    /// Returns the cause of a reader's or a writer's error. If no transfer has failed, the tree itself is invalid.
    pub(crate) fn explain(&self, error: ContentError) -> BatchError {
        self.error.get().cloned().unwrap_or_else(|| BatchError::new(BatchErrorKind::Storage, error))
    }
}

impl ChunkStore for TreeStore<'_> {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(async move {
            let stored = self.files.put(self.holder, self.data_set, chunk).await;
            stored.map_err(|error| ContentError(self.error.get_or_init(|| error).to_string()))
        })
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move {
            let chunk = self.files.get(self.holder, self.data_set, hash).await;
            chunk.map_err(|error| ContentError(self.error.get_or_init(|| error).to_string()))
        })
    }
}
