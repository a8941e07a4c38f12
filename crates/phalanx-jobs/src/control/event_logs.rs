//! The proxy's view of the event logs of one boot of a worker.
//!
//! A handler processes at most one batch per task at a time, and later entries are queued. A sequence number
//! is acknowledged only after the handler has returned from its batch.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Generation, NodeId, TraceParent, planted};

use super::limits::{
    DispatchedBatches, ENTRIES_MAX, EVENTS_BYTES_MAX, LimitExceeded, STATES_BYTES_MAX, TASKS_MAX,
};
use super::{BatchDetails, ControlEvent, DriverRequest, Effects, Handle, HandledClasses, Naming, Notices};
use crate::class::CLASS_NAME_BYTES_MAX;
use crate::events::{Cursor, EVENTS_IN_FLIGHT_MAX, LOGS_MAX, Received};
use crate::lifecycle::EndSummary;
use crate::outcome::TaskEnd;
use crate::session::Violation;
use crate::wire::{
    ClassId, CursorsDigest, EventBody, EventEntry, Instance, Kind, TaskId, TaskSnapshot, TaskState,
};

/// The last sequence number to report for a range of lost events whose length is unknown, because the worker
/// process that knew it is gone.
const OPEN_END: u64 = u64::MAX;

/// The task event logs of one worker process, as tracked by the worker's proxy on a control node.
#[derive(Debug)]
pub(crate) struct BootLogs {
    worker: NodeId,
    generation: Generation,
    tasks: SortedMap<TaskId, TaskEventLog>,
    waiting: usize,
    waiting_bytes: usize,
    dispatched: DispatchedBatches,
    /// The tasks whose event log entries are deferred until the event handlers have capacity.
    held_back: BTreeSet<TaskId>,
    /// The job classes for whose tasks this node stores the event handler's state.
    handled: HandledClasses,
    states_bytes: usize,
    /// The memory available for task states in bytes, after subtracting what is still held for the worker's
    /// earlier processes.
    states_bytes_max: usize,
    /// Whether a warning about an exceeded limit was already logged in this session.
    has_warned: bool,
    /// The event handler states of tasks that the previous owner sent in its handover offer, because they are
    /// too large for the worker to store.
    offered: SortedMap<TaskId, Bytes>,
    /// The tasks whose final log entry has been handled, each with that entry's sequence number. They are
    /// remembered because the worker resends a task's log if the final acknowledgement is lost.
    ended: VecDeque<PendingAck>,
    /// The number of event logs whose position the worker has yet to report in the current session.
    expected: usize,
    /// The number of task event logs whose final entry has been acknowledged in the current session.
    closed: u64,
    /// The acknowledgements to send for the entries of dismissed tasks, which reach no handler.
    pub(super) discarded: Vec<PendingAck>,
    stage: Stage,
    /// Whether a handler that awaits ends has had one.
    has_awaited_ends: bool,
    /// Whether only the entries of ended tasks are dispatched, because this node shuts down.
    is_winding_down: bool,
}

/// Whether this node is responsible for the ends of a boot's tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// This node is the boot's last known owner.
    Open,
    /// Another control node has hosted the boot since, so these logs are stale.
    Superseded,
    /// The loss of the tasks has been queued for their handlers.
    Closed,
}

/// An acknowledgement to send for a task's events up to `through`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingAck {
    pub(crate) task: TaskId,
    pub(crate) through: u64,
    pub(crate) checkpoint: Option<Bytes>,
    /// Whether this acknowledgement covers the last entry of the task's event log.
    pub(crate) closes: bool,
}

