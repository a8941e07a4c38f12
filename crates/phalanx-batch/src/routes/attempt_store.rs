//! The store of an attempt whose input files have no chunks, because they are on a shared file system or in S3.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{ChunkHash, ChunkStore, ContentError, WholeFiles};

pub(crate) struct AttemptStore {
    pub(crate) chunks: Arc<dyn ChunkStore>,
    pub(crate) inputs: Arc<dyn WholeFiles>,
}

impl ChunkStore for AttemptStore {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.chunks.put(chunk)
    }

    fn put_hashed(&self, hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.chunks.put_hashed(hash, chunk)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        self.chunks.get(hash)
    }

    // Uploads bypass the whole files, so that the worker's cache keeps them.
    fn common(&self) -> Option<Arc<dyn ChunkStore>> {
        Some(self.chunks.common().unwrap_or_else(|| self.chunks.clone()))
    }

    fn whole_files(&self) -> Option<Arc<dyn WholeFiles>> {
        Some(self.inputs.clone())
    }
}
