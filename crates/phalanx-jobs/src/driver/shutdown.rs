//! Delays a worker's shutdown until the job supervisors have received the results of its tasks.

use phalanx_base::sorted::SortedMap;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::now;
use super::streams::Streams;
use super::worker::{Input, WorkerService};
use crate::operations::{OperationReply, TaskDetails};
use crate::tasks::END_HEARD_MAX;
use crate::wire::{CallId, TaskId};
use crate::worker::WorkerCore;

/// Delays a worker's shutdown until its task results have been sent. Holds the unsent results and the callers
/// that wait for the shutdown.
#[derive(Default)]
pub(super) struct ShutdownBarrier {
    /// The finished tasks whose results have not been sent yet, keyed by the call that requested the result.
    pending_replies: SortedMap<CallId, TaskId>,
    waiting: Vec<oneshot::Sender<()>>,
}

impl ShutdownBarrier {
    /// Registers a waiter to notify once all task results are delivered.
    pub(super) fn wait(&mut self, waiter: oneshot::Sender<()>) {
        self.waiting.push(waiter);
    }

    /// If `reply` reports that a task has ended, records that this reply is about to be sent, so that the
    /// worker's shutdown can wait for its delivery.
    pub(super) fn handle_reply(&mut self, call: Option<CallId>, reply: &OperationReply) {
        if let OperationReply::Task(Some(TaskDetails { task, end: Some(_), .. })) = reply {
            self.pending_replies.extend(call.map(|call| (call, task.clone())));
        }
    }

    /// Records that a call has been answered or has ended otherwise. If the call's reply reports the end of a
    /// task, returns that task.
    pub(super) fn handle_end(&mut self, call: &CallId) -> Option<TaskId> {
        self.pending_replies.remove(call)
    }

    /// Notifies the waiters if all task results have been delivered.
    pub(super) fn notify_if_done(&mut self, core: &WorkerCore, streams: &mut Streams) {
        if self.waiting.is_empty() || !core.are_ends_heard(now()) {
            return;
        }
        // Flush first, because a waiter may close the links immediately from another thread.
        streams.flush();
        for waiter in self.waiting.drain(..) {
            let _ = waiter.send(());
        }
    }
}

impl WorkerService {
    /// Waits up to [`END_HEARD_MAX`](crate::END_HEARD_MAX) for the job supervisors to receive the results of
    /// this worker's tasks. Call this on a stopped worker before it exits. Cancellation safe.
    pub async fn ends_heard(&self) {
        let (sender, delivered) = oneshot::channel();
        self.send_input(Input::AwaitEndsReported(sender)).await;
        // An error means that the worker's driver has already stopped.
        let _ = timeout(END_HEARD_MAX, delivered).await;
    }
}
