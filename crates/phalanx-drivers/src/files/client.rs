//! The client that uploads files to a worker and downloads them from it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::{CallOptions, Reason, WorkerHandle};
use tokio::time::{Instant, sleep};

use super::class::{Progress, Receipt};
use super::error::FilesError;
use super::{download, local, upload};

/// The deadline for one command. The worker may have to hash 256 MiB on a slow disk before it replies.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The default time for which a copy is retried without progress.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The initial retry backoff, doubled up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The maximum retry backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// An error from uploading or downloading a file or directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilesClientError {
    /// The copy failed on the worker.
    #[error("on the worker: {0}")]
    Worker(FilesError),
    /// The copy failed on the local node.
    #[error("on this node: {0}")]
    Local(FilesError),
    /// The worker did not accept the call.
    #[error("the worker did not accept the call: {0}")]
    Call(Reason),
    /// The copy was interrupted and made no progress within the retry timeout. The received data is kept for
    /// resuming.
    #[error("no progress for {} s ({why}): try again later to resume", seconds(waited))]
    GaveUp {
        /// How long the copy was retried without progress.
        waited: Duration,
        /// The error of the last attempt.
        why: String,
    },
    /// A single file was requested, but the path is a directory. Nothing was downloaded.
    #[error("the path is a directory: download it as a directory, or specify a file in it")]
    IsFolder,
}

impl FilesClientError {
    /// Fills in the remote or local path if the error has none.
    fn with_default_path(self, remote: &str, local: &str) -> Self {
        match self {
            Self::Worker(error) => Self::Worker(error.with_default_path(remote)),
            Self::Local(error) => Self::Local(error.with_default_path(local)),
            error => error,
        }
    }
}

/// Converts a duration to seconds, rounded to one decimal.
fn seconds(time: &Duration) -> f64 {
    (time.as_secs_f64() * 10.0).round() / 10.0
}

/// The failure of one copy attempt, classified for retrying.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// A retry would fail in the same way.
    Fatal(FilesClientError),
    /// The attempt was interrupted, and a retry may make progress.
    Retry(String),
    /// The worker did not confirm that the task started. A retry may succeed, but the time spent on this
    /// attempt counts towards the retry timeout.
    Unconfirmed(String),
    /// The worker was unreachable or refused the task. Retried like [`Unconfirmed`](Self::Unconfirmed).
    NotStarted(String),
}

impl From<FilesError> for AttemptError {
    /// Classifies an error that occurred on the local node.
    fn from(error: FilesError) -> Self {
        if error.is_transient() {
            Self::Retry(error.to_string())
        } else {
            Self::Fatal(FilesClientError::Local(error))
        }
    }
}

/// A callback that receives the progress of a copy.
pub(super) type ProgressCallback = Arc<dyn Fn(Progress) + Send + Sync>;

/// A callback that receives each entry that is skipped.
pub(super) type SkipCallback = Arc<dyn Fn(&FilesError) + Send + Sync>;

/// The state shared by all attempts of one copy.
pub(super) struct Call {
    pub(super) worker: WorkerHandle,
    pub(super) root: String,
    pub(super) path: String,
    pub(super) on_progress: Option<ProgressCallback>,
    pub(super) on_skip: Option<SkipCallback>,
    /// Whether a directory may be downloaded.
    pub(super) allows_directories: bool,
    /// The highest byte offset that any attempt at this file copy has reached.
    pub(super) furthest: u64,
}

impl Call {
    /// Reports progress to the callback, if there is one.
    pub(super) fn report_progress(&self, bytes: u64, bytes_total: u64) {
        if let Some(callback) = &self.on_progress {
            callback(Progress { bytes, bytes_total });
        }
    }
}

/// A client for copying files to and from one worker. Cheap to clone. Creating or dropping it has no side
/// effects. Requires a tokio runtime, whose blocking threads perform the local file I/O.
#[derive(Clone)]
pub struct FilesClient {
    worker: WorkerHandle,
    retry_timeout: Duration,
    on_progress: Option<ProgressCallback>,
    on_skip: Option<SkipCallback>,
    allows_directories: bool,
}

