//! The worker's implementation of the built-in operations, and the [`WorkerHandle`] methods that call them.

use std::time::Duration;

use phalanx_base::{Labels, NodeStatus};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use super::now;
use super::operation_error::{OperationError, UNEXPECTED};
use super::pages::encoded_bytes;
use super::worker::Input;
use super::worker_handle::WorkerHandle;
use crate::class::Nothing;
use crate::context::RequestContext;
use crate::events::LOGS_MAX;
use crate::handler::JobHandler;
use crate::operations::{
    ENDED_TASKS_PAGE_MAX, EndedTask, NodeInfo, Operation, OperationReply, Operations, StopProgress,
    TASKS_PAGE_MAX, TaskDetails, TaskInfo,
};
use crate::outcome::{CallError, REASON_TEXT_BYTES_MAX, Reason};
use crate::task_queries::PROGRAM_BYTES_MAX;
use crate::wire::{CallId, TaskId};
use crate::worker::WorkerCore;
use crate::worker_drain::DrainKind;

/// A built-in operation sent to the worker's I/O driver.
pub(super) struct OperationRequest {
    pub(super) operation: Operation,
    /// The call that requested the operation, or `None` if this node requested it itself.
    pub(super) call: Option<CallId>,
    pub(super) reply: oneshot::Sender<OperationReply>,
}

/// A handler that passes operations to the I/O driver, which owns the worker's state.
pub(super) struct OperationsHandler {
    /// The driver's inbox. The reference is weak because the driver owns the handlers.
    pub(super) inbox: mpsc::WeakSender<Input>,
}

impl JobHandler<Operations> for OperationsHandler {
    async fn request(&self, cx: RequestContext, operation: Operation) -> Result<OperationReply, Nothing> {
        let (reply, response) = oneshot::channel();
        if let Some(inbox) = self.inbox.upgrade() {
            // A stopped driver drops the request, which closes the reply channel.
            let call = Some(cx.call.clone());
            let _ = inbox.send(Input::Operation(OperationRequest { operation, call, reply })).await;
        }
        match response.await {
            Ok(reply) => Ok(reply),
            Err(_) => cx.refuse().await,
        }
    }
}

/// The maximum grace period that a stopping worker gives its tasks, which bounds how long a caller can tie it
/// up.
pub(super) const STOP_GRACE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Applies an operation to the worker's core and returns the reply.
pub(super) fn operate(core: &mut WorkerCore, operation: Operation) -> OperationReply {
    match operation {
        Operation::Info => OperationReply::Info(NodeInfo {
            boot: core.boot().clone(),
            status: core.status(),
            tasks: u32::try_from(core.running_tasks()).unwrap_or(u32::MAX),
            labels: core.labels().clone(),
            classes: core.classes().to_vec(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }),
        Operation::Status => OperationReply::Status(core.status()),
        Operation::Tasks { after } => {
            let mut tasks = core.tasks().filter(|info| is_after(&info.task, after.as_ref()));
            let page = tasks.by_ref().take(TASKS_PAGE_MAX).collect();
            OperationReply::Tasks { tasks: page, more: tasks.next().is_some() }
        }
        Operation::Labels => OperationReply::Labels(core.labels().clone()),
        Operation::SetLabels(labels) => {
            core.handle_labels(labels);
            OperationReply::Labels(core.labels().clone())
        }
        Operation::Ready => {
            core.handle_ready();
            OperationReply::Status(core.status())
        }
        Operation::Standby => {
            core.handle_standby();
            OperationReply::Status(core.status())
        }
        Operation::Stop { grace_ms } => {
            core.handle_stop(now(), now() + Duration::from_millis(grace_ms).min(STOP_GRACE_MAX));
            OperationReply::Status(core.status())
        }
        Operation::Stopping => OperationReply::Stopping(core.stop_progress(now())),
        Operation::Task { task } => OperationReply::Task(core.task_details(now(), &task)),
        Operation::EndedTasks { after } => {
            let mut tasks = core.ended_tasks(now()).filter(|ended| is_after(&ended.task, after.as_ref()));
            let page = tasks.by_ref().take(ENDED_TASKS_PAGE_MAX).collect();
            OperationReply::EndedTasks { tasks: page, more: tasks.next().is_some() }
        }
    }
}

fn is_after(task: &TaskId, after: Option<&TaskId>) -> bool {
    after.is_none_or(|after| task > after)
}

/// The maximum size in bytes of one worker's task list. It allows for the maximum number of tasks (one per
/// event log), each with a command line and two texts of maximum length.
const LISTED_BYTES_MAX: usize = LOGS_MAX * (PROGRAM_BYTES_MAX + 2 * REASON_TEXT_BYTES_MAX);

/// An accumulator for a worker's paginated list, with limits on its size.
pub(super) struct Pages<T> {
    pub(super) all: Vec<T>,
    bytes: usize,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { all: Vec::new(), bytes: 0 }
    }
}

