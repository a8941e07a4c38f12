//! Client functions for running containers on a worker from a control node.

use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, Reason, TaskError, TaskHandle, WorkerHandle};

use super::class::{
    Answer, Ask, Docker, Done, Exec, ExecOutput, Finished, ImageInfo, Listed, Orphan, Page, Stats, Tell, Work,
};
use super::error::DockerError;
use super::run::Run;

/// The error of a call to a worker's Docker driver.
pub type ContainerError = CallError<DockerError>;

/// An error from pulling or loading an image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    /// The task did not start, or the caller cannot know whether it did.
    #[error("cannot start the image task: {0}")]
    Start(ContainerError),
    /// The task started but failed to pull or load the image.
    #[error("the image task failed: {}", why(.0))]
    Task(TaskError<DockerError>),
}

/// Returns the task's own error if it has one, which is more informative than the wrapper.
fn why(error: &TaskError<DockerError>) -> &dyn Display {
    match error {
        TaskError::Failed(error) => error,
        error => error,
    }
}

/// A handle to a container on a worker. Cheap to clone. Dropping it does not stop the container.
#[derive(Clone)]
pub struct Container {
    worker: WorkerHandle,
    task: TaskHandle<Docker>,
}

phalanx_base::opaque_debug!(Container);

/// Runs a container on a worker. Its output goes to the control node's event handler for [`Docker`], if there
/// is one.
///
/// # Errors
///
/// The [`CallError`] indicates whether the task may have started. A policy violation is an error of the task
/// and is returned by [`Container::finished`].
pub async fn run(worker: &WorkerHandle, run: Run) -> Result<Container, ContainerError> {
    let task = worker.start::<Docker>(Work::Run(Box::new(run))).await?;
    Ok(Container { worker: worker.clone(), task })
}

/// Pulls an image on a worker and returns the image's ID. Dropping the future does not cancel the pull.
///
/// # Errors
///
/// Returns an [`ImageError`] if the pull fails. It is safe to retry.
pub async fn pull(worker: &WorkerHandle, image: impl Into<String>) -> Result<String, ImageError> {
    let task = worker.start::<Docker>(Work::Pull(image.into())).await.map_err(ImageError::Start)?;
    match task.output().await.map_err(ImageError::Task)? {
        Done::Pulled(image) => Ok(image),
        _ => Err(ImageError::Task(malformed())),
    }
}

/// Sends an image archive in `docker save` format to a worker and loads it. Returns the full references of
/// the loaded images. Dropping the future aborts the transfer, but the images may already be loaded.
///
/// # Errors
///
/// Returns an [`ImageError`] if the archive is not loaded. It is safe to retry.
pub async fn load<E: Display>(
    worker: &WorkerHandle,
    chunks: impl Stream<Item = Result<Bytes, E>> + Send,
) -> Result<Vec<String>, ImageError> {
    let task = worker.start::<Docker>(Work::Load).await.map_err(ImageError::Start)?;
    let mut output = pin!(task.output());
    // The task's result carries the reason, whether the task ends early or the transfer is interrupted.
    let end = tokio::select! {
        biased;
        end = &mut output => end,
        _ = task.send(chunks) => output.await,
    };
    match end.map_err(ImageError::Task)? {
        Done::Loaded(images) => Ok(images),
        _ => Err(ImageError::Task(malformed())),
    }
}

/// Loads an in-memory image archive on a worker, like [`load`].
///
/// # Errors
///
/// Same as [`load`].
pub async fn load_bytes(worker: &WorkerHandle, archive: impl Into<Bytes>) -> Result<Vec<String>, ImageError> {
    let chunk: Result<Bytes, !> = Ok(archive.into());
    load(worker, stream::iter([chunk])).await
}

/// Lists a worker's containers that belong to no running task: those from before a restart of the worker and
/// those kept after exiting.
///
/// # Errors
///
/// [`DockerError::DaemonAbsent`] if the daemon is unreachable, or another [`CallError`] if the request fails.
pub async fn orphans(worker: &WorkerHandle) -> Result<Vec<Orphan>, ContainerError> {
    match worker.request::<Docker>(Ask::Orphans).await? {
        Answer::Orphans(orphans) => Ok(orphans),
        _ => Err(CallError::Aborted(Reason::Malformed)),
    }
}

/// Lists all containers of a worker, oldest first.
///
/// # Errors
///
/// Same as [`orphans`].
pub async fn containers(worker: &WorkerHandle) -> Result<Vec<Listed>, ContainerError> {
    match worker.request::<Docker>(Ask::Containers).await? {
        Answer::Containers(containers) => Ok(containers),
        _ => Err(CallError::Aborted(Reason::Malformed)),
    }
}

