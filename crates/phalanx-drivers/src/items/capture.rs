//! Collects the output and the files of an attempt within their limits, and builds its result.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx_jobs::items::{
    Cause, ChunkStore, Content, INLINE_BYTES_MAX, ItemEnd, ItemFailure, ItemRun, ItemWarning, NamedFile,
    WarningKind,
};

use super::streams::{LiveStreams, Streams};
use super::{Spool, Template, last_line};
use crate::output::Stream;

/// The size limits of standard output, unless it goes to a file, and of standard error.
const STDOUT_BYTES_MAX: u64 = 1 << 30;
const STDERR_BYTES_MAX: u64 = 256 << 20;

/// How much of each stream is kept after an item has exceeded a limit.
const EXCERPT_BYTES: u64 = 64 << 10;

/// How much of the end of standard error is searched for the last line.
const TAIL_BYTES: usize = 2 << 10;

/// The limits on the number of files, the sum of their paths and the sum of their inline contents. Together
/// they keep a result below `END_BYTES_MAX`.
const FILES_MAX: usize = 1_000;
const PATHS_BYTES_MAX: usize = 64 << 10;
const INLINE_FILES_MAX: usize = 8;

/// The number of an item's files that are stored at once.
const STORES_MAX: usize = 8;

/// The limits on the size of the files that are kept of a failed attempt, and on the time to store them.
const PARTIAL_BYTES_MAX: u64 = 256 << 20;
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The standard output and standard error of an attempt. They are stored only after the attempt has ended, so
/// that an unreachable scheduler never blocks the program.
pub(crate) struct Capture {
    directory: Arc<Path>,
    streams: Arc<Streams>,
    partial_files: Vec<NamedFile>,
    stdout_file: Option<Bytes>,
    tail: Vec<u8>,
    pub(crate) warning: Option<ItemWarning>,
    bytes_max: u64,
}

impl Capture {
    pub(crate) fn new(directory: Arc<Path>, stdout_file: Option<Bytes>, bytes_max: u64) -> Self {
        Self {
            directory,
            streams: Arc::default(),
            partial_files: Vec::new(),
            stdout_file,
            tail: Vec::new(),
            warning: None,
            bytes_max,
        }
    }

    /// Lets the runner read the streams. The program must have started.
    pub(crate) fn publish(&self, run: &ItemRun) {
        let (streams, hides_stdout) = (self.streams.clone(), self.stdout_file.is_some());
        run.probe.lock().output = Some(Arc::new(LiveStreams { streams, hides_stdout }));
    }

