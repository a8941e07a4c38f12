//! The store of an attempt that has whole files beside the batch's chunks.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{AttemptFiles, ChunkHash, ChunkStore, Content, ContentError, ItemRun, Pieces};

/// The files of an attempt, which can also be read as streams.
pub(super) trait ExternalFiles: AttemptFiles + 'static {
    /// Returns the bytes of `content`, if it is one of the files.
    fn read(self: Arc<Self>, content: &Content) -> Option<Pieces<'static>>;
}

/// Gives an attempt its `files`.
pub(super) fn attach<F: ExternalFiles>(run: &mut ItemRun, files: Arc<F>) {
    run.files = Some(files.clone());
    run.store = Arc::new(AttemptStore { chunks: run.store.clone(), files });
}

struct AttemptStore<F> {
    chunks: Arc<dyn ChunkStore>,
    files: Arc<F>,
}

impl<F: ExternalFiles> ChunkStore for AttemptStore<F> {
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

    fn read_file(&self, content: &Content) -> Option<Pieces<'static>> {
        self.files.clone().read(content)
    }
}