/// Lists a worker's local images that its policy allows, sorted by reference.
///
/// # Errors
///
/// Same as [`orphans`].
pub async fn images(worker: &WorkerHandle) -> Result<Vec<ImageInfo>, ContainerError> {
    match worker.request::<Docker>(Ask::Images).await? {
        Answer::Images(images) => Ok(images),
        _ => Err(CallError::Aborted(Reason::Malformed)),
    }
}

/// Reads a page of a container's output from offset `from`, while the container runs and for a while after.
/// If there is no output yet, waits up to `wait` (at most 20 seconds). The next page starts at
/// [`Page::next`]. Unless the container is [attached](super::Run::attached), only the last
/// [`BACKLOG_BYTES_MAX`](super::BACKLOG_BYTES_MAX) bytes are available.
///
/// # Errors
///
/// [`DockerError::NoSuchOutput`] if the worker has no output for the task, or has discarded it. It is safe to
/// retry.
pub async fn follow(
    worker: &WorkerHandle,
    task: &TaskId,
    from: u64,
    wait: Duration,
) -> Result<Page, ContainerError> {
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    match worker.request::<Docker>(Ask::Output { task: task.clone(), from, wait_ms }).await? {
        Answer::Output(page) => Ok(page),
        _ => Err(CallError::Aborted(Reason::Malformed)),
    }
}

/// Removes an orphan container by its ID, killing it first if it is running.
///
/// # Errors
///
/// [`DockerError::NoSuchContainer`] if the ID is not an orphan of this worker. Otherwise the [`CallError`]
/// indicates whether the container may have been removed.
pub async fn remove(worker: &WorkerHandle, container: impl Into<String>) -> Result<(), ContainerError> {
    match worker.request::<Docker>(Ask::Remove(container.into())).await? {
        Answer::Removed => Ok(()),
        _ => Err(CallError::Aborted(Reason::Malformed)),
    }
}

fn malformed() -> TaskError<DockerError> {
    TaskError::Aborted(Reason::Malformed)
}

impl Container {
    /// Creates a handle to the container of an already started task.
    #[must_use]
    pub fn of(worker: &WorkerHandle, task: TaskHandle<Docker>) -> Self {
        Self { worker: worker.clone(), task }
    }

    /// Returns the container's task.
    #[must_use]
    pub fn task(&self) -> &TaskHandle<Docker> {
        &self.task
    }

    /// Sends a signal to the container's main process.
    ///
    /// # Errors
    ///
    /// [`DockerError::NoSuchSignal`] if the signal number is invalid. Otherwise the [`CallError`] indicates
    /// whether the worker may have received the command.
    pub async fn signal(&self, signal: i32) -> Result<(), ContainerError> {
        self.task.command(Tell::Signal(signal)).await
    }

    /// Sends the image's stop signal and kills the container after `grace`. Does not wait for the exit; use
    /// [`Container::finished`] for that.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the worker may have received the command.
    pub async fn stop(&self, grace: Duration) -> Result<(), ContainerError> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.task.command(Tell::Stop { grace_ms }).await
    }

    /// Runs a command in the container and waits for it to exit. If the request's deadline passes, the
    /// command keeps running.
    ///
    /// # Errors
    ///
    /// [`DockerError::NotRunning`] if the container is not running. Otherwise the [`CallError`] indicates
    /// whether the command may have run.
    pub async fn exec(&self, exec: Exec) -> Result<ExecOutput, ContainerError> {
        let task = self.task.id().clone();
        match self.worker.request::<Docker>(Ask::Exec { task, exec }).await? {
            Answer::Exec(output) => Ok(output),
            _ => Err(CallError::Aborted(Reason::Malformed)),
        }
    }

    /// Returns the container's current resource usage.
    ///
    /// # Errors
    ///
    /// [`DockerError::NotRunning`] if the container is not running, or another [`CallError`] if the request
    /// fails.
    pub async fn stats(&self) -> Result<Stats, ContainerError> {
        match self.worker.request::<Docker>(Ask::Stats(self.task.id().clone())).await? {
            Answer::Stats(stats) => Ok(stats),
            _ => Err(CallError::Aborted(Reason::Malformed)),
        }
    }

    /// Waits for the container to exit and returns its result. Cancellation safe.
    ///
    /// # Errors
    ///
    /// [`TaskError::Failed`] if the container did not run. Otherwise the same as [`TaskHandle::output`].
    pub async fn finished(&self) -> Result<Finished, TaskError<DockerError>> {
        match self.task.output().await? {
            Done::Ended(finished) => Ok(finished),
            _ => Err(malformed()),
        }
    }
}
