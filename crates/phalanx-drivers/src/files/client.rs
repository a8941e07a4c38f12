//! The client that uploads files to a worker and downloads them from it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::{CallOptions, Reason, WorkerHandle};
use tokio::time::{Instant, sleep};

use super::class::{Progress, Receipt};
use super::error::FilesError;
use super::{local, receiving, sending};

/// The deadline for one command. The worker may have to hash 256 MiB on a slow disk before it replies.
const QUESTION_MAX: Duration = Duration::from_secs(120);

/// The default time for which a copy is retried without progress.
const PATIENCE: Duration = Duration::from_secs(60);

/// The initial retry backoff, doubled up to [`BACKOFF_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The maximum retry backoff.
const PAUSE_MAX: Duration = Duration::from_secs(2);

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
    fn named(self, there: &str, here: &str) -> Self {
        match self {
            Self::Worker(error) => Self::Worker(error.named(there)),
            Self::Local(error) => Self::Local(error.named(here)),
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
pub(super) enum Ended {
    /// A retry would fail in the same way.
    Finally(FilesClientError),
    /// The attempt was interrupted, and a retry may make progress.
    Again(String),
    /// The worker did not confirm the task's start. A retry may succeed, but this attempt's duration counts
    /// toward the retry timeout.
    Away(String),
    /// The worker was unreachable or refused the task. Retried like [`Unconfirmed`](Self::Unconfirmed).
    Absent(String),
}

impl From<FilesError> for Ended {
    /// Classifies an error that occurred on the local node.
    fn from(error: FilesError) -> Self {
        if error.may_pass() {
            Self::Again(error.to_string())
        } else {
            Self::Finally(FilesClientError::Local(error))
        }
    }
}

/// A callback that receives the progress of a copy.
pub(super) type Tell = Arc<dyn Fn(Progress) + Send + Sync>;

/// A callback that receives each entry that is skipped.
pub(super) type LeaveOut = Arc<dyn Fn(&FilesError) + Send + Sync>;

/// The state shared by all attempts of one copy.
pub(super) struct Call {
    pub(super) worker: WorkerHandle,
    pub(super) root: String,
    pub(super) path: String,
    pub(super) tell: Option<Tell>,
    pub(super) leave_out: Option<LeaveOut>,
    /// Whether a directory may be downloaded.
    pub(super) takes_folders: bool,
    /// The furthest offset that any attempt has reached.
    pub(super) best: u64,
}

impl Call {
    /// Reports progress to the callback, if there is one.
    pub(super) fn tell(&self, bytes: u64, bytes_total: u64) {
        if let Some(callback) = &self.tell {
            callback(Progress { bytes, bytes_total });
        }
    }
}

/// A client for copying files to and from one worker. Cheap to clone. Creating or dropping it has no side
/// effects. Requires a tokio runtime, whose blocking threads perform the local file I/O.
#[derive(Clone)]
pub struct FilesClient {
    worker: WorkerHandle,
    patience: Duration,
    tell: Option<Tell>,
    leave_out: Option<LeaveOut>,
    takes_folders: bool,
}

impl FilesClient {
    /// Creates a client for the files of `worker`.
    #[must_use]
    pub fn new(worker: WorkerHandle) -> Self {
        let options = CallOptions { deadline: QUESTION_MAX, ..CallOptions::default() };
        Self {
            worker: worker.with(options),
            patience: PATIENCE,
            tell: None,
            leave_out: None,
            takes_folders: true,
        }
    }

    /// Sets how long a copy is retried without progress after a lost link or a worker restart. Default: 60
    /// seconds. If the worker handle is [cut off](WorkerHandle::is_cut_off), the copy fails immediately;
    /// retry it with a new handle.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Makes downloads fail if the path is a directory.
    #[must_use]
    pub fn files_only(mut self) -> Self {
        self.takes_folders = false;
        self
    }

    /// Sets a callback that receives the progress after each chunk. The callback must not block.
    #[must_use]
    pub fn progress(mut self, tell: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        self.tell = Some(Arc::new(tell));
        self
    }

    /// Skips entries that cannot be copied and passes each to the callback: pipes, sockets, devices, names
    /// that are not UTF-8, and symbolic links that point outside the directory. An entry may be reported
    /// again after a lost link. Without this option, a directory with such entries is rejected.
    #[must_use]
    pub fn leave_out(mut self, tell: impl Fn(&FilesError) + Send + Sync + 'static) -> Self {
        self.leave_out = Some(Arc::new(tell));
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
        leave_out(opened.left_out(), self.leave_out.as_ref()).map_err(FilesClientError::Local)?;
        let outgoing = sending::Outgoing::new(opened);
        Box::pin(self.put_outgoing(self.call(root, path), &outgoing, true)).await
    }

    /// Uploads an opened source, retrying as needed. With `is_first`, the worker has not been reached before,
    /// so an unreachable worker is a fatal error.
    pub(super) async fn put_outgoing(
        &self,
        mut call: Call,
        outgoing: &sending::Outgoing,
        is_first: bool,
    ) -> Result<Receipt, FilesClientError> {
        let mut tries = Tries { is_first, ..Tries::new(self.patience) };
        loop {
            let (before, begun) = (call.best, Instant::now());
            // Boxed, so that the caller's own future stays small.
            match Box::pin(sending::put(&mut call, outgoing, tries.is_first)).await {
                Ok(receipt) => return Ok(receipt),
                Err(ended) => {
                    let again = tries.again(&call, ended, begun, call.best > before).await;
                    again.map_err(|error| error.named(&call.path, ""))?;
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
        let here = to.to_string_lossy().into_owned();
        let (folder, name) = local::run(move || local::place(&to)).await.map_err(FilesClientError::Local)?;
        let (mut call, mut tries) = (self.call(root, path), Tries::new(self.patience));
        loop {
            let (before, begun) = (call.best, Instant::now());
            match Box::pin(receiving::get(&mut call, &folder, &name, tries.is_first)).await {
                Ok(receipt) => return Ok(receipt),
                Err(ended) => {
                    let again = tries.again(&call, ended, begun, call.best > before).await;
                    again.map_err(|error| error.named(&call.path, &here))?;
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
            tell: self.tell.clone(),
            leave_out: self.leave_out.clone(),
            takes_folders: self.takes_folders,
            best: 0,
        }
    }
}

/// Passes each skipped entry to the callback or, if there is none, returns the first one as an error.
pub(super) fn leave_out(
    mut left_out: impl Iterator<Item = FilesError>,
    tell: Option<&LeaveOut>,
) -> Result<(), FilesError> {
    match tell {
        Some(tell) => left_out.for_each(|error| tell(&error)),
        None => left_out.next().map_or(Ok(()), Err)?,
    }
    Ok(())
}

/// The retry state of one copy, which backs off between attempts until one succeeds or the retry timeout
/// expires.
struct Tries {
    patience: Duration,
    waited: Duration,
    pause: Duration,
    is_first: bool,
}

impl Tries {
    fn new(patience: Duration) -> Self {
        Self { patience, waited: Duration::ZERO, pause: PAUSE_MIN, is_first: true }
    }

    /// Waits for the backoff before the next attempt, or returns the final error if the copy should not be
    /// retried.
    async fn again(
        &mut self,
        call: &Call,
        ended: Ended,
        begun: Instant,
        got_farther: bool,
    ) -> Result<(), FilesClientError> {
        let why = match ended {
            Ended::Finally(error) => return Err(error),
            Ended::Again(why) => why,
            Ended::Away(why) | Ended::Absent(why) => {
                self.waited += begun.elapsed();
                why
            }
        };
        if got_farther {
            (self.waited, self.pause) = (Duration::ZERO, PAUSE_MIN);
        }
        if call.worker.is_cut_off() {
            // Retrying with this handle cannot succeed.
            let (waited, why) = (begun.elapsed(), "the connection to the control node was lost".to_owned());
            return Err(FilesClientError::GaveUp { waited, why });
        }
        if self.waited >= self.patience {
            return Err(FilesClientError::GaveUp { waited: self.waited, why });
        }
        tracing::debug!(why, "file transfer interrupted; retrying");
        sleep(self.pause).await;
        self.waited += self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.is_first = false;
        Ok(())
    }
}
