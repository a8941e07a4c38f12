//! Collects the output of an attempt within its limits, and builds its result.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::items::{
    CHUNK_BYTES, Cause, Content, ItemEnd, ItemFailure, ItemRun, ItemWarning, Keeping, NamedFile,
    OutputAttributes, WarningKind,
};

use super::streams::{LiveStreams, Streams};
use super::{Collected, Spool, Template, blocking, last_line};
use crate::output::Stream;

/// The size limits of standard output, unless it goes to a file, and of standard error.
const STDOUT_BYTES_MAX: u64 = 1 << 30;
const STDERR_BYTES_MAX: u64 = 256 << 20;

/// How much of each stream is kept after an item has exceeded a limit.
const EXCERPT_BYTES: u64 = 64 << 10;

/// How much of the end of standard error is searched for the last line.
const TAIL_BYTES: usize = 2 << 10;

/// The limits on the size of the files that are kept of a failed attempt, and on the time to store them.
const PARTIAL_BYTES_MAX: u64 = 256 << 20;
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The standard output and standard error of an attempt. They are stored only after the attempt has ended, so
/// that an unreachable scheduler never blocks the program.
pub(crate) struct Capture {
    directory: Arc<Path>,
    streams: Arc<Streams>,
    partial_files: Collected,
    stdout_file: Option<Bytes>,
    /// The end of standard error.
    pub(crate) tail: Vec<u8>,
    pub(crate) warning: Option<ItemWarning>,
    pub(crate) is_provisional: bool,
    bytes_max: u64,
}