    /// Keeps the files of a program that has failed, if that is possible. `collect` gets their size limit.
    pub(crate) async fn salvage<F>(&mut self, failure: &ItemFailure, collect: impl FnOnce(u64) -> F)
    where
        F: Future<Output = Result<Vec<NamedFile>, ItemFailure>>,
    {
        if let Cause::Exit(_) | Cause::Signal(_) | Cause::Timeout | Cause::OutOfMemory | Cause::Cancelled =
            failure.cause
        {
            let collecting = Box::pin(collect(PARTIAL_BYTES_MAX.min(self.bytes_max)));
            let files = tokio::time::timeout(PARTIAL_TIMEOUT, collecting).await;
            self.partial_files = files.ok().and_then(Result::ok).unwrap_or_default();
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.streams.sizes().iter().sum()
    }

    pub(crate) fn has_output(&self) -> bool {
        self.streams.sizes()[0] > 0
    }

    pub(crate) async fn write(&mut self, stream: Stream, bytes: &[u8]) -> Result<(), ItemFailure> {
        let remaining = self.bytes_max.saturating_sub(self.len());
        let spool = &mut self.streams.spools.write().await[stream as usize];
        let (name, limit) = match stream {
            Stream::Stdout if self.stdout_file.is_some() => ("output", u64::MAX),
            Stream::Stdout => ("output", STDOUT_BYTES_MAX),
            Stream::Stderr => {
                self.tail.extend_from_slice(&bytes[bytes.len().saturating_sub(TAIL_BYTES)..]);
                self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
                ("error", STDERR_BYTES_MAX)
            }
        };
        let limit = limit.min(spool.len() + remaining);
        if spool.len() + bytes.len() as u64 > limit {
            let message = format!("standard {name} exceeded {limit} bytes: write less, or write to a file");
            return Err(ItemFailure::new(Cause::OutputLimit, &message));
        }
        spool.write(bytes, &self.directory).await?;
        self.streams.sizes[stream as usize].store(spool.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Returns a failure whose message is the last line of standard error.
    pub(crate) fn failure(&self, cause: Cause) -> ItemFailure {
        ItemFailure::new(cause, &last_line(&self.tail))
    }

    /// Notes a reason to doubt the result. Only the first one is kept.
    pub(crate) fn warn(&mut self, kind: WarningKind, detail: &str) {
        self.warning.get_or_insert_with(|| ItemWarning::new(kind, detail));
    }

    /// Warns if an attempt whose `files` are all empty has left one in another place, or was expected to write one.
    pub(crate) fn explain_empty_result(
        &mut self,
        template: &Template,
        files: &[NamedFile],
        leftover: Option<&str>,
    ) {
        // Beside a collected standard output, a file in the working directory is probably temporary.
        let has_stdout_file = self.stdout_file.is_some() && self.has_output();
        if let Some(path) = leftover.filter(|path| !has_stdout_file || path.starts_with("in/")) {
            self.warn(WarningKind::DiscardedFile, path);
        } else if files.is_empty() && self.stdout_file.is_none() && template.command.writes_files() {
            self.warn(WarningKind::NoFile, "");
        }
    }

    /// Stores the streams, and returns the result of an attempt that has failed or has produced these files.
    pub(crate) async fn finish(
        mut self,
        outcome: Result<Vec<NamedFile>, ItemFailure>,
        store: &dyn ChunkStore,
    ) -> Result<ItemEnd, ItemFailure> {
        let mut end = outcome.map_or_else(ItemEnd::from, |files| ItemEnd { files, ..ItemEnd::default() });
        let is_excessive = end
            .failure
            .as_ref()
            .is_some_and(|failure| matches!(failure.cause, Cause::OutputLimit | Cause::Storage));
        let kept = if is_excessive { EXCERPT_BYTES } else { u64::MAX };
        let streams = self.streams.clone();
        let [stdout, stderr] = &*streams.spools.read().await;
        end.output = stdout.store(0..stdout.len().min(kept), store).await?;
        end.log = stderr.store(stderr.len().saturating_sub(kept)..stderr.len(), store).await?;
        end.set_partial_files(&self.partial_files, store).await;
        if let Some(path) = self.stdout_file.take().filter(|_| end.failure.is_none()) {
            if let Some(position) = end.files.iter().position(|file| file.path == path)
                && end.files.remove(position).content != end.output
            {
                let detail = format!("out/{}, which --stdout replaced", String::from_utf8_lossy(&path));
                self.warn(WarningKind::DiscardedFile, &detail);
            }
            end.files.push(NamedFile {
                path,
                is_executable: false,
                content: std::mem::take(&mut end.output),
            });
        }
        if let Some(warning) =
            self.warning.filter(|it| end.failure.is_none() || it.kind == WarningKind::ExtraLine)
        {
            end.set_warning(&warning);
        }
        Ok(end)
    }
}

/// The list of an attempt's output files. `T` locates a file's bytes.
pub(crate) struct FileQuota<T> {
    files: Vec<(Bytes, bool, T)>,
    paths_bytes: usize,
    bytes: u64,
    bytes_max: u64,
}

impl<T> FileQuota<T> {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { files: Vec::new(), paths_bytes: 0, bytes: 0, bytes_max }
    }

    pub(crate) fn add(&mut self, path: &[u8], mode: u32, len: u64, location: T) -> Result<(), ItemFailure> {
        self.paths_bytes += path.len();
        self.bytes = self.bytes.saturating_add(len);
        let excess = if self.files.len() == FILES_MAX {
            format!("out/ has more than {FILES_MAX} files: pack them into an archive")
        } else if self.paths_bytes > PATHS_BYTES_MAX {
            format!(
                "the paths in out/ total more than {PATHS_BYTES_MAX} bytes: pack the files into an archive"
            )
        } else if self.bytes > self.bytes_max {
            format!("the files in out/ total more than {} bytes: split the item", self.bytes_max)
        } else {
            self.files.push((Bytes::copy_from_slice(path), mode & 0o100 != 0, location));
            return Ok(());
        };
        Err(ItemFailure::new(Cause::OutputLimit, &excess))
    }

    /// Stores the files, ordered by path. `open` returns the bytes of each.
    pub(crate) async fn store<F>(
        mut self,
        store: &dyn ChunkStore,
        open: impl Fn(Bytes, T) -> F,
    ) -> Result<Vec<NamedFile>, ItemFailure>
    where
        F: Future<Output = Result<(Arc<Spool>, Range<u64>), ItemFailure>>,
    {
        self.files.sort_by(|one, other| one.0.cmp(&other.0));
        let (mut stores, mut inline_bytes) = (Vec::new(), 0);
        for (path, is_executable, location) in self.files {
            let opening = open(path.clone(), location);
            stores.push(async move {
                let (spool, range) = opening.await?;
                Ok::<_, ItemFailure>(NamedFile {
                    path,
                    is_executable,
                    content: spool.store(range, store).await?,
                })
            });
        }
        let mut files: Vec<NamedFile> = stream::iter(stores).buffered(STORES_MAX).try_collect().await?;
        let mut puts = Vec::new();
        for file in &mut files {
            let Content::Inline(bytes) = &file.content else { continue };
            inline_bytes += bytes.len();
            // Bytes that are no longer than their hash would not shrink the result.
            if inline_bytes > INLINE_FILES_MAX * INLINE_BYTES_MAX && bytes.len() > blake3::OUT_LEN {
                puts.push(store.put(bytes.clone()));
                file.content = Content::Stored { len: bytes.len() as u64, hash: blake3::hash(bytes).into() };
            }
        }
        stream::iter(puts).buffer_unordered(STORES_MAX).try_collect::<()>().await?;
        Ok(files)
    }
}
