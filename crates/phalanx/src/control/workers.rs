//! The methods of [`Control`] that list, label and forget workers, and query their tasks.

use std::borrow::Borrow;
use std::sync::Arc;

use phalanx_base::{Labels, NodeId};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{
    Directory, Forgotten, JobClass, Nodes, OperationError, Reason, TaskEnding, TaskHandle, Tasks,
    WorkerHandle, WorkerInfo,
};

use super::Control;
use crate::shared::labels::LabelsChangeError;
use crate::shared::missing::MissingWorker;

impl Control {
    /// Returns a handle to the named worker, whichever control node hosts it. This does no I/O, so an unknown
    /// name only causes an error when the handle is used.
    #[must_use]
    pub fn worker(&self, id: impl Borrow<NodeId>) -> WorkerHandle {
        self.handles.service.worker(id.borrow().clone())
    }

    /// Returns a handle to a task that another caller started, through this or another control node. See
    /// [`WorkerHandle::task`]. Dropping the future cancels the request.
    ///
    /// # Errors
    /// Returns [`OperationError`] if the worker is unreachable or does not know the task, or no longer knows
    /// it.
    pub async fn task<C: JobClass>(
        &self,
        worker: impl Borrow<NodeId>,
        task: &TaskId,
    ) -> Result<TaskHandle<C>, OperationError> {
        self.worker(worker).task(task).await
    }

    /// Lists every worker in the cluster, including the control nodes' local workers, and the control nodes
    /// that did not respond. A worker that has just connected or is being handed over may be absent. Lost
    /// workers are listed by [`missing`](Self::missing) instead.
    pub async fn nodes(&self) -> Nodes {
        self.handles.service.nodes().await
    }

    /// Returns this node's list of the workers that disconnected without leaving gracefully and have not
    /// returned, sorted by name. Each is listed for a day or until an operator [forgets](Self::forget) it,
    /// and only the latest 10,000 are kept. A worker that a later call to [`nodes`](Self::nodes) lists has
    /// returned.
    #[must_use]
    pub fn missing(&self) -> Vec<Arc<MissingWorker>> {
        self.handles.missing.table().list()
    }

    /// Returns the record of a worker if it is [`missing`](Self::missing).
    #[must_use]
    pub fn missing_worker(&self, worker: impl Borrow<NodeId>) -> Option<Arc<MissingWorker>> {
        self.handles.missing.table().find(worker.borrow())
    }

    /// Lists every running task in the cluster, and the nodes that did not respond.
    pub async fn tasks(&self) -> Tasks {
        self.handles.service.tasks().await
    }

    /// Returns the control node that hosts a worker, according to the local copy of the location records.
    /// This does no I/O, and lags briefly while the worker moves. Calls to the worker are routed
    /// automatically and do not need this.
    #[must_use]
    pub fn location_of(&self, worker: impl Borrow<NodeId>) -> Option<NodeId> {
        self.handles.locations.location(worker.borrow())
    }

    /// Lists the workers that this node hosts or has recently been in contact with.
    pub async fn workers(&self) -> Vec<WorkerInfo> {
        self.handles.service.workers().await
    }

    /// Returns the exit status of a task for display: its state, its program's exit code or signal, and the
    /// reason. It is kept for the last 16,384 tasks that were reported by
    /// [`ClusterEvent::TaskStopped`](crate::ClusterEvent::TaskStopped). Returns `None` for other tasks, and
    /// for workers older than 0.1.2.
    #[must_use]
    pub fn task_ending(&self, worker: &NodeId, task: &TaskId) -> Option<TaskEnding> {
        self.handles.service.task_ending(worker, task)
    }

    /// Sets a worker's labels persistently. The worker's owner applies them shortly afterwards, and again
    /// whenever the worker attaches with different ones. So they override the worker's configured labels
    /// shortly after each start, and labels that the worker or a handle sets last at most until it attaches
    /// again. A disconnected worker gets them when it connects. The labels are replicated to all control
    /// nodes and persisted. Of two concurrent changes, the later one wins.
    ///
    /// Returns once this node has recorded the labels. They reach the other control nodes shortly afterwards.
    /// If the future is dropped, the change may or may not be applied.
    ///
    /// # Errors
    /// Returns [`LabelsChangeError`] if the labels cannot be recorded. Nothing has changed in that case.
    pub async fn set_labels(
        &self,
        worker: impl Borrow<NodeId>,
        labels: Labels,
    ) -> Result<(), LabelsChangeError> {
        self.handles.label_store.set(worker.borrow(), &labels).await
    }

    /// Removes the labels stored by [`set_labels`](Self::set_labels), if any. The worker keeps them until it
    /// restarts, and then uses its configured labels. If the future is dropped, the change may or may not be
    /// applied.
    ///
    /// # Errors
    /// Returns [`LabelsChangeError`] if the change cannot be recorded. Nothing has changed in that case.
    pub async fn clear_labels(&self, worker: impl Borrow<NodeId>) -> Result<(), LabelsChangeError> {
        self.handles.label_store.clear(worker.borrow()).await
    }

    /// Returns this node's copy of the labels that [`set_labels`](Self::set_labels) stored for a worker. For
    /// the worker's current labels, see [`nodes`](Self::nodes).
    pub async fn labels_of(&self, worker: impl Borrow<NodeId>) -> Option<Labels> {
        self.handles.label_store.get(worker.borrow()).await
    }

    /// Drops the state that all control nodes keep for a permanently lost worker, so that calls to it fail
    /// immediately. A connected worker is not affected, and a forgotten one may still reconnect. Labels from
    /// [`set_labels`](Self::set_labels) are removed too, if it is certain that no control node hosts the
    /// worker.
    ///
    /// Returns whether the worker was connected, dropped or unknown in the cluster as a whole. The other
    /// control nodes drop their state shortly afterwards. If the future is dropped, the worker may or may not
    /// be forgotten.
    pub async fn forget(&self, worker: impl Borrow<NodeId>) -> Forgotten {
        let worker = worker.borrow();
        let here = self.handles.service.forget(worker).await;
        if here == Forgotten::Connected {
            return here;
        }
        // Query the other control nodes first, because they no longer know the worker once they are notified.
        let host = self.handles.service.host_of(worker).await;
        let was_missing = self.handles.missing.forget(worker).await;
        self.node.news.forget(worker.clone());
        if matches!(host, Err(Reason::NotConnected | Reason::NotFound))
            && let Err(error) = self.handles.label_store.clear(worker).await
        {
            tracing::warn!(%worker, %error, "cannot remove the stored labels of a forgotten worker");
        }
        here.max(match host {
            Ok(_) => Forgotten::Connected,
            Err(_) if was_missing => Forgotten::Dropped,
            Err(Reason::NotConnected) => Forgotten::Dropped,
            Err(_) => Forgotten::Unknown,
        })
    }
}
