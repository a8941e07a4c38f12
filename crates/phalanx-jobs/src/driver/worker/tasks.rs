//! The driver's side of a worker's running tasks: their input queues, and the ways to start and end them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_channel::Sender;
use bytes::Bytes;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeStatus, Spawn};

use super::WorkerTransfer;
use super::pinned_inputs::{PinnedInput, PinnedInputs};
use super::spans::Spans;
use crate::context::{Deadlines, EventSink, FromUser, TaskShared, ToTask};
use crate::driver::now;
use crate::driver::outflow::serve;
use crate::driver::signals::Signals;
use crate::driver::transfers::receive;
use crate::events::{SendBudget, SendWindow};
use crate::extensions::Extensions;
use crate::items::artifact::ArtifactSource;
use crate::ledger::Reservation;
use crate::named::TaskName;
use crate::outcome::{Cap, Reason, TaskEnd};
use crate::registry::{AnyJob, JobHandlers, TaskParts};
use crate::spans::Scope;
use crate::transfer::{OutgoingTransfer, TRANSFERS_WAITING_MAX, Transfer};
use crate::wire::{CallId, Instance, OnDisconnect, TaskId};

/// A task to start, or to resume after a worker restart.
pub(super) struct NewTask {
    pub(super) task: TaskId,
    pub(super) instance: Option<Instance>,
    pub(super) body: Bytes,
    pub(super) extensions: Extensions,
    /// Whether the task was started before the worker last restarted.
    pub(super) kept: bool,
}

/// The driver's channels and controls for one running task.
struct TaskSlot {
    signals: Signals,
    window: Arc<SendWindow>,
    transfers: Sender<Transfer>,
    outgoing: Sender<OutgoingTransfer>,
    stop_requested: Arc<AtomicBool>,
    deadlines: Arc<Deadlines>,
    abort: AbortHandle,
}

/// All running tasks of a worker, and the shared resources needed to start new ones.
pub(super) struct RunningTasks {
    slots: SortedMap<TaskId, TaskSlot>,
    pub(super) spans: Spans,
    pub(super) events: EventSink,
    answers: Sender<FromUser>,
    spawn: Arc<dyn Spawn>,
    pub(super) pinned_inputs: Option<PinnedInputs>,
    artifacts: Option<Arc<dyn ArtifactSource>>,
    /// When the worker's lease expires. It is `None` until the worker has had its first owner.
    lease: Option<Instant>,
}

impl RunningTasks {
    pub(super) fn new(
        spans: Spans,
        answers: Sender<FromUser>,
        spawn: Arc<dyn Spawn>,
        jobs: &JobHandlers,
        outbox_bytes_max: usize,
    ) -> Self {
        let events = EventSink { driver: Some(answers.clone()), budget: SendBudget::new(outbox_bytes_max) };
        let pinned_inputs = PinnedInputs::new(jobs, &spawn, &answers);
        let artifacts = jobs.artifacts.clone();
        Self { slots: SortedMap::new(), artifacts, spans, events, answers, spawn, pinned_inputs, lease: None }
    }

    /// Releases the pinned inputs of all tasks except `tasks`. Called at startup with the tasks that survived
    /// the restart.
    pub(super) async fn keep_only(&self, tasks: BTreeSet<TaskId>) {
        if let Some(pinned_inputs) = &self.pinned_inputs {
            pinned_inputs.keep_only(tasks).await;
        }
    }

