//! How a worker starts a task, makes it wait for an earlier attempt of its instance, stops it, and kills it.
//!
//! A later attempt is accepted at once but starts only after the earlier one has ended, so two attempts of
//! one instance never run concurrently on a worker. The earlier attempt is asked to stop, and its future is
//! dropped after [`SUPERSEDED_GRACE`]. Code that blocks its thread, in `cx.blocking` or not, keeps running
//! until it returns. The worker does not wait for such code, because a hung task could then never be
//! restarted.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Fence, Generation};

use super::{WorkerCore, WorkerEvent};
use crate::outcome::{Outcome, Reason, TaskEnd};
use crate::tasks::TaskStart;
use crate::wire::{ClassId, Instance, OnDisconnect, TaskId};

/// The time that an attempt gets to stop when a later attempt replaces it. This allows for cleanup but is
/// short, because the supervisor has already decided to move or restart the instance.
pub const SUPERSEDED_GRACE: Duration = Duration::from_secs(5);

/// The parameters of a call that starts a task.
pub(super) struct Start {
    pub(super) class: ClassId,
    pub(super) body: Bytes,
    pub(super) on_disconnect: OnDisconnect,
    pub(super) instance: Option<Instance>,
}

/// A task that is waiting for an earlier attempt to end. Each instance has at most one, and it counts toward
/// the task limit.
#[derive(Debug)]
pub(super) struct PendingStart {
    class: Cow<'static, str>,
    body: Bytes,
    instance: Option<Instance>,
}

impl WorkerCore {
    /// Accepts a task, and starts it now or once the previous attempt has ended.
    pub(super) fn begin_task(
        &mut self,
        now: Instant,
        task: TaskId,
        under: (Generation, Fence),
        start: Start,
    ) {
        let Start { class, body, on_disconnect, instance } = start;
        let predecessors = match &instance {
            Some(instance) => self.instances.accept(instance, task.clone()),
            None => Default::default(),
        };
        let waits = predecessors.running.is_some();
        let task_start = TaskStart { class: class.clone(), instance: instance.clone(), on_disconnect, waits };
        self.tasks.start(now, task.clone(), task_start);
        self.outbox.open(task.clone(), class.clone(), instance.clone());
        if waits {
            self.pending_starts.insert(task.clone(), PendingStart { class: class.name, body, instance });
            self.events.push_back(WorkerEvent::TaskAccepted { task, under });
        } else {
            let under = Some(under);
            self.events.push_back(WorkerEvent::RunTask { task, under, class: class.name, body, instance });
        }
        if let Some(obsolete) = predecessors.waiting {
            self.handle_task_end(now, &obsolete, TaskEnd::Aborted(Reason::Superseded));
        }
        if let Some(earlier) = predecessors.running {
            self.stop_task(now, &earlier, now + SUPERSEDED_GRACE);
        }
    }

    /// Starts a task that was waiting for an earlier attempt.
    pub(super) fn begin_pending(&mut self, now: Instant, task: TaskId) {
        let Some(PendingStart { class, body, instance }) = self.pending_starts.remove(&task) else { return };
        self.tasks.begin(now, &task);
        self.events.push_back(WorkerEvent::RunTask { task, under: None, class, body, instance });
    }

    /// Records that a command of the task's own class has asked it to stop.
    pub fn handle_stopping(&mut self, task: &TaskId) {
        self.tasks.note_stopping(task);
    }

    /// Asks a task to stop by the deadline `at`. A task that is still waiting to start ends immediately.
    pub(super) fn stop_task(&mut self, now: Instant, task: &TaskId, at: Instant) {
        if self.pending_starts.contains_key(task) {
            return self.handle_task_end(now, task, TaskEnd::Stopped);
        }
        self.tasks.stop(task, at);
        self.events.push_back(WorkerEvent::StopTask(task.clone(), at));
    }

    /// Aborts a task immediately and records `end` as its outcome.
    pub(super) fn abort_task(&mut self, now: Instant, task: &TaskId, end: TaskEnd) {
        if !self.pending_starts.contains_key(task) {
            self.events.push_back(WorkerEvent::AbortTask(task.clone()));
        }
        self.handle_task_end(now, task, end);
    }

    /// Applies `end`, which stops or kills a task, and returns the call's outcome. Succeeds without effect if
    /// the task has already ended.
    pub(super) fn end_task(&mut self, task: &TaskId, end: impl FnOnce(&mut Self)) -> Outcome {
        match self.tasks.check_alive(task) {
            Ok(()) => end(self),
            Err(Reason::TaskEnded) => {}
            Err(reason) => return Outcome::NotExecuted(reason),
        }
        Outcome::Done(crate::codec::unit())
    }
}
