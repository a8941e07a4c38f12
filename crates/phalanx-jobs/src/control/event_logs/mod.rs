//! The proxy's view of the event logs of one boot of a worker.
//!
//! A handler processes at most one batch per task at a time, and later entries are queued. A sequence number
//! is acknowledged only after the handler has returned from its batch.

mod batches;
mod resumption;
mod task_log;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{Generation, NodeId};

use self::task_log::{Reported, TaskEventLog};
use super::limits::{DispatchedBatches, LimitExceeded, STATES_BYTES_MAX, TASKS_MAX};
use super::{ControlEvent, Effects, HandledClasses};
use crate::lifecycle::EndSummary;
use crate::outcome::TaskEnd;
use crate::wire::{ClassId, CursorsDigest, EventBody, Instance, TaskId, TaskState};

/// The end of a gap of unknown length, used when the worker that knew the length is gone.
const OPEN_END: u64 = u64::MAX;

/// The event logs of one boot of a worker, as tracked by its proxy.
#[derive(Debug)]
pub(crate) struct BootLogs {
    worker: NodeId,
    generation: Generation,
    tasks: BTreeMap<TaskId, TaskEventLog>,
    waiting: usize,
    waiting_bytes: usize,
    /// Tasks whose entries are deferred until the handlers have capacity.
    held_back: BTreeSet<TaskId>,
    /// The classes whose task states this node keeps.
    handled: HandledClasses,
    states_bytes: usize,
    /// The memory available for task states, after subtracting that used by earlier boots.
    states_bytes_max: usize,
    /// Whether a warning about an exceeded limit was already logged in this session.
    has_warned: bool,
    /// Task states from the previous owner's handover offer, which are too large for the worker to store.
    offered: BTreeMap<TaskId, Bytes>,
    /// Tasks whose end was handled, with its sequence number. If the acknowledgement is lost, the worker
    /// sends the log again.
    ended: VecDeque<PendingAck>,
    /// The number of snapshots still expected in the current session.
    expected: usize,
    /// The number of logs acknowledged to their end in the current session.
    closed: u64,
    /// Whether the boot has ended and the loss of its tasks has been reported.
    is_closed: bool,
}

/// An acknowledgement to send for a task's events up to `through`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingAck {
    pub(crate) task: TaskId,
    pub(crate) through: u64,
    pub(crate) checkpoint: Option<Bytes>,
    /// Whether `through` is the last entry of the log.
    pub(crate) closes: bool,
}

impl BootLogs {
    pub(super) fn new(worker: NodeId, generation: Generation, handled: HandledClasses) -> Self {
        Self {
            worker,
            generation,
            tasks: BTreeMap::new(),
            waiting: 0,
            waiting_bytes: 0,
            held_back: BTreeSet::new(),
            handled,
            states_bytes: 0,
            states_bytes_max: STATES_BYTES_MAX,
            has_warned: false,
            offered: BTreeMap::new(),
            ended: VecDeque::new(),
            expected: 0,
            closed: 0,
            is_closed: false,
        }
    }

    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    pub(crate) fn contains(&self, task: &TaskId) -> bool {
        self.tasks.contains_key(task)
    }

