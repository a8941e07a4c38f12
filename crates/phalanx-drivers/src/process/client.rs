//! Client functions for running programs on a worker from a control node.

use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, TaskError, TaskHandle, WorkerHandle};

use super::Output;
use super::class::{Finished, Follow, PAGE_BYTES_MAX, Page, Process, ProcessError, Run, Tell, TerminalSize};

/// The error of a call to a worker's process driver.
pub type ProgramError = CallError<ProcessError>;

/// A handle to a program on a worker. Cheap to clone. Dropping it does not stop the program.
#[derive(Clone)]
pub struct Program {
    worker: WorkerHandle,
    task: TaskHandle<Process>,
}

phalanx_base::opaque_debug!(Program);

/// Starts a program on a worker. Its events go to the control node's event handler for [`Process`], if there
/// is one. Its output is always written to its log.
///
/// # Errors
///
/// The [`CallError`] indicates whether the task may have started. A policy violation is an error of the task
/// and is returned by [`Program::finished`].
pub async fn run(worker: &WorkerHandle, run: Run) -> Result<Program, ProgramError> {
    let task = worker.start::<Process>(run).await?;
    Ok(Program { worker: worker.clone(), task })
}

/// Reads a page of a task's log from offset `from`, during or after the task. If there is no output yet,
/// waits up to `wait` (at most 20 seconds). The next page starts at [`Page::next`].
///
/// # Errors
///
/// [`ProcessError::NoSuchLog`] if the worker has no log for the task, or has deleted it. It is safe to retry.
pub async fn follow(
    worker: &WorkerHandle,
    task: &TaskId,
    from: u64,
    wait: Duration,
) -> Result<Page, ProgramError> {
    let bytes_max = u32::try_from(PAGE_BYTES_MAX).unwrap_or(u32::MAX);
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    worker.request::<Process>(Follow { task: task.clone(), from, bytes_max, wait_ms }).await
}

/// Returns the disk error that explains why a task's log lacks, or will lack, the output at `offset`. Returns
/// `None` if the output was merely deleted by log rotation. Also returns `None` if the worker does not know
/// the cause, for example because it has restarted or runs 0.1.0. Waits for a program that
/// is still starting.
///
/// # Errors
///
/// Same as [`follow`].
pub async fn why_missing(
    worker: &WorkerHandle,
    task: &TaskId,
    offset: u64,
) -> Result<Option<String>, ProgramError> {
    let request = Follow { task: task.clone(), from: offset, bytes_max: 0, wait_ms: 0 };
    match worker.request::<Process>(request).await {
        Ok(_) => Ok(None),
        Err(CallError::Failed(ProcessError::Disk(why))) => Ok(Some(why)),
        Err(error) => Err(error),
    }
}

impl Program {
    /// Creates a handle to the program of an already started task.
    #[must_use]
    pub fn of(worker: &WorkerHandle, task: TaskHandle<Process>) -> Self {
        Self { worker: worker.clone(), task }
    }

    /// Returns the program's task.
    #[must_use]
    pub fn task(&self) -> &TaskHandle<Process> {
        &self.task
    }

    /// Writes up to [`WRITE_BYTES_MAX`](super::WRITE_BYTES_MAX) bytes to the program's standard input. `Ok`
    /// means that the bytes are queued.
    ///
    /// # Errors
    ///
    /// [`ProcessError::StdinFull`] if the program is not reading, or [`ProcessError::StdinClosed`] if its
    /// standard input is closed.
    pub async fn write(&self, bytes: impl Into<Bytes>) -> Result<(), ProgramError> {
        self.task.command(Tell::Write(bytes.into())).await
    }

    /// Closes the program's standard input.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the worker may have received the command.
    pub async fn close_stdin(&self) -> Result<(), ProgramError> {
        self.task.command(Tell::CloseStdin).await
    }

    /// Sends a signal to the program's process group.
    ///
    /// # Errors
    ///
    /// [`ProcessError::NoSuchSignal`] if the signal number is invalid. Otherwise the [`CallError`] indicates
    /// whether the worker may have received the command.
    pub async fn signal(&self, signal: i32) -> Result<(), ProgramError> {
        self.task.command(Tell::Signal(signal)).await
    }

    /// Resizes the program's terminal.
    ///
    /// # Errors
    ///
    /// [`ProcessError::NoTerminal`] if the program has no terminal. Otherwise the [`CallError`] indicates
    /// whether the worker may have received the command.
    pub async fn resize(&self, rows: u16, columns: u16) -> Result<(), ProgramError> {
        self.task.command(Tell::Resize(TerminalSize { rows, columns })).await
    }

    /// Sends SIGTERM to the program's process group, and kills the program and its descendants after `grace`.
    /// Does not wait for the exit; use [`Program::finished`] for that.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the worker may have received the command.
    pub async fn stop(&self, grace: Duration) -> Result<(), ProgramError> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.task.command(Tell::Stop { grace_ms }).await
    }

    /// Waits for the program to exit and returns its result. Cancellation safe.
    ///
    /// # Errors
    ///
    /// [`TaskError::Failed`] if the program did not run. Otherwise the same as [`TaskHandle::output`].
    pub async fn finished(&self) -> Result<Finished, TaskError<ProcessError>> {
        self.task.output().await
    }

    /// Returns a reader for the complete output of an [attached](Run::attached) program. Only one reader can
    /// be active at a time. A new reader replaces the current one if the worker still has all output from the
    /// first byte on. Otherwise the new reader is refused.
    #[must_use]
    pub fn output(&self) -> Output {
        Output::new(self.task.clone())
    }

    /// Reads a page of the program's log. See [`follow`].
    ///
    /// # Errors
    ///
    /// Same as [`follow`].
    pub async fn follow(&self, from: u64, wait: Duration) -> Result<Page, ProgramError> {
        follow(&self.worker, self.task.id(), from, wait).await
    }
}
