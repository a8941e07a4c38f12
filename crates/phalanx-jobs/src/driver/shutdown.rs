//! The waits of a graceful shutdown: for calls and transfers, for the acknowledgement of events, and for the job
//! supervisors to receive the results of tasks.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use phalanx_base::planted;
use phalanx_base::sorted::SortedMap;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::control::ControlService;
use super::shard::HandlerStage;
use super::streams::Streams;
use super::worker::{Input, WorkerService};
use super::{now, shard};
use crate::operations::{OperationReply, TaskDetails};
use crate::tasks::END_HEARD_MAX;
use crate::wire::{CallId, TaskId};
use crate::worker::{ShutdownStage, WorkerCore};

/// How often a shutdown checks whether the work that it waits for has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the last control node waits for its workers to begin a shutdown of their own. The nodes of a cluster are often
/// stopped together, and no other node could pass the last ends to the handlers.
const JOINT_SHUTDOWN_WAIT: Duration = Duration::from_secs(1);

/// The work that a worker's shutdown waits for.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Unfinished {
    /// The number of requests and transfers.
    pub(super) calls: usize,
    /// The number of unacknowledged events and ends.
    pub(super) entries: usize,
}

/// Waits until `unfinished` returns 0 or the deadline has passed, and returns its last result.
async fn poll_until<F: Future<Output = usize>>(deadline: Instant, unfinished: impl Fn() -> F) -> usize {
    loop {
        let count = unfinished().await;
        if count == 0 || now() >= deadline {
            return count;
        }
        sleep(POLL_INTERVAL).await;
    }
}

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

    /// Begins a shutdown. Refuses new requests, tasks and transfers, and waits for the running requests and transfers.
    #[doc(hidden)]
    pub async fn finish_calls(&self, deadline: Instant) {
        poll_until(deadline, || async {
            let unfinished = self.advance(ShutdownStage::FinishingCalls).await;
            if planted!("shutdown-skips-waits") { 0 } else { unfinished.calls }
        })
        .await;
        self.advance(ShutdownStage::StoppingTasks).await;
    }

    /// Waits for the remaining calls, and until the last events of the ended tasks are acknowledged.
    #[doc(hidden)]
    pub async fn finish_events(&self, deadline: Instant) {
        poll_until(deadline, || async {
            let Unfinished { calls, entries } = self.advance(ShutdownStage::StoppingTasks).await;
            if planted!("shutdown-skips-waits") { 0 } else { calls + entries }
        })
        .await;
    }

    /// Ends a shutdown: refuses all calls, and notifies the owner. Returns the number of calls, transfers and events that
    /// are abandoned.
    #[doc(hidden)]
    pub async fn leave(&self) -> usize {
        let Unfinished { calls, entries } = self.advance(ShutdownStage::Left).await;
        calls + entries
    }

    async fn advance(&self, stage: ShutdownStage) -> Unfinished {
        let (reply, unfinished) = oneshot::channel();
        self.send_input(Input::Shutdown(stage, reply)).await;
        // A worker that has stopped finishes nothing more.
        unfinished.await.unwrap_or_default()
    }
}

impl ControlService {
    /// Refuses new calls and transfers, except those of the built-in classes. Waits for the others, and for the event
    /// handlers. Returns how many were unfinished at the deadline.
    #[doc(hidden)]
    pub async fn finish(&self, deadline: Instant) -> usize {
        let stops_expected_until = deadline.min(now() + JOINT_SHUTDOWN_WAIT);
        poll_until(stops_expected_until, || self.finish_handlers(HandlerStage::ExpectStops)).await;

        // The handlers may make calls, so they finish first.
        poll_until(deadline, || self.finish_handlers(HandlerStage::Finish)).await;

        let deadline = if planted!("shutdown-skips-waits") { now() } else { deadline };
        let unfinished = || async {
            let calls = self.0.activity.close();
            let stage = if calls == 0 { HandlerStage::Close } else { HandlerStage::Finish };
            calls + self.finish_handlers(stage).await
        };
        poll_until(deadline, unfinished).await
    }

    async fn finish_handlers(&self, stage: HandlerStage) -> usize {
        let requests = self.0.local.shards().map(|shard| async move {
            let (reply, response) = oneshot::channel();
            shard.send(shard::Input::FinishHandlers(stage, reply)).await.ok()?;
            response.await.ok()
        });
        join_all(requests).await.into_iter().flatten().sum()
    }
}