impl BootLogs {
    pub(super) fn new(worker: NodeId, generation: Generation, handled: HandledClasses) -> Self {
        Self {
            worker,
            generation,
            tasks: SortedMap::new(),
            waiting: 0,
            waiting_bytes: 0,
            dispatched: DispatchedBatches::default(),
            held_back: BTreeSet::new(),
            handled,
            states_bytes: 0,
            states_bytes_max: STATES_BYTES_MAX,
            has_warned: false,
            offered: SortedMap::new(),
            ended: VecDeque::new(),
            expected: 0,
            closed: 0,
            discarded: Vec::new(),
            stage: Stage::Open,
            has_awaited_ends: false,
            is_winding_down: false,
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

    /// Returns the total size in bytes of the event handler states that are held for the worker's tasks.
    pub(super) fn states_bytes(&self) -> usize {
        self.states_bytes
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    #[cfg(test)]
    pub(super) fn ended_capacity(&self) -> usize {
        self.ended.capacity()
    }

    /// Reduces the memory available for event handler states by `states_bytes`, which is what the states of
    /// the worker's earlier incarnations use.
    pub(super) fn reserve_for_earlier_boots(&mut self, states_bytes: usize) {
        self.states_bytes_max = STATES_BYTES_MAX.saturating_sub(states_bytes);
    }

    /// Returns whether the number of tracked tasks has reached the limit. A correct worker refuses new tasks
    /// before that happens.
    pub(super) fn is_full(&self) -> bool {
        self.tasks.len() >= TASKS_MAX
    }

    fn warn_limit_exceeded(&mut self, excess: LimitExceeded) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(worker = %self.worker, %excess, "this control node has reached its limit for one worker's tasks and events");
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

    /// Starts tracking the event log of a task that was started through this proxy, so that the task's job
    /// class is known before its first event arrives.
    pub(crate) fn open(
        &mut self,
        task: TaskId,
        class: ClassId,
        instance: Option<Instance>,
        name: Option<String>,
    ) {
        // A retried start of a task that has already ended must not reopen its log.
        if !self.ended.iter().any(|ended| ended.task == task) {
            let log = self.tasks.entry(task).or_insert_with(|| TaskEventLog::new(class, instance));
            // If an earlier start was lost in transit, the log already exists here. The worker sends no
            // snapshot for it, because the task begins only now, so confirm it here.
            log.confirmed |= log.cursor.handled() == 0;
            log.naming = name.map_or(Naming::Unnamed, |name| Naming::Named(name.into()));
        }
    }

    /// Starts tracking the event log of a batch item. Its batch records its start and end, so they are not reported.
    pub(crate) fn open_item(&mut self, task: TaskId, class: ClassId) -> Result<(), Violation> {
        if self.contains(&task) || self.ended.iter().any(|ended| ended.task == task) {
            return Ok(());
        }
        if self.is_full() {
            return Err(Violation::Flood);
        }
        if class.name.len() > CLASS_NAME_BYTES_MAX {
            return Err(Violation::TooLarge(Kind::Event));
        }

        let log = TaskEventLog::new(class, None);
        self.tasks.insert(task, TaskEventLog { reported: Reported::Ended, naming: Naming::Unnamed, ..log });
        Ok(())
    }

    /// Reports a task's start the first time that any message from the worker mentions it. Returns whether
    /// this was the first time.
    pub(crate) fn report_started(&mut self, task: &TaskId, fx: &mut Effects) -> bool {
        let Some(log) = self.tasks.get_mut(task).filter(|log| log.reported == Reported::Nothing) else {
            return false;
        };
        log.reported = Reported::Started;
        log.notices.has_started = true;
        let class = log.class.clone();
        let instance = log.instance.clone();
        let worker = self.worker.clone();
        let task = task.clone();
        fx.event(ControlEvent::TaskStarted { worker, task, class, instance });
        true
    }

    /// Returns whether a control node has declared the task lost. The task is then stopped, and its handler must not be
    /// called again.
    pub(super) fn dismiss_if_lost(&mut self, task: &TaskId, fx: &mut Effects) -> bool {
        let Some(log) = self.tasks.get_mut(task) else { return false };
        if log.is_dismissed {
            return true;
        }

        log.is_dismissed = self.stage == Stage::Open
            && !planted!("lost-task-resumes")
            && fx.history.as_ref().is_some_and(|history| history.is_lost(&self.worker, task));
        if log.is_dismissed {
            fx.request(DriverRequest::StopLost(self.worker.clone(), self.generation, task.clone()));
        }
        log.is_dismissed
    }

    /// Reports that a task has started, and also that it has ended if `end` is set. Called when an entry of
    /// the task's event log arrives. The start and the end are each reported only once.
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

    /// Records that an acknowledgement of task events is being sent. If it covers the log's last entry, the
    /// log is counted as closed.
    pub(crate) fn acknowledge(&mut self, handled: &PendingAck) {
        self.closed += u64::from(handled.closes);
    }

    /// Returns a digest of the cursors of all event logs. A cursor is the position up to which a log's events
    /// have been handled and acknowledged.
    pub(crate) fn cursors(&self) -> CursorsDigest {
        CursorsDigest::of(self.closed, self.tasks.iter().map(|(task, log)| (task, log.cursor.handled())))
    }

    /// Returns the event handler states that a handover offer must carry because the worker does not store
    /// them.
    ///
    /// The first list holds the states that have not been passed to a handler yet. The second holds the IDs
    /// of the tasks whose state is currently held by a handler.
    pub(crate) fn states_to_offer(&self) -> (Vec<TaskState>, Vec<TaskId>) {
        let mut waiting = Vec::new();
        let mut with_handler = Vec::new();
        for (task, log) in self.tasks.iter().filter(|(_, log)| !log.kept_by_worker) {
            match &log.restore {
                Some(Some(state)) => waiting.push(TaskState { task: task.clone(), state: state.clone() }),
                Some(None) => {}
                None => with_handler.push(task.clone()),
            }
        }
        (waiting, with_handler)
    }

    /// Closes the event logs because their tasks are lost. Each handler gets the entries that have arrived, a gap, and
    /// the end `Lost`. Skips the tasks that survived a restart, because they get new logs.
    pub(super) fn close(&mut self, now: Instant, continues: impl Fn(&TaskId) -> bool, fx: &mut Effects) {
        if std::mem::replace(&mut self.stage, Stage::Closed) != Stage::Open {
            return;
        }

        for (task, log) in self.tasks.iter_mut().filter(|(_, log)| !log.has_end()) {
            if continues(task) || log.is_dismissed {
                log.waiting.clear();
                log.notices = Notices::default();
                continue;
            }

            log.report_end(&self.worker, task, EndSummary::Lost, fx);
            let first = log.cursor.received().saturating_add(1);
            let end = EventBody::Ended(TaskEnd::Lost);
            log.waiting.extend([(first, EventBody::Gap { through: OPEN_END }), (OPEN_END, end)]);
        }
        self.dispatch_all(now, fx);
    }

    /// Adds the log of a task that no live control node follows, so that [`close`](Self::close) ends it.
    pub(super) fn adopt(&mut self, task: TaskId, class: ClassId) {
        let log = TaskEventLog {
            reported: Reported::Ended,
            restore: Some(None),
            notices: Notices { is_state_lost: true, ..Notices::default() },
            ..TaskEventLog::new(class, None)
        };
        self.tasks.insert(task, log);
    }

    /// Returns whether this node is responsible for the end of `task`.
    pub(super) fn is_open(&self, task: &TaskId) -> bool {
        self.stage == Stage::Open && self.tasks.get(task).is_some_and(|log| !log.is_dismissed)
    }

    /// Notifies the handlers of the running tasks that the worker's link is lost.
    pub(super) fn report_disconnected(&mut self, now: Instant, fx: &mut Effects) {
        let tasks: Vec<TaskId> = self.awaited(|_| true).cloned().collect();
        for task in tasks {
            if let Some(log) = self.tasks.get_mut(&task)
                && log.reported == Reported::Started
            {
                log.notices.is_disconnected = true;
                log.notices.is_resumed = false;
                self.dispatch_notices(now, &task, fx);
            }
        }
    }

    /// Records that another control node has hosted this boot, and is now responsible for its tasks.
    pub(super) fn supersede(&mut self) {
        self.rewind();
        self.stage = Stage::Superseded;
        for log in self.tasks.values_mut() {
            log.notices = Notices::default();
        }
    }

    /// Returns the tasks whose handlers await an end from this node, and whose `lost_after` satisfies `is_due`.
    pub(super) fn awaited(&self, is_due: impl Fn(Duration) -> bool) -> impl Iterator<Item = &TaskId> {
        let is_awaited = move |log: &TaskEventLog| {
            self.stage == Stage::Open
                && !log.is_dismissed
                && self.handled.lost_after(&log.class).is_some_and(&is_due)
        };
        self.tasks.iter().filter(move |(_, log)| is_awaited(log)).map(|(task, _)| task)
    }

    /// Returns the tasks whose ends were handled last, if a handler must not get one of them twice.
    pub(super) fn recent_ends(&self) -> Option<Vec<TaskId>> {
        self.has_awaited_ends.then(|| self.ended.iter().map(|ended| ended.task.clone()).collect())
    }

    /// Lets the handlers of a connected worker finish, because this node shuts down. Returns the number of tasks to wait for.
    /// Other events stay in the worker's outbox for its next owner, unless the worker `is_stopping` too.
    pub(super) fn wind_down(&mut self, now: Instant, is_stopping: bool, fx: &mut Effects) -> usize {
        self.is_winding_down = !is_stopping;
        self.dispatch_all(now, fx);

        let ending = self.awaited(|_| is_stopping).count();
        ending + self.tasks.values().filter(|log| log.dispatched_through.is_some() || log.has_end()).count()
    }

    /// Moves the logs of `tasks` to a new value. Their ends are then passed only to their handlers. A job's supervisor
    /// has its own rules for lost workers.
    pub(super) fn split_off(&mut self, tasks: &[TaskId]) -> Self {
        let mut other = Self::new(self.worker.clone(), self.generation, self.handled.clone());
        for task in tasks {
            let Some(log) = self.tasks.remove(task) else { continue };
            let waiting_bytes: usize = log.waiting.iter().map(|(_, body)| body.bytes()).sum();
            self.waiting = self.waiting.saturating_sub(log.waiting.len());
            self.waiting_bytes = self.waiting_bytes.saturating_sub(waiting_bytes);
            self.states_bytes -= log.state_bytes();
            self.dispatched.move_to(&mut other.dispatched, task);

            other.states_bytes += log.state_bytes();
            other.tasks.insert(task.clone(), TaskEventLog { reported: Reported::Ended, ..log });
        }
        other
    }

    /// Drops the event logs, and cancels the handlers that are still running.
    pub(super) fn abandon(mut self, fx: &mut Effects) {
        if !self.is_idle() {
            if self.stage == Stage::Closed {
                self.warn_limit_exceeded(LimitExceeded::Boots);
            }
            fx.request(DriverRequest::CancelHandlers(self.worker, self.generation));
        }
    }

    /// Returns whether [`close`](Self::close) could report a task as lost.
    pub(super) fn has_open_tasks(&self) -> bool {
        self.stage == Stage::Open && self.tasks.values().any(|log| !log.has_end())
    }

    /// Returns whether this worker process has ended and all entries of its event logs have been handled.
    pub(crate) fn is_done(&self) -> bool {
        self.stage == Stage::Closed && self.backlog() == 0
    }

    /// Returns the number of tasks with entries that have arrived and have not been handled.
    pub(super) fn backlog(&self) -> usize {
        self.tasks.values().filter(|log| log.dispatched_through.is_some() || !log.waiting.is_empty()).count()
    }
}

// The proxy's view of one task's event log.

/// The last lifecycle event that this node has reported for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reported {
    Nothing,
    Started,
    Ended,
}

/// The proxy's state for one task's event log.
#[derive(Debug)]
struct TaskEventLog {
    class: ClassId,
    instance: Option<Instance>,
    reported: Reported,
    cursor: Cursor,
    waiting: VecDeque<(u64, EventBody)>,
    notices: Notices,
    naming: Naming,
    /// The traces of queued entries, by sequence number.
    traces: BTreeMap<u64, TraceParent>,
    /// The last sequence number of the batch that the handler is processing, if any.
    dispatched_through: Option<u64>,
    /// When the last batch was dispatched.
    dispatched_at: Option<Instant>,
    restore: Option<Option<Bytes>>,
    /// The event handler's state after the last batch of events. It is kept here in case the acknowledgement
    /// that carries it to the worker is lost.
    checkpoint: Option<Bytes>,
    /// Whether the worker stores the latest checkpoint of the event handler's state. This is also true while
    /// the acknowledgement that carries the checkpoint is still in flight.
    kept_by_worker: bool,
    ended: bool,
    /// Whether the task's handler has had the end `Lost`, so that the entries are discarded.
    is_dismissed: bool,
    /// Whether the worker has confirmed during the current session that it still has this event log.
    confirmed: bool,
}

impl TaskEventLog {
    fn new(class: ClassId, instance: Option<Instance>) -> Self {
        Self {
            class,
            instance,
            reported: Reported::Nothing,
            cursor: Cursor::default(),
            waiting: VecDeque::new(),
            notices: Notices::default(),
            naming: Naming::Unknown,
            traces: BTreeMap::new(),
            dispatched_through: None,
            dispatched_at: None,
            restore: None,
            checkpoint: None,
            kept_by_worker: true,
            ended: false,
            is_dismissed: false,
            confirmed: true,
        }
    }

    /// Returns whether the task's end has arrived.
    fn has_end(&self) -> bool {
        self.ended || self.waiting.back().is_some_and(|(_, body)| body.end().is_some())
    }

    /// Reports the task's end, if its start was reported and its end was not.
    fn report_end(&mut self, worker: &NodeId, task: &TaskId, end: EndSummary, fx: &mut Effects) {
        if self.reported != Reported::Started {
            return;
        }
        self.reported = Reported::Ended;
        let class = self.class.clone();
        let instance = self.instance.clone();
        let worker = worker.clone();
        let task = task.clone();
        fx.event(ControlEvent::TaskEnded { worker, task, class, instance, end });
    }

    /// Returns the size in bytes of the task's stored states.
    fn state_bytes(&self) -> usize {
        let kept = [self.restore.as_ref().and_then(Option::as_ref), self.checkpoint.as_ref()];
        kept.into_iter().flatten().map(Bytes::len).sum()
    }
}

// Queuing of incoming events and their dispatch to handlers, at most one batch per task at a time.

/// The maximum number of event log entries passed to a handler in one batch. It is large enough to amortize
/// the cost of a batch, and small enough not to delay the acknowledgement.
const BATCH_MAX: usize = 64;

/// The number of ended tasks that are remembered in case the acknowledgement of their last event is lost. The
/// limit on events in flight is enough for this. Each such task still occupies one of the worker's in-flight
/// entries, and acknowledgements arrive in order.
const ENDED_MAX: usize = EVENTS_IN_FLIGHT_MAX;

impl BootLogs {
    /// Queues an incoming entry for [`BootLogs::dispatch`]. Returns whether the entry was a duplicate.
    pub(crate) fn receive(&mut self, mut event: EventEntry) -> Result<bool, Violation> {
        let Some(log) = self.tasks.get_mut(&event.task) else { return Ok(true) };

        // A gap may have grown since its start was received. The handler must see each sequence number only
        // once.
        let first = event.sequence.max(log.cursor.received().saturating_add(1));
        match log.cursor.receive(event.sequence, &event.body) {
            Received::Repeat => return Ok(true),
            Received::Missing => return Err(Violation::OutOfOrder(Kind::Event)),
            Received::Next => {}
        }

        // The worker's in-flight window bounds both queued and dispatched entries.
        if self.waiting >= ENTRIES_MAX || self.waiting_bytes >= EVENTS_BYTES_MAX {
            return Err(Violation::Flood);
        }
        event.body.truncate_message();
        if planted!("gap-not-told") && matches!(event.body, EventBody::Gap { .. }) {
            return Ok(false);
        }

        self.waiting += 1;
        self.waiting_bytes += event.body.bytes();
        log.waiting.push_back((first, event.body));
        Ok(false)
    }

    /// Records the trace of a received entry, if it has one.
    pub(crate) fn record_trace(&mut self, task: &TaskId, number: u64, trace: Option<TraceParent>) {
        if let (Some(trace), Some(log)) = (trace, self.tasks.get_mut(task)) {
            log.traces.insert(number, trace);
        }
    }

    /// Passes the next batch of events to each task's event handler, unless that handler is busy.
    pub(crate) fn dispatch_all(&mut self, now: Instant, fx: &mut Effects) {
        let mut tasks: Vec<TaskId> = self.tasks.keys().cloned().collect();
        if planted!("unsorted") {
            tasks.shared_sort_by_cached_key(shuffled);
        }
        for task in tasks {
            self.dispatch(now, &task, fx);
        }
    }

    /// Passes the event batches that were held back to their event handlers, for as long as the handlers have
    /// capacity.
    pub(crate) fn dispatch_held_back(&mut self, now: Instant, fx: &mut Effects) {
        while self.dispatched.has_capacity()
            && let Some(task) = self.held_back.pop_first()
        {
            self.dispatch(now, &task, fx);
        }
    }

    /// Passes a task's next batch of events to its event handler. Does nothing if that handler is still busy,
    /// or if the limit on batches in progress across all handlers is reached.
    pub(crate) fn dispatch(&mut self, now: Instant, task: &TaskId, fx: &mut Effects) {
        self.dispatch_up_to(now, task, BATCH_MAX, fx);
    }

    /// Passes only a task's notices to its handler. The entries of an unreachable worker may go to another owner.
    pub(super) fn dispatch_notices(&mut self, now: Instant, task: &TaskId, fx: &mut Effects) {
        self.dispatch_up_to(now, task, 0, fx);
    }

    fn dispatch_up_to(&mut self, now: Instant, task: &TaskId, entries_max: usize, fx: &mut Effects) {
        let Some(log) = self.tasks.get_mut(task) else { return };
        if log.dispatched_through.is_some() || (self.is_winding_down && !log.has_end()) {
            return;
        }

        let count = log.waiting.len().min(entries_max);
        let is_awaited = self.handled.lost_after(&log.class).is_some();
        if count == 0 && (log.notices.is_empty() || !is_awaited) {
            return;
        }
        if count > 0 && !self.dispatched.has_capacity() {
            self.held_back.insert(task.clone());
            return;
        }

        let notices = std::mem::take(&mut log.notices);
        let details = BatchDetails { notices, handled: log.cursor.handled(), naming: log.naming.clone() };
        let entries: Vec<(u64, EventBody)> = log.waiting.drain(..count).collect();
        self.waiting = self.waiting.saturating_sub(count);
        let bytes: usize = entries.iter().map(|(_, body)| body.bytes()).sum();
        self.waiting_bytes = self.waiting_bytes.saturating_sub(bytes);
        let through = entries.last().map_or(details.handled, |(sequence, body)| body.through(*sequence));
        log.dispatched_through = Some(through);
        if count > 0 && !log.traces.is_empty() {
            let later = log.traces.split_off(&through.saturating_add(1));
            let traces = std::mem::replace(&mut log.traces, later);
            fx.traces(self.worker.clone(), task.clone(), traces.into_iter().collect());
        }
        log.dispatched_at = Some(now);
        log.ended |= matches!(entries.last(), Some((_, EventBody::Ended(_))));
        self.dispatched.begin(task, &entries);
        self.states_bytes -= log.state_bytes();
        let restore = log.restore.take();
        self.states_bytes += log.state_bytes();

        let class = log.class.clone();
        if self.dismiss_if_lost(task, fx) {
            let discarded = self.handled(task, through, None);
            self.discarded.extend(discarded);
            return self.dispatch_up_to(now, task, entries_max, fx);
        }

        if is_awaited {
            fx.details.push_back((task.clone(), details));
        }
        fx.event(ControlEvent::Handle(Handle {
            worker: self.worker.clone(),
            generation: self.generation,
            task: task.clone(),
            class,
            restore,
            entries,
        }));
    }

    /// Records that an event handler has finished a batch of a task's events. Returns the acknowledgement to
    /// send to the worker.
    pub(crate) fn handled(
        &mut self,
        task: &TaskId,
        through: u64,
        checkpoint: Option<Bytes>,
    ) -> Option<PendingAck> {
        // Ignore the result of a batch that an earlier incarnation of this proxy dispatched.
        let log = self.tasks.get_mut(task).filter(|log| log.dispatched_through == Some(through))?;
        log.dispatched_through = None;
        self.dispatched.end(task);

        // The state that `started` has left is stored at the position 0.
        if through > log.cursor.handled() || log.cursor.handled() == 0 {
            self.states_bytes -= log.state_bytes();
            log.cursor.handle(through);
            let budget = self.states_bytes_max.saturating_sub(self.states_bytes);
            log.checkpoint = checkpoint.clone().filter(|state| state.len() <= budget);
            log.kept_by_worker = checkpoint.is_some();
            self.states_bytes += log.state_bytes();
        }

        let closes = log.ended && log.waiting.is_empty();
        let handled = PendingAck { task: task.clone(), through, checkpoint, closes };
        if closes {
            self.has_awaited_ends |= self.handled.lost_after(&log.class).is_some();
            self.remove(task);
            // Evict first: one entry beyond the limit would double the queue's capacity for good.
            if self.ended.len() >= ENDED_MAX {
                self.ended.pop_front();
            }
            self.ended.push_back(PendingAck { checkpoint: None, ..handled.clone() });
        } else if !log.confirmed && self.expected == 0 {
            self.remove(task);
        }

        Some(handled)
    }

    /// Returns `true` if no event handler is currently processing a batch of events.
    pub(crate) fn is_idle(&self) -> bool {
        self.tasks.values().all(|log| log.dispatched_through.is_none())
    }

    /// Returns the task whose event handler has been running the longest, with the task's job class and the
    /// time when the handler was called.
    pub(crate) fn oldest_dispatched(&self) -> Option<(&TaskId, &ClassId, Instant)> {
        let dispatched = self.tasks.iter().filter(|(_, log)| log.dispatched_through.is_some());
        dispatched
            .filter_map(|(task, log)| Some((task, &log.class, log.dispatched_at?)))
            .min_by_key(|(.., dispatched_at)| *dispatched_at)
    }
}

/// Injected bug: returns a sort key that differs between processes, like the iteration order of a hash map.
fn shuffled(task: &TaskId) -> u64 {
    let mut hasher = DefaultHasher::new();
    (std::process::id(), task).hash(&mut hasher);
    hasher.finish()
}

// Resumption of event logs in a new session, which reconciles the worker's snapshots with this node's
// cursors.
impl BootLogs {
    /// Drops the queued entries, which the worker sends again in its next session. They are kept until then, in case
    /// the worker never returns.
    pub(super) fn rewind(&mut self) {
        self.waiting = 0;
        self.waiting_bytes = 0;
        self.held_back.clear();
        self.discarded.clear();
        for log in self.tasks.values_mut() {
            log.waiting.clear();
            log.cursor.lose(log.dispatched_through);
        }
    }

    /// Starts a new session with the worker. `snapshots` is the number of event log snapshots that the worker
    /// sends at the start of the session.
    ///
    /// # Errors
    /// Returns [`Violation::Flood`] if `snapshots` exceeds the number of logs that a worker can have.
    pub(crate) fn begin(&mut self, snapshots: u32) -> Result<(), Violation> {
        self.expected = usize::try_from(snapshots).unwrap_or(usize::MAX);
        if self.expected > LOGS_MAX {
            return Err(Violation::Flood);
        }
        self.rewind();
        self.stage = Stage::Open;
        self.closed = 0;
        self.has_warned = false;
        if self.tasks.len() > TASKS_MAX {
            self.warn_limit_exceeded(LimitExceeded::Tasks);
            self.retain(|log| log.dispatched_through.is_some());
        }
        for log in self.tasks.values_mut() {
            log.confirmed = false;
            // The request to stop may have been lost with the last session.
            log.is_dismissed = false;
        }
        self.forget_unconfirmed();
        Ok(())
    }

    /// Returns whether the worker has sent all task snapshots of the current session. The worker is allowed
    /// to send events only after that.
    pub(crate) fn is_resumed(&self) -> bool {
        self.expected == 0
    }

    /// Stores the event handlers' per-task states, which the worker's previous owner sent with its handover
    /// offer.
    pub(crate) fn expect_states(&mut self, states: Vec<TaskState>) {
        self.offered = states.into_iter().map(|TaskState { task, state }| (task, state)).collect();
    }

    /// Resumes a task's event log from the snapshot that the worker sent. If this node has already handled
    /// events that the worker still considers unacknowledged, returns an acknowledgement to send for them.
    ///
    /// # Errors
    /// Returns [`Violation::OutOfOrder`] if more snapshots arrive than were announced, or
    /// [`Violation::TooLarge`] if the class name is too long.
    pub(crate) fn resume(&mut self, snapshot: TaskSnapshot) -> Result<Option<PendingAck>, Violation> {
        self.expected = self.expected.checked_sub(1).ok_or(Violation::OutOfOrder(Kind::TaskSnapshot))?;
        let TaskSnapshot { task, class, acked, checkpoint, instance, .. } = snapshot;
        if class.name.len() > CLASS_NAME_BYTES_MAX {
            return Err(Violation::TooLarge(Kind::TaskSnapshot));
        }

        if let Some(ended) = self.ended.iter().find(|ended| ended.task == task) {
            let again = ended.clone();
            self.forget_unconfirmed();
            return Ok(Some(again));
        }

        let is_new = !self.tasks.contains_key(&task);
        let log = self.tasks.entry(task.clone()).or_insert_with(|| TaskEventLog::new(class, instance));
        log.confirmed = true;
        log.notices.is_resumed = true;

        let acked = if planted!("lost-cursor") && is_new { acked + 1 } else { acked };
        let mut exceeds = false;
        if log.cursor.resume(acked) || is_new {
            self.states_bytes -= log.state_bytes();
            log.kept_by_worker = checkpoint.is_some() || acked == 0;
            // A state is useless without a handler here, and the worker keeps it for the next owner.
            let state = match checkpoint {
                Some(state) => self.handled.has(&log.class).then_some(state),
                None => self.offered.remove(&task),
            };

            let budget = self.states_bytes_max.saturating_sub(self.states_bytes);
            exceeds = state.as_ref().is_some_and(|state| state.len() > budget);
            log.restore = Some(if exceeds { None } else { state });
            log.checkpoint = None;
            self.states_bytes += log.state_bytes();
        }

        let through = log.cursor.handled();
        let checkpoint = log.checkpoint.clone();
        if through > acked {
            // The worker missed the last acknowledgement. It is resent with this checkpoint, which the worker
            // then stores.
            log.kept_by_worker = checkpoint.is_some();
        }

        if exceeds {
            self.warn_limit_exceeded(LimitExceeded::States);
        }
        self.forget_unconfirmed();
        Ok((through > acked).then_some(PendingAck { task, through, checkpoint, closes: false }))
    }

    /// Once the worker has sent all its snapshots of task event logs, forgets the tasks for which it sent
    /// none. Such a task either never started, or its events were all handled on another control node.
    fn forget_unconfirmed(&mut self) {
        if self.is_resumed() {
            self.offered.clear();
            self.retain(|log| log.confirmed || log.dispatched_through.is_some());
        }
    }
}