phalanx_base::opaque_debug!(FilesClient);

impl FilesClient {
    /// Creates a client for the files of `worker`.
    #[must_use]
    pub fn new(worker: WorkerHandle) -> Self {
        let options = CallOptions { deadline: COMMAND_TIMEOUT, ..CallOptions::default() };
        Self {
            worker: worker.with(options),
            retry_timeout: RETRY_TIMEOUT,
            on_progress: None,
            on_skip: None,
            allows_directories: true,
        }
    }

    /// Sets how long a copy is retried without progress after a lost link or a worker restart. Default: 60
    /// seconds. If the worker handle is [cut off](WorkerHandle::is_cut_off), the copy fails immediately;
    /// retry it with a new handle.
    #[must_use]
    pub fn retry_timeout(mut self, time: Duration) -> Self {
        self.retry_timeout = time;
        self
    }

    /// The former name of [`retry_timeout`](Self::retry_timeout).
    #[deprecated(since = "0.1.14", note = "renamed to `retry_timeout`")]
    #[must_use]
    pub fn patience(self, time: Duration) -> Self {
        self.retry_timeout(time)
    }

    /// Makes downloads fail if the path is a directory.
    #[must_use]
    pub fn files_only(mut self) -> Self {
        self.allows_directories = false;
        self
    }

    /// Sets a callback that receives the progress after each chunk. The callback must not block.
    #[must_use]
    pub fn progress(mut self, callback: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        self.on_progress = Some(Arc::new(callback));
        self
    }

    /// Skips entries that cannot be copied and passes each to the callback: pipes, sockets, devices, names
    /// that are not UTF-8, and symbolic links that point outside the directory. An entry may be reported
    /// again after a lost link. Without this option, a directory with such entries is rejected.
    #[must_use]
    pub fn leave_out(mut self, callback: impl Fn(&FilesError) + Send + Sync + 'static) -> Self {
        self.on_skip = Some(Arc::new(callback));
        self
    }

    /// Uploads a local file or directory to `path` under one of the worker's roots.
    ///
    /// A file replaces the destination. A new directory appears atomically, and an existing directory keeps
    /// its other entries. Missing parent directories are created. Permission bits are preserved, but owners
    /// and times are not. Symbolic links that stay within the directory are preserved, and sparse files stay
    /// sparse. A file that grows is copied up to its initial size. A file that changes in any other way is
    /// rejected.
    ///
    /// The destination is not touched until all content has arrived and its hashes match. After a lost link
    /// or a worker restart, the upload resumes from the data already received. A later call, from any
    /// process, also resumes an upload that was dropped or killed. Partial data is identified by the worker,
    /// the destination and the list of names, sizes and modes, and is reused only if its hash matches the
    /// source.
    ///
    /// # Errors
    ///
    /// Returns a [`FilesClientError`] if the copy fails. The destination is unchanged, except that a
    /// directory may be partly copied after [`FilesError::System`].
    pub async fn put(
        &self,
        from: impl AsRef<Path>,
        root: &str,
        path: &str,
    ) -> Result<Receipt, FilesClientError> {
        let from = from.as_ref().to_owned();
        let opened = local::run(move || local::source(&from)).await.map_err(FilesClientError::Local)?;
        report_skipped(opened.skipped(), self.on_skip.as_ref()).map_err(FilesClientError::Local)?;
        let outgoing = upload::Outgoing::new(opened);
        Box::pin(self.put_outgoing(self.call(root, path), &outgoing, true)).await
    }

    /// Uploads a file or directory that is already open, and retries as needed. `is_first` means that the
    /// worker has not been reached yet. In that case, failing to reach the worker is not retried.
    pub(super) async fn put_outgoing(
        &self,
        mut call: Call,
        outgoing: &upload::Outgoing,
        is_first: bool,
    ) -> Result<Receipt, FilesClientError> {
        let mut retries = Retries { is_first, ..Retries::new(self.retry_timeout) };
        loop {
            let (before, begun) = (call.furthest, Instant::now());
            // Boxed, so that the caller's own future stays small.
            match Box::pin(upload::put(&mut call, outgoing, retries.is_first)).await {
                Ok(receipt) => return Ok(receipt),
                Err(ended) => {
                    let again = retries.back_off(&call, ended, begun, call.furthest > before).await;
                    again.map_err(|error| error.with_default_path(&call.path, ""))?;
                }
            }
        }
    }