    /// Runs a task's handler on the threads reserved for user code.
    pub(super) fn begin(
        &mut self,
        job: Arc<dyn AnyJob>,
        on_disconnect: OnDisconnect,
        granted_lease: Option<Instant>,
        reservation: Option<&Reservation>,
        scope: Option<Scope>,
        new: NewTask,
    ) {
        let NewTask { task, instance, mut body, extensions, kept } = new;
        let find = |inputs: &PinnedInputs| inputs.find(&task, kept, &extensions, &mut body);
        let input = self.pinned_inputs.as_ref().and_then(find).map(Arc::new);
        let stop_requested = Arc::new(AtomicBool::new(false));
        let scope = scope.map(Arc::new);

        let mut deadlines = Deadlines::new(on_disconnect, self.lease);
        if TaskName::in_list(&extensions).is_some() {
            deadlines.guard_commands(now);
        }
        let deadlines = Arc::new(deadlines);
        if let Some(expiry) = granted_lease {
            deadlines.grant(expiry);
        }

        let track = |scope: &Arc<Scope>| self.spans.track_task(scope.trace(), job.name().name.into_owned());
        let traced = scope.as_ref().map(track);

        let (signals, signals_receiver) = Signals::new();
        let (transfers, transfers_receiver) = async_channel::bounded(TRANSFERS_WAITING_MAX);
        let (outgoing, outgoing_receiver) = async_channel::bounded(TRANSFERS_WAITING_MAX);
        let window = self.events.window();
        let life = TaskShared {
            window: window.clone(),
            devices: reservation.map(Reservation::environment).unwrap_or_default(),
            reservation: reservation.map(Reservation::encode).unwrap_or_default(),
            artifacts: self.artifacts.clone(),
            kept,
            item: None,
            extensions,
            on_disconnect,
            stop_requested: stop_requested.clone(),
            deadlines: deadlines.clone(),
            scope,
        };
        let parts = TaskParts {
            task: task.clone(),
            instance,
            worker: self.spans.worker.clone(),
            signals: signals_receiver,
            transfers: transfers_receiver,
            outgoing: outgoing_receiver,
            answers: self.answers.clone(),
            spawn: self.spawn.clone(),
            life,
            data: None,
        };

        let (handler, abort) = abortable(run(job, parts, body, input.clone()));
        let answers = self.answers.clone();
        let ended = abort.clone();
        let must_stop = stop_requested.clone();
        let slot = TaskSlot { signals, window, transfers, outgoing, stop_requested, deadlines, abort };
        self.slots.insert(task.clone(), slot);

        self.spawn.spawn_user(Box::pin(async move {
            let end = handler.await.unwrap_or(TaskEnd::Stopped);

            // If the worker is shutting down, the task's program may keep running and still need its input.
            let is_over = !ended.is_aborted() || must_stop.load(Ordering::Relaxed);
            if is_over && let Some(input) = &input {
                input.release();
            }
            drop(input);
            if is_over && let Some(traced) = traced {
                traced.record_end(&task, &end);
            }

            let _ = answers.send(FromUser::TaskEnd(task, end)).await;
        }));
    }

    /// Queues a command for a task. `awaited` is the number of its commands whose callers are waiting. Returns `false`
    /// if the task cannot take the command.
    pub(super) fn command(
        &mut self,
        task: &TaskId,
        call: CallId,
        body: Bytes,
        scope: Option<Box<Scope>>,
        awaited: usize,
    ) -> bool {
        let Some(slot) = self.slots.get_mut(task) else { return true };
        let Some(open) = slot.window.open_command(awaited) else { return false };
        let is_queued = slot.signals.push(ToTask::Command(call, body, scope, open));

        // A sender that is woken earlier would not find the command.
        slot.window.wake_sender();
        is_queued
    }

    /// Asks a task to stop by the deadline `at`.
    pub(super) fn stop(&mut self, task: &TaskId, at: Instant) {
        if let Some(slot) = self.slots.get_mut(task) {
            slot.stop_requested.store(true, Ordering::Relaxed);
            // The queue has a reserved slot for the stop signal.
            slot.signals.push(ToTask::Stop(at));
        }
    }

    pub(super) fn set_stop_grace(&self, task: &TaskId, grace: Option<Duration>) {
        if let Some((slot, grace)) = self.slots.get(task).zip(grace) {
            slot.deadlines.set_stop_grace(grace);
        }
    }

    /// Passes the new expiry time of the worker's lease to all tasks.
    pub(super) fn renew(&mut self, lease: Instant) {
        self.lease = Some(lease);
        for slot in self.slots.values() {
            slot.deadlines.renew(lease);
        }
    }

