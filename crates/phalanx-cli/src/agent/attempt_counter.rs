//! Counts the attempts of a local in-place run that may still free disk space by ending.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_jobs::items::{
    BatchId, ChunkHash, ChunkStore, Content, ContentError, ItemEnd, ItemRun, Launcher, LocalRoute, Pieces,
};

/// A route that has no files. An attempt counts until it begins to store its result, because that may wait for space
/// indefinitely.
#[derive(Default)]
pub(super) struct AttemptCounter {
    /// Each attempt that counts holds a clone.
    running: Arc<()>,
}

impl AttemptCounter {
    pub(super) fn has_running_items(&self) -> bool {
        Arc::strong_count(&self.running) > 1
    }
}

impl LocalRoute for AttemptCounter {
    fn run(self: Arc<Self>, launcher: Arc<dyn Launcher>, mut run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        let running = Mutex::new(Some(self.running.clone()));
        let store = Arc::new(AttemptStore { chunks: run.store, running });
        run.store = store.clone();

        Box::pin(async move {
            let end = launcher.run(run).await;
            store.stop_counting();
            end
        })
    }

    fn read(&self, _: &Content) -> Option<Pieces<'static>> {
        None
    }

    fn release_delivered(&self, _: BatchId, _: &[u64]) {}
}

struct AttemptStore {
    chunks: Arc<dyn ChunkStore>,
    running: Mutex<Option<Arc<()>>>,
}

impl AttemptStore {
    fn stop_counting(&self) {
        *self.running.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl ChunkStore for AttemptStore {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.stop_counting();
        self.chunks.put(chunk)
    }

    fn put_hashed(&self, hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.stop_counting();
        self.chunks.put_hashed(hash, chunk)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        self.chunks.get(hash)
    }

    fn common(&self) -> Option<Arc<dyn ChunkStore>> {
        self.chunks.common()
    }

    fn read_file(&self, content: &Content) -> Option<Pieces<'static>> {
        self.chunks.read_file(content)
    }
}