    /// Downloads `path` under one of the worker's roots to the local path `to`, whose parent directory must
    /// exist. Otherwise behaves like [`put`](Self::put).
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub async fn get(
        &self,
        root: &str,
        path: &str,
        to: impl AsRef<Path>,
    ) -> Result<Receipt, FilesClientError> {
        let to = to.as_ref().to_owned();
        let local_path = to.to_string_lossy().into_owned();
        let (directory, name) =
            local::run(move || local::destination(&to)).await.map_err(FilesClientError::Local)?;
        let (mut call, mut retries) = (self.call(root, path), Retries::new(self.retry_timeout));
        loop {
            let (before, begun) = (call.furthest, Instant::now());
            match Box::pin(download::get(&mut call, &directory, &name, retries.is_first)).await {
                Ok(receipt) => return Ok(receipt),
                Err(ended) => {
                    let again = retries.back_off(&call, ended, begun, call.furthest > before).await;
                    again.map_err(|error| error.with_default_path(&call.path, &local_path))?;
                }
            }
        }
    }

    pub(super) fn worker(&self) -> &NodeId {
        self.worker.id()
    }

    pub(super) fn call(&self, root: &str, path: &str) -> Call {
        Call {
            worker: self.worker.clone(),
            root: root.to_owned(),
            path: path.to_owned(),
            on_progress: self.on_progress.clone(),
            on_skip: self.on_skip.clone(),
            allows_directories: self.allows_directories,
            furthest: 0,
        }
    }
}

/// Passes each skipped entry to the callback or, if there is none, returns the first one as an error.
pub(super) fn report_skipped(
    mut skipped: impl Iterator<Item = FilesError>,
    on_skip: Option<&SkipCallback>,
) -> Result<(), FilesError> {
    match on_skip {
        Some(on_skip) => skipped.for_each(|error| on_skip(&error)),
        None => skipped.next().map_or(Ok(()), Err)?,
    }
    Ok(())
}

/// The retry state of one copy, which backs off between attempts until one succeeds or the retry timeout
/// expires.
struct Retries {
    retry_timeout: Duration,
    waited: Duration,
    backoff: Duration,
    is_first: bool,
}

impl Retries {
    fn new(retry_timeout: Duration) -> Self {
        Self { retry_timeout, waited: Duration::ZERO, backoff: BACKOFF_MIN, is_first: true }
    }

    /// Waits for the backoff before the next attempt, or returns the final error if the copy should not be
    /// retried.
    async fn back_off(
        &mut self,
        call: &Call,
        ended: AttemptError,
        begun: Instant,
        made_progress: bool,
    ) -> Result<(), FilesClientError> {
        let why = match ended {
            AttemptError::Fatal(error) => return Err(error),
            AttemptError::Retry(why) => why,
            AttemptError::Unconfirmed(why) | AttemptError::NotStarted(why) => {
                self.waited += begun.elapsed();
                why
            }
        };
        if made_progress {
            (self.waited, self.backoff) = (Duration::ZERO, BACKOFF_MIN);
        }
        if call.worker.is_cut_off() {
            // Retrying with this handle cannot succeed.
            let (waited, why) = (begun.elapsed(), "the connection to the control node was lost".to_owned());
            return Err(FilesClientError::GaveUp { waited, why });
        }
        if self.waited >= self.retry_timeout {
            return Err(FilesClientError::GaveUp { waited: self.waited, why });
        }
        tracing::debug!(why, "file transfer interrupted; retrying");
        sleep(self.backoff).await;
        self.waited += self.backoff;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        self.is_first = false;
        Ok(())
    }
}