impl<T: Serialize> Pages<T> {
    /// Appends a page and returns whether to request another. Fails if the list outgrows what a worker can
    /// have, which indicates a misbehaving worker.
    pub(super) fn append(&mut self, page: Vec<T>, more: bool) -> Result<bool, OperationError> {
        self.bytes += encoded_bytes(&page);
        if self.all.len() + page.len() > 2 * LOGS_MAX || self.bytes > LISTED_BYTES_MAX {
            tracing::warn!(
                tasks = self.all.len(),
                bytes = self.bytes,
                "a worker lists more tasks than it can have: no further pages are requested"
            );
            return Err(UNEXPECTED);
        }
        let has_more = more && !page.is_empty();
        self.all.extend(page);
        Ok(has_more)
    }
}

impl WorkerHandle {
    async fn operate(&self, operation: Operation) -> Result<OperationReply, OperationError> {
        self.request::<Operations>(operation).await
    }

    async fn status_after(&self, operation: Operation) -> Result<NodeStatus, OperationError> {
        match self.operate(operation).await? {
            OperationReply::Status(status) => Ok(status),
            _ => Err(UNEXPECTED),
        }
    }

    async fn labels_after(&self, operation: Operation) -> Result<Labels, OperationError> {
        match self.operate(operation).await? {
            OperationReply::Labels(labels) => Ok(labels),
            _ => Err(UNEXPECTED),
        }
    }

    /// Returns the worker's identity, status, labels, job classes and version. Dropping the future cancels
    /// the request.
    ///
    /// # Errors
    /// Returns a [`CallError`] if the request gets no reply. The request has no side effects.
    pub async fn info(&self) -> Result<NodeInfo, OperationError> {
        match self.operate(Operation::Info).await? {
            OperationReply::Info(info) => Ok(info),
            _ => Err(UNEXPECTED),
        }
    }

    /// Queries the worker for its current status. Dropping the future cancels the request.
    ///
    /// # Errors
    /// Fails like [`info`](Self::info).
    pub async fn status(&self) -> Result<NodeStatus, OperationError> {
        self.status_after(Operation::Status).await
    }

    /// Lists the worker's unfinished tasks, sorted by ID. The list is fetched page by page, so a task that
    /// starts or ends meanwhile may or may not be included.
    ///
    /// # Errors
    /// Fails like [`info`](Self::info).
    pub async fn tasks(&self) -> Result<Vec<TaskInfo>, OperationError> {
        let mut pages = Pages::<TaskInfo>::default();
        loop {
            let after = pages.all.last().map(|last| last.task.clone());
            match self.operate(Operation::Tasks { after }).await? {
                OperationReply::Tasks { tasks, more } => {
                    if !pages.append(tasks, more)? {
                        return Ok(pages.all);
                    }
                }
                _ => return Err(UNEXPECTED),
            }
        }
    }

    /// Lists the finished tasks that the worker still remembers, sorted by ID, with how and when each ended.
    /// The list is paginated like that of [`tasks`](Self::tasks).
    ///
    /// # Errors
    /// Fails like [`info`](Self::info).
    pub async fn ended_tasks(&self) -> Result<Vec<EndedTask>, OperationError> {
        let mut pages = Pages::<EndedTask>::default();
        loop {
            let after = pages.all.last().map(|last| last.task.clone());
            match self.operate(Operation::EndedTasks { after }).await? {
                OperationReply::EndedTasks { tasks, more } => {
                    if !pages.append(tasks, more)? {
                        return Ok(pages.all);
                    }
                }
                _ => return Err(UNEXPECTED),
            }
        }
    }

    /// Returns the details of a running or finished task, including its last log lines. Returns `None` if the
    /// worker does not know the task or no longer remembers it.
    ///
    /// # Errors
    /// Fails like [`info`](Self::info).
    pub async fn task_details(&self, task: &TaskId) -> Result<Option<TaskDetails>, OperationError> {
        match self.operate(Operation::Task { task: task.clone() }).await? {
            OperationReply::Task(details) => Ok(details),
            _ => Err(UNEXPECTED),
        }
    }

    /// Returns the worker's labels.
    ///
    /// # Errors
    /// Fails like [`info`](Self::info).
    pub async fn labels(&self) -> Result<Labels, OperationError> {
        self.labels_after(Operation::Labels).await
    }

    /// Replaces the worker's labels until it restarts. Its owner is notified immediately.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the change may have been applied.
    pub async fn set_labels(&self, labels: Labels) -> Result<(), OperationError> {
        self.labels_after(Operation::SetLabels(labels)).await.map(drop)
    }