    /// Iterates over the tasks whose start was reported and whose end was not.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&TaskId, &ClassId, Option<&Instance>)> {
        let running = self.tasks.iter().filter(|(_, log)| log.reported == Reported::Started);
        running.map(|(task, log)| (task, &log.class, log.instance.as_ref()))
    }

    /// Returns the total size of the task states in bytes.
    pub(super) fn states_bytes(&self) -> usize {
        self.states_bytes
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Reduces the state budget by the `states_bytes` that earlier boots use.
    pub(super) fn reserve_for_earlier_boots(&mut self, states_bytes: usize) {
        self.states_bytes_max = STATES_BYTES_MAX.saturating_sub(states_bytes);
    }

    /// Returns whether the task limit is reached. A well-behaved worker would refuse another task before this
    /// point.
    pub(super) fn is_full(&self) -> bool {
        self.tasks.len() >= TASKS_MAX
    }

    fn warn_limit_exceeded(&mut self, excess: LimitExceeded) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(worker = %self.worker, %excess, "worker exceeds its memory limit on the control node");
        }
    }

    fn remove(&mut self, task: &TaskId) {
        if let Some(log) = self.tasks.remove(task) {
            self.states_bytes -= log.state_bytes();
        }
    }

    fn retain(&mut self, keeps: impl Fn(&TaskEventLog) -> bool) {
        self.tasks.retain(|_, log| keeps(log));
        self.states_bytes = self.tasks.values().map(TaskEventLog::state_bytes).sum();
    }

    /// Opens the log of a task started through this proxy, so that its class is known before its first event.
    pub(crate) fn open(&mut self, task: TaskId, class: ClassId, instance: Option<Instance>) {
        // A retried start of a task that has already ended must not reopen its log.
        if !self.ended.iter().any(|ended| ended.task == task) {
            let log = self.tasks.entry(task).or_insert_with(|| TaskEventLog::new(class, instance));
            // A start that was lost in transit is already known here, and has no snapshot because the task
            // begins only now.
            log.confirmed |= log.cursor.handled() == 0;
        }
    }

    /// Reports a task's start the first time that any message from the worker mentions it. Returns whether
    /// this was the first time.
    pub(crate) fn report_started(&mut self, task: &TaskId, fx: &mut Effects) -> bool {
        let Some(log) = self.tasks.get_mut(task).filter(|log| log.reported == Reported::Nothing) else {
            return false;
        };
        log.reported = Reported::Started;
        let (class, instance) = (log.class.clone(), log.instance.clone());
        let (worker, task) = (self.worker.clone(), task.clone());
        fx.event(ControlEvent::TaskStarted { worker, task, class, instance });
        true
    }

    /// Reports a task's start when one of its entries arrives, followed by its end if `end` is set. Each is
    /// reported only once.
    pub(crate) fn report_lifecycle(&mut self, task: &TaskId, end: Option<EndSummary>, fx: &mut Effects) {
        self.report_started(task, fx);
        if let (Some(end), Some(log)) = (end, self.tasks.get_mut(task)) {
            log.report_end(&self.worker, task, end, fx);
        }
    }

    /// Removes the log of a task that turned out never to have started.
    pub(crate) fn forget(&mut self, task: &TaskId) {
        if self.tasks.get(task).is_some_and(|log| log.dispatched_through.is_none() && log.waiting.is_empty())
        {
            self.remove(task);
        }
    }

    /// Records that an acknowledgement is being sent.
    pub(crate) fn acknowledge(&mut self, handled: &PendingAck) {
        self.closed += u64::from(handled.closes);
    }

    /// Returns a digest of the position up to which each log is handled and acknowledged.
    pub(crate) fn cursors(&self) -> CursorsDigest {
        CursorsDigest::of(self.closed, self.tasks.iter().map(|(task, log)| (task, log.cursor.handled())))
    }

    /// Returns the states that the worker does not store, for a handover offer: the states not yet passed to
    /// a handler, and the IDs of tasks whose state a handler holds.
    pub(crate) fn states_to_offer(&self) -> (Vec<TaskState>, Vec<TaskId>) {
        let (mut waiting, mut with_handler) = (Vec::new(), Vec::new());
        for (task, log) in self.tasks.iter().filter(|(_, log)| !log.kept_by_worker) {
            match &log.restore {
                Some(Some(state)) => waiting.push(TaskState { task: task.clone(), state: state.clone() }),
                Some(None) => {}
                None => with_handler.push(task.clone()),
            }
        }
        (waiting, with_handler)
    }

    /// Closes the logs after a worker restart by queuing a gap and a lost end for each task's handler. Skips
    /// tasks that continue in the next boot, which has its own logs for them.
    pub(super) fn close(
        &mut self,
        now: Instant,
        continues: impl Fn(&TaskId) -> bool,
        dispatched: &mut DispatchedBatches,
        fx: &mut Effects,
    ) {
        if std::mem::replace(&mut self.is_closed, true) {
            return;
        }
        self.lose();
        for (task, log) in self.tasks.iter_mut().filter(|(task, log)| !log.ended && !continues(task)) {
            log.report_end(&self.worker, task, EndSummary::Lost, fx);
            let first = log.cursor.received().saturating_add(1);
            let end = EventBody::Ended(TaskEnd::Lost);
            log.waiting.extend([(first, EventBody::Gap { through: OPEN_END }), (OPEN_END, end)]);
        }
        self.dispatch_all(now, dispatched, fx);
    }

    /// Abandons this boot's logs, and warns if any deferred entries are left undelivered.
    pub(super) fn abandon(&mut self) {
        if !self.held_back.is_empty() {
            self.warn_limit_exceeded(LimitExceeded::Boots);
        }
    }

    /// Returns whether the boot has ended and all its entries have been handled.
    pub(crate) fn is_done(&self) -> bool {
        self.is_closed
            && self.tasks.values().all(|log| log.dispatched_through.is_none() && log.waiting.is_empty())
    }
}
