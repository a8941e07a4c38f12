//! Gives the attempts of a driver access to the files of a local run.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem::take;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{StreamExt, TryStreamExt};
use phalanx_jobs::items::{
    AttemptFiles, BatchId, Cause, ChunkHash, ChunkStore, Content, ContentError, INLINE_BYTES_MAX, ItemEnd,
    ItemFailure, ItemRun, Keeping, Launcher, LocalRoute, Pieces,
};
use tokio::time::timeout;

use super::cache::LocalCache;
use super::claims::Use;
use super::lock;
use super::space::{is_disk_full, space_hint};
use super::store::{LocalFiles, Output, number_of};

/// How long a chunk waits for a full disk. A cluster would wait for minutes, until an operator frees space.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of the small outputs that stay in a cached result. More would take a detour through the node's store.
const INLINE_TOTAL_MAX: u64 = 8 << 10;

impl LocalRoute for LocalFiles {
    fn run(self: Arc<Self>, launcher: Arc<dyn Launcher>, mut run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        Box::pin(async move {
            let item = (run.batch, run.index);
            let inputs: Vec<_> = run.layout.contents(&run.item).iter().filter_map(number_of).collect();
            let _running = self.claims.admit(run.batch, self.backlog_bytes_max()).await;

            let attempt = Arc::new(Attempt {
                files: self.clone(),
                batch: run.batch,
                chunks: run.store,
                outputs: Mutex::default(),
                input_error: Arc::default(),
                inline_bytes: 0.into(),
            });
            run.store = attempt.clone();
            run.files = Some(attempt.clone());

            let mut end = launcher.run(run).await;
            end.failure = end.failure.map(|failure| attempt.explain(failure));
            self.claims.finish(item, &inputs, &end, take(&mut lock(&attempt.outputs)));
            end
        })
    }

    fn read(&self, content: &Content) -> Option<Pieces<'static>> {
        self.stream(content)
    }

    fn release_delivered(&self, batch: BatchId, indexes: &[u64]) {
        for index in indexes {
            self.claims.release(batch, Use::Save, *index);
        }
        self.claims.note_uploaded(batch);
    }
}

/// The files of a local run, as one attempt uses them.
struct Attempt {
    files: Arc<LocalFiles>,
    batch: BatchId,
    /// The node's store, which still holds the lists of files, and has the inputs that are in a bucket.
    chunks: Arc<dyn ChunkStore>,
    outputs: Mutex<Vec<Output>>,
    input_error: Arc<OnceLock<String>>,
    inline_bytes: AtomicU64,
}

impl Attempt {
    fn explain(&self, failure: ItemFailure) -> ItemFailure {
        match (self.input_error.get(), failure.cause) {
            // After storage errors, the scheduler would slow down all other items.
            (Some(error), _) => ItemFailure::new(Cause::NotStarted, error),
            (None, Cause::Storage) => {
                ItemFailure::new(Cause::Storage, &format!("{:.380}; {}", failure.message, space_hint()))
            }
            _ => failure,
        }
    }
}

impl AttemptFiles for Attempt {
    fn keeping(&self) -> Keeping {
        Keeping::Linked
    }

    fn keep(&self, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> io::Result<Option<Content>> {
        if self.files.claims.needs_chunks(self.batch) {
            return Ok(None);
        }
        if let Some(cache) = LocalCache::of(&self.files) {
            let len = range.end.saturating_sub(range.start) + tail.len() as u64;
            if len <= INLINE_BYTES_MAX as u64
                && self.inline_bytes.fetch_add(len, Ordering::Relaxed) + len <= INLINE_TOTAL_MAX
            {
                return Ok(None);
            } else if let Some(content) = cache.add(file, range.clone(), tail) {
                return Ok(Some(content));
            }
        }
        let output = self.files.output(file, range, tail)?;
        let content = output.content.clone();
        lock(&self.outputs).push(output);
        Ok(Some(content))
    }

    fn stage(&self, content: &Content, target: &File) -> io::Result<bool> {
        let Some(file) = self.files.entry(content) else { return Ok(false) };
        file.copy_to(target).map(|()| true).inspect_err(|error| {
            if let ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::InvalidData = error.kind() {
                self.input_error.get_or_init(|| error.to_string());
            }
        })
    }
}

impl ChunkStore for Attempt {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        let mut put = self.chunks.put(chunk);
        Box::pin(async move {
            loop {
                if let Ok(result) = timeout(FULL_DISK_TIMEOUT, &mut put).await {
                    return result;
                }
                if is_disk_full() {
                    return Err(ContentError("cannot store the result: the disk is almost full".to_owned()));
                }
            }
        })
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        self.chunks.get(hash)
    }

    fn read_file(&self, content: &Content) -> Option<Pieces<'static>> {
        let Some(pieces) = self.files.stream(content) else { return self.chunks.read_file(content) };
        let first = self.input_error.clone();
        Some(pieces.inspect_err(move |error| _ = first.set(error.0.clone())).boxed())
    }
}