    /// Makes the worker accept tasks again, regardless of its previous state. Returns its new status.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the change may have been applied.
    pub async fn take_tasks(&self) -> Result<NodeStatus, OperationError> {
        self.status_after(Operation::Ready).await
    }

    /// A deprecated alias of [`take_tasks`](Self::take_tasks).
    ///
    /// # Errors
    /// Fails like [`take_tasks`](Self::take_tasks).
    #[deprecated(
        since = "0.1.3",
        note = "renamed to `take_tasks`, because it does not wait until the worker is ready"
    )]
    pub async fn ready(&self) -> Result<NodeStatus, OperationError> {
        self.take_tasks().await
    }

    /// Makes the worker stop accepting new tasks. Running tasks continue and requests are still served.
    /// Returns the worker's new status.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the change may have been applied.
    pub async fn standby(&self) -> Result<NodeStatus, OperationError> {
        self.status_after(Operation::Standby).await
    }

    /// Drains the worker and returns its new status. The worker accepts no new tasks, and the
    /// [`Labels::DRAINING`] label makes job supervisors start its job instances elsewhere. Those instances
    /// stop here once their replacements run, and other tasks continue. [`take_tasks`](Self::take_tasks)
    /// removes the label and ends the drain.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the change may have been applied. [`Reason::TooLarge`]
    /// means that the drain label would exceed the label limits.
    pub async fn drain(&self) -> Result<NodeStatus, OperationError> {
        self.drain_as(DrainKind::UntilRestart).await
    }

    /// Drains the worker like [`drain`](Self::drain), with the given kind.
    ///
    /// # Errors
    /// Fails like [`drain`](Self::drain).
    #[doc(hidden)]
    pub async fn drain_as(&self, kind: DrainKind) -> Result<NodeStatus, OperationError> {
        let mut labels = self.labels().await?;
        // The provisioner cancels its own drains, so it must not relabel an operator's drain as its own.
        if kind != DrainKind::ScaleDown || DrainKind::of(&labels).is_none() {
            if !kind.mark(&mut labels) {
                let bytes_max = Labels::LENGTH_MAX as u64;
                return Err(CallError::NotExecuted(Reason::TooLarge { bytes: bytes_max + 1, bytes_max }));
            }
            self.set_labels(labels).await?;
        }
        self.standby().await
    }

    /// Makes the worker stop accepting tasks and asks each running task to stop. Tasks still running after
    /// `grace` are killed. The worker is `Stopping` until its tasks have ended and `Stopped` afterward, and
    /// serves requests throughout.
    ///
    /// Returns the new status without waiting for the tasks. Use [`stop_progress`](Self::stop_progress) to
    /// follow them.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the change may have been applied.
    pub async fn stop_tasks(&self, grace: Duration) -> Result<NodeStatus, OperationError> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.status_after(Operation::Stop { grace_ms }).await
    }

    /// A deprecated alias of [`stop_tasks`](Self::stop_tasks).
    ///
    /// # Errors
    /// Fails like [`stop_tasks`](Self::stop_tasks).
    #[deprecated(since = "0.1.3", note = "renamed to `stop_tasks`, because it does not stop the worker")]
    pub async fn stop(&self, grace: Duration) -> Result<NodeStatus, OperationError> {
        self.stop_tasks(grace).await
    }

    /// Returns the progress of a stopping worker: which tasks still run, whether each was asked to stop, and
    /// when it will be killed. Dropping the future cancels the request.
    ///
    /// # Errors
    /// Fails like [`info`](Self::info). Workers of older versions do not support this request.
    pub async fn stop_progress(&self) -> Result<StopProgress, OperationError> {
        match self.operate(Operation::Stopping).await? {
            OperationReply::Stopping(progress) => Ok(progress),
            _ => Err(UNEXPECTED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_list_is_rejected() {
        let mut pages = Pages::default();
        assert_eq!(pages.append(vec![0; 256], true), Ok(true));
        assert_eq!(pages.append(Vec::new(), true), Ok(false), "an empty page is the last one");
        let ended = (0..1_000).find_map(|_| pages.append(vec![0; 256], true).err());
        assert_eq!(ended, Some(UNEXPECTED));
        assert!(pages.all.len() <= 2 * LOGS_MAX);
    }

    #[test]
    fn list_exceeding_byte_limit_is_rejected() {
        let mut pages = Pages::default();
        let huge = "x".repeat(1_000_000);
        let taken = (0..1_000).take_while(|_| pages.append(vec![huge.clone()], true).is_ok()).count();
        assert_eq!(taken, LISTED_BYTES_MAX / 1_000_004);
    }
}
