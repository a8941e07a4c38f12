//! Reads the input files of a worker's queued items into memory, from where their attempts take them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, ready};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, ChunkHash, ChunkStore, Content, ContentError, InputRequest, Launcher,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use super::runner::Fetch;

/// The limits on the files of all items, and of one.
const BYTES_MAX: usize = 32 << 20;
const ITEM_BYTES_MAX: u64 = 16 << 20;

/// The number of an item's files that are fetched at once.
const FILES_IN_FLIGHT: usize = 64;

/// The chunks that have arrived, and that the attempt has not taken.
struct Buffer {
    chunks: SortedMap<ChunkHash, Bytes>,
    permit: Option<OwnedSemaphorePermit>,
}

/// The store through which a fetch reads.
struct Recorder {
    store: Arc<dyn ChunkStore>,
    buffer: Mutex<Buffer>,
}

impl Recorder {
    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn read_all(&self, files: Vec<Content>) -> Result<(), ContentError> {
        let read = |file: Content| async move { file.stream(self).try_for_each(|_| ready(Ok(()))).await };
        stream::iter(files).map(Ok).try_for_each_concurrent(FILES_IN_FLIGHT, read).await
    }

    fn take(&self, hash: &ChunkHash) -> Option<Bytes> {
        let mut buffer = self.buffer();
        let chunk = buffer.chunks.remove(hash);
        if buffer.chunks.is_empty() {
            buffer.permit = None;
        }
        chunk
    }
}

impl ChunkStore for Recorder {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.store.put(chunk)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move {
            let chunk = self.store.get(hash).await?;
            self.buffer().chunks.insert(hash, chunk.clone());
            Ok(chunk)
        })
    }
}

/// One item's fetch, which ends when this is dropped.
struct Handle {
    recorder: Arc<Recorder>,
    /// Closes when the fetch has ended.
    progress: watch::Receiver<()>,
}

/// The store of an attempt whose input files have been requested already.
struct PrefetchedStore {
    store: Arc<dyn ChunkStore>,
    fetch: Handle,
}

impl ChunkStore for PrefetchedStore {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.store.put(chunk)
    }

    fn put_hashed(&self, hash: ChunkHash, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.store.put_hashed(hash, chunk)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(async move {
            // If the fetch has failed, the attempt's own read reports why.
            let _ = self.fetch.progress.clone().changed().await;
            match self.fetch.recorder.take(&hash) {
                Some(chunk) => Ok(chunk),
                None => self.store.get(hash).await,
            }
        })
    }

    fn common(&self) -> Option<Arc<dyn ChunkStore>> {
        self.store.common()
    }

    fn request_input(&self, request: InputRequest) -> BoxFuture<'_, Result<(), ContentError>> {
        self.store.request_input(request)
    }

    fn receive_input(&self, token: u128) -> BoxFuture<'_, BoxStream<'static, Bytes>> {
        self.store.receive_input(token)
    }
}

/// The fetches of a runner's queued items.
pub(super) struct Prefetcher {
    fetches: SortedMap<(BatchId, u64), (Weak<()>, Handle)>,
    memory: Arc<Semaphore>,
}

impl Prefetcher {
    pub(super) fn new() -> Self {
        Self { fetches: SortedMap::new(), memory: Arc::new(Semaphore::new(BYTES_MAX)) }
    }

    /// Returns the work of a fetch, if the item has stored files that fit. The work yields its duration if it succeeds.
    pub(super) fn begin(
        &mut self,
        fetch: Fetch,
        launcher: &dyn Launcher,
        store: Arc<dyn ChunkStore>,
    ) -> Option<BoxFuture<'static, Option<Duration>>> {
        let files = missing_files(&fetch, launcher);
        let bytes = files.iter().map(Content::size).fold(0, u64::saturating_add);
        if !(1..=ITEM_BYTES_MAX).contains(&bytes) {
            return None;
        }

        let permit = Some(self.memory.clone().try_acquire_many_owned(bytes as u32).ok()?);
        let recorder =
            Arc::new(Recorder { store, buffer: Mutex::new(Buffer { chunks: SortedMap::new(), permit }) });
        let (in_progress, progress) = watch::channel(());
        let handle = Handle { recorder: recorder.clone(), progress };
        self.fetches.insert((fetch.batch, fetch.index), (fetch.interest, handle));

        let started = Instant::now();
        let work = async move {
            tokio::select! {
                biased;
                () = in_progress.closed() => None,
                read = recorder.read_all(files) => read.ok().map(|()| started.elapsed()),
            }
        };
        Some(work.boxed())
    }

    /// Returns the store for an item that starts.
    pub(super) fn attach(
        &mut self,
        batch: BatchId,
        index: u64,
        store: Arc<dyn ChunkStore>,
    ) -> Arc<dyn ChunkStore> {
        match self.fetches.remove(&(batch, index)) {
            Some((_, fetch)) => Arc::new(PrefetchedStore { store, fetch }),
            None => store,
        }
    }

    /// Ends the fetches of the items that the runner has returned.
    pub(super) fn prune(&mut self) {
        self.fetches.retain(|_, (interest, _)| interest.strong_count() > 0);
    }
}

/// Returns an item's stored files, except for those that may be in the worker's cache of large outputs.
fn missing_files(fetch: &Fetch, launcher: &dyn Launcher) -> Vec<Content> {
    let mut files = fetch.spec.layout().contents(&fetch.item);
    files.retain(|file| match *file {
        Content::Inline(_) => false,
        Content::Stored { .. } if file.is_external() => false,
        Content::Stored { len, .. } if len <= CHUNK_BYTES as u64 => true,
        Content::Stored { len, hash } => {
            !fetch.spec.is_fed() && !launcher.cached(&fetch.owner).contains(&(len, hash))
        }
    });
    files
}