    /// Passes the expiry time of each task's granted lease to its handler.
    pub(super) fn grant(&self, granted_lease: impl Fn(&TaskId) -> Option<Instant>) {
        for (task, slot) in &self.slots {
            if let Some(expiry) = granted_lease(task) {
                slot.deadlines.grant(expiry);
            }
        }
    }

    /// Kills a task immediately by dropping its future.
    pub(super) fn abort(&mut self, task: &TaskId) {
        if let Some(slot) = self.slots.remove(task) {
            // Mark the task as stopped so that its program ends too. Only worker shutdown leaves such
            // programs running.
            slot.stop_requested.store(true, Ordering::Relaxed);
            slot.deadlines.handle_end();
            slot.abort.abort();
        }
    }

    /// Removes a task whose handler has finished. Returns the commands that it has not received.
    pub(super) fn remove(&mut self, task: &TaskId) -> Vec<CallId> {
        let Some(slot) = self.slots.remove(task) else { return Vec::new() };
        slot.deadlines.handle_end();
        slot.signals.into_unreceived()
    }

    /// Drops the futures of all tasks at worker shutdown. Programs that were declared to outlive the worker
    /// keep running.
    pub(super) fn detach_all(&mut self) {
        for (_, slot) in std::mem::take(&mut self.slots) {
            slot.abort.abort();
        }
    }

    /// Sends the worker's new status to all tasks. A task whose queue is full misses this change but sees the
    /// next one.
    pub(super) fn broadcast_status(&mut self, status: NodeStatus) {
        for slot in self.slots.values_mut() {
            slot.signals.push(ToTask::Status(status));
        }
    }

    /// Starts a transfer to or from a task. If `checked` is an error or the task's transfer queue is full,
    /// sends the reason for the refusal to the peer instead.
    pub(super) fn begin_transfer(
        &self,
        checked: Result<(), Reason>,
        is_awaited: bool,
        request: WorkerTransfer,
    ) {
        let WorkerTransfer { link, task, transfer, fetch_note, stream, .. } = request;
        let slot = checked.and_then(|()| self.slots.get(&task).ok_or(Reason::NoSuchTask));
        let full = Reason::Busy(Cap::Inbox);
        let is_incoming = fetch_note.is_none();

        let transferring: BoxFuture<'static, Option<u64>> = match fetch_note {
            None => {
                let accepted = slot.and_then(|slot| {
                    let (pieces, transfer) = Transfer::new(transfer);
                    slot.transfers.try_send(transfer).map(|()| pieces).map_err(|_| full)
                });
                Box::pin(receive(stream, accepted))
            }
            Some(note) => {
                let accepted = slot.and_then(|slot| {
                    let (outflow, transfer) = OutgoingTransfer::new(transfer, note);
                    slot.outgoing.try_send(transfer).map(|()| outflow).map_err(|_| full)
                });
                Box::pin(serve(stream, accepted))
            }
        };

        let answers = self.answers.clone();
        self.spawn.spawn_bulk(Box::pin(async move {
            let bytes = transferring.await;
            // If the driver has stopped, it no longer needs to keep the link open for this transfer.
            let _ = answers.send(FromUser::TransferEnd { link, is_incoming, is_awaited, bytes }).await;
        }));
    }
}

/// Waits for the task's pinned input, if it has one, and runs its handler.
async fn run(
    job: Arc<dyn AnyJob>,
    parts: TaskParts,
    body: Bytes,
    input: Option<Arc<PinnedInput>>,
) -> TaskEnd {
    let data = match input {
        Some(input) => input.claim().await,
        None => Ok(None),
    };
    // End the start span now: it covers only the start call, not the task's lifetime.
    if let Some(scope) = &parts.life.scope {
        scope.end(None);
    }
    match data {
        Ok(data) => job.task(TaskParts { data, ..parts }, body).await,
        Err(end) => end,
    }
}