impl Capture {
    pub(crate) fn new(directory: Arc<Path>, stdout_file: Option<Bytes>, bytes_max: u64) -> Self {
        Self {
            directory,
            streams: Arc::default(),
            partial_files: Collected::default(),
            stdout_file,
            tail: Vec::new(),
            warning: None,
            is_provisional: false,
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
        F: Future<Output = Result<Collected, ItemFailure>>,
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
        if let Stream::Stderr = stream {
            self.tail.extend_from_slice(&bytes[bytes.len().saturating_sub(TAIL_BYTES)..]);
            self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        }
        self.check_limit(stream, bytes.len() as u64)?;

        let spool = &mut self.streams.spools.write().await[stream as usize];
        spool.write(bytes, &self.directory).await?;
        self.streams.sizes[stream as usize].store(spool.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether standard output no longer fits into memory, so that [`splice`](Self::splice) is faster than `write`.
    pub(crate) fn has_large_output(&self) -> bool {
        self.streams.sizes()[0] >= CHUNK_BYTES as u64
    }

    /// Appends `len` bytes that `pipe` has ready to standard output.
    pub(crate) async fn splice(&mut self, pipe: File, len: u64) -> Result<(), ItemFailure> {
        self.check_limit(Stream::Stdout, len)?;

        let [spool, _] = &mut *self.streams.spools.write().await;
        spool.splice(pipe, len, &self.directory).await?;
        self.streams.sizes[0].store(spool.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Checks that a stream may grow by `added` bytes.
    fn check_limit(&self, stream: Stream, added: u64) -> Result<(), ItemFailure> {
        let (name, limit) = match stream {
            Stream::Stdout if self.stdout_file.is_some() => ("output", u64::MAX),
            Stream::Stdout => ("output", STDOUT_BYTES_MAX),
            Stream::Stderr => ("error", STDERR_BYTES_MAX),
        };
        let len = self.streams.sizes()[stream as usize];
        let limit = limit.min(len + self.bytes_max.saturating_sub(self.len()));
        if len + added > limit {
            let message = format!("standard {name} exceeded {limit} bytes: write less, or write to a file");
            return Err(ItemFailure::new(Cause::OutputLimit, &message));
        }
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

    /// Warns if an attempt whose collected files are all empty has left one in another place, or was expected to write one.
    pub(crate) fn explain_empty_result(
        &mut self,
        template: &Template,
        collected: &Collected,
        leftover: Option<&str>,
    ) {
        // Beside a collected standard output, a file in the working directory is probably temporary.
        let has_stdout_file = self.stdout_file.is_some() && self.has_output();
        if let Some(path) = leftover.filter(|path| !has_stdout_file || path.starts_with("in/")) {
            self.warn(WarningKind::DiscardedFile, path);
        } else if collected.files.is_empty() && self.stdout_file.is_none() && template.command.writes_files()
        {
            self.warn(WarningKind::NoFile, "");
        }
    }

    /// Returns the start of standard output and the end of standard error, and deletes the rest. It may have filled the
    /// disk on which the excerpts are stored.
    async fn take_excerpts(&self) -> Result<Streams, ItemFailure> {
        let [stdout, stderr] = std::mem::take(&mut *self.streams.spools.write().await);
        let start = stdout.read_all(0..stdout.len().min(EXCERPT_BYTES)).await?;
        let end = stderr.read_all(stderr.len().saturating_sub(EXCERPT_BYTES)..stderr.len()).await?;

        Ok(Streams { spools: [start, end].map(Spool::from_bytes).into(), ..Streams::default() })
    }

    /// Stores the streams, and returns the result of an attempt that has failed or has produced these files.
    pub(crate) async fn finish(
        mut self,
        outcome: Result<Collected, ItemFailure>,
        run: &ItemRun,
    ) -> Result<ItemEnd, ItemFailure> {
        let store = &*run.store;
        let (mut end, Collected { mut files, attributes }) = match outcome {
            Ok(collected) => (ItemEnd::default(), collected),
            Err(failure) => (failure.into(), Collected::default()),
        };
        let is_excessive = end
            .failure
            .as_ref()
            .is_some_and(|failure| matches!(failure.cause, Cause::OutputLimit | Cause::Storage));
        let streams = if is_excessive { Arc::new(self.take_excerpts().await?) } else { self.streams.clone() };
        let [stdout, stderr] = &*streams.spools.read().await;

        let mut output = None;
        if let (Some(files), Some(_), None) = (run.keeper(Keeping::Synced), &self.stdout_file, &end.failure) {
            output = blocking(stdout.keep(&(0..stdout.len()), files)).await?;
        }
        end.output = match output {
            Some(content) => content,
            None => stdout.store(0..stdout.len(), run).await?,
        };
        end.log = stderr.store(0..stderr.len(), run).await?;

        let partial = std::mem::take(&mut self.partial_files);
        if !partial.files.is_empty() {
            // A failed attempt's files are kept only if they stay as private as they were.
            let attributes = OutputAttributes { empty_directories: Vec::new(), ..partial.attributes };
            if attributes.private_files.is_empty()
                || Box::pin(end.set_attributes(&attributes, store)).await.is_ok()
            {
                Box::pin(end.set_partial_files(partial.files, store)).await;
            }
        }
        if attributes != OutputAttributes::default() {
            Box::pin(end.set_attributes(&attributes, store)).await?;
        }

        if let Some(path) = self.stdout_file.take().filter(|_| end.failure.is_none()) {
            let content = std::mem::take(&mut end.output);
            // Equal whole files may have different handles.
            let differs = |other: Content| match other {
                Content::Stored { len, .. } if run.keeping() != Keeping::Chunks => len != content.size(),
                _ => other != content,
            };
            if let Some(position) = files.iter().position(|(file, _)| file.path == path)
                && differs(files.remove(position).0.content)
            {
                let detail = format!("out/{}, which --stdout replaced", String::from_utf8_lossy(&path));
                self.warn(WarningKind::DiscardedFile, &detail);
            }
            let newest = files.iter().map(|(_, modified)| *modified).max().unwrap_or_default();
            files.push((NamedFile { path, is_executable: false, content }, newest));
        }
        if !files.is_empty() {
            Box::pin(end.set_files(files, store)).await?;
        }
        if self.is_provisional {
            end.set_provisional();
        }
        if let Some(warning) =
            self.warning.filter(|it| end.failure.is_none() || it.kind == WarningKind::ExtraLine)
        {
            end.set_warning(&warning);
        }
        Ok(end)
    }
}
