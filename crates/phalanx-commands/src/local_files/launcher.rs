//! Gives the attempts of a driver access to the files of a local run.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem::take;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use phalanx_jobs::items::{
    BatchId, Cause, ChunkHash, ChunkStore, Content, ContentError, INLINE_BYTES_MAX, ItemEnd, ItemFailure,
    ItemRun, ItemWarning, Launcher, WholeFiles,
};
use phalanx_jobs::{JobClass, JobHandler};
use tokio::time::timeout;

use super::cache::LocalCache;
use super::lock;
use super::space::{backlog_bytes_max, is_disk_full, space_hint};
use super::store::{LocalFiles, Output, number_of};

/// How long a chunk waits for a full disk. A cluster would wait for minutes, until an operator frees space.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of the small outputs that stay in a cached result. More would take a detour through the node's store.
const INLINE_TOTAL_MAX: u64 = 8 << 10;

/// A driver that runs only the items of a local run.
pub struct LocalHandler<H>(pub H, pub Arc<LocalFiles>);

impl<C: JobClass, H: JobHandler<C>> JobHandler<C> for LocalHandler<H> {
    fn extension_tags(&self) -> &'static [u16] {
        self.0.extension_tags()
    }

    fn launcher(&self) -> Option<Arc<dyn Launcher>> {
        let (driver, files) = (self.0.launcher()?, self.1.clone());
        Some(Arc::new(LocalLauncher { driver, backlog_bytes_max: backlog_bytes_max(), files }))
    }
}

struct LocalLauncher {
    driver: Arc<dyn Launcher>,
    files: Arc<LocalFiles>,
    backlog_bytes_max: u64,
}

impl Launcher for LocalLauncher {
    fn check(&self, template: &Bytes) -> Result<(), String> {
        self.driver.check(template)
    }

    fn items_max(&self) -> Option<usize> {
        self.driver.items_max()
    }

    fn takes_secrets(&self) -> bool {
        self.driver.takes_secrets()
    }

    fn run(self: Arc<Self>, mut run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        Box::pin(async move {
            let (batch, index) = (run.batch, run.index);
            let inputs: Vec<_> = run.layout.contents(&run.item).iter().filter_map(number_of).collect();
            let _running = self.files.claims.admit(batch, self.backlog_bytes_max).await;
            let files = self.files.clone();
            let attempt = Arc::new(Attempt {
                files,
                batch,
                outputs: Mutex::default(),
                input_error: Arc::default(),
                inline_bytes: 0.into(),
            });
            run.store = Arc::new(AttemptStore { chunks: run.store, attempt: attempt.clone() });
            let mut end = self.driver.clone().run(run).await;
            end.failure = end.failure.map(|failure| attempt.explain(failure));
            self.files.claims.finish((batch, index), &inputs, &end, take(&mut lock(&attempt.outputs)));
            end
        })
    }

    fn check_pool(&self, batch: BatchId) -> BoxFuture<'static, Option<ItemWarning>> {
        self.driver.check_pool(batch)
    }

    fn release(&self, batch: BatchId) {
        self.driver.release(batch);
    }
}

/// The files of a local run, as one attempt uses them.
struct Attempt {
    files: Arc<LocalFiles>,
    batch: BatchId,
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

impl WholeFiles for Attempt {
    fn refer(&self, path: &Path) -> io::Result<Content> {
        self.files.refer(path)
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

    fn copy_to(&self, content: &Content, target: &File) -> io::Result<bool> {
        self.files.copy_to(content, target).inspect_err(|error| {
            if let ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::InvalidData = error.kind() {
                self.input_error.get_or_init(|| error.to_string());
            }
        })
    }

    fn stream(&self, content: &Content) -> Option<BoxStream<'static, Result<Bytes, ContentError>>> {
        let first = self.input_error.clone();
        Some(self.files.stream(content)?.inspect_err(move |error| _ = first.set(error.0.clone())).boxed())
    }
}

/// The node's store, which still holds the lists of files.
struct AttemptStore {
    chunks: Arc<dyn ChunkStore>,
    attempt: Arc<Attempt>,
}

impl ChunkStore for AttemptStore {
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

    fn whole_files(&self) -> Option<Arc<dyn WholeFiles>> {
        Some(self.attempt.clone())
    }
}
