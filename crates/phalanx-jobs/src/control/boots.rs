//! A worker's event logs across restarts. Each run of the worker's process is a boot. The logs of an earlier
//! boot are kept until their handlers have processed the tasks' ends. So are the logs of the tasks that were lost
//! during an [`Absence`] of the worker.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{Generation, NodeId, planted};

use super::absence::Absence;
use super::event_logs::{BootLogs, PendingAck};
use super::{ControlEvent, DriverRequest, Effects, HandledClasses};
use crate::wire::{ClassId, TaskId};

/// The maximum number of a worker's earlier incarnations whose event logs are retained because their event
/// handlers are still running. Each restart of the worker adds at most one.
const CLOSING_BOOTS_MAX: usize = 4;

/// The result of an event handler for one batch of a task's events.
#[derive(Debug)]
pub(super) struct BatchResult<'a> {
    pub(super) generation: Generation,
    pub(super) task: &'a TaskId,
    /// The last sequence number that was handled.
    pub(super) through: u64,
    /// The handler's state after the batch.
    pub(super) checkpoint: Option<Bytes>,
}

/// The event logs of a worker's current process, and those of its earlier processes that are still being
/// closed.
#[derive(Debug)]
pub(super) struct Boots {
    worker: NodeId,
    /// The job classes that have an event handler on this control node.
    handled: HandledClasses,
    current: Option<BootLogs>,
    /// The event logs of earlier worker processes. They are kept until the event handlers have been notified
    /// that the tasks ended.
    closing: VecDeque<BootLogs>,
    /// Whether the driver has been asked for the tasks that survived the last restart.
    has_requested_survivors: bool,
    /// Set from the loss of the current boot's link until it is known to have an owner again.
    absence: Option<Absence>,
}

impl Boots {
    pub(super) fn new(worker: NodeId, handled: HandledClasses) -> Self {
        Self {
            worker,
            handled,
            current: None,
            closing: VecDeque::new(),
            has_requested_survivors: false,
            absence: None,
        }
    }

    /// Returns the event logs of the current worker process, or `None` if the worker has never connected.
    pub(super) fn current(&self) -> Option<&BootLogs> {
        self.current.as_ref()
    }

    pub(super) fn current_mut(&mut self) -> Option<&mut BootLogs> {
        self.current.as_mut()
    }

    /// Returns the generation of the current worker process.
    pub(super) fn generation(&self) -> Option<Generation> {
        self.current.as_ref().map(BootLogs::generation)
    }

    /// Returns whether event handlers are still running for earlier runs of the worker process.
    pub(super) fn are_closing(&self) -> bool {
        !self.closing.is_empty()
    }

    /// Returns whether this node tracks the events of `task` for the worker process with this generation,
    /// even if only to report the task as lost. A task that survived a worker restart is tracked only for the
    /// current process.
    pub(super) fn follows(&self, generation: Generation, task: &TaskId) -> bool {
        if let Some(current) = &self.current
            && current.contains(task)
        {
            return current.generation() == generation;
        }

        !planted!("closing-state-lost")
            && self.closing.iter().any(|logs| logs.generation() == generation && logs.contains(task))
    }

    /// Switches to the event logs of a restarted worker's new process. The tasks of the old process are
    /// reported as lost, but only after the worker has listed those that survived the restart.
    pub(super) fn begin(&mut self, now: Instant, generation: Generation, fx: &mut Effects) {
        self.notice_other_owner(fx);
        self.absence = None;

        let next = BootLogs::new(self.worker.clone(), generation, self.handled.clone());
        let Some(last) = self.current.replace(next) else { return };
        self.closing.push_back(last);
        self.closing.retain(|closing| !closing.is_done());
        while self.closing.len() > CLOSING_BOOTS_MAX
            && let Some(oldest) = self.closing.pop_front()
        {
            oldest.abandon(fx);
        }
        // The next restart abandons the oldest boot, so its handlers cannot wait any longer for a list of tasks.
        if self.closing.len() == CLOSING_BOOTS_MAX {
            self.handle_survivors(now, self.closing[1].generation(), &BTreeSet::new(), fx);
        }
        self.has_requested_survivors = false;
        self.update_state_budget();
    }

    /// Discards this node's state of the event logs of the current worker process. Another control node
    /// handles the events now, so the local state would become stale.
    pub(super) fn reset(&mut self, generation: Generation, fx: &mut Effects) {
        self.absence = None;
        let next = BootLogs::new(self.worker.clone(), generation, self.handled.clone());
        if let Some(last) = self.current.replace(next) {
            last.abandon(fx);
        }
        self.update_state_budget();
        fx.event(ControlEvent::Forgotten(self.worker.clone()));
    }

    /// Records that another control node has become the owner of the current boot without a handover.
    pub(super) fn supersede(&mut self) {
        self.absence = None;
        if let Some(current) = &mut self.current {
            current.supersede();
        }
    }

    /// After a worker has restarted, tells the event handlers of the tasks from its earlier incarnations that
    /// those tasks are lost. Skips tasks that the current worker process has listed, because they survived
    /// the restart.
    pub(super) fn report_lost_tasks(&mut self, now: Instant, fx: &mut Effects) {
        if let Some(generation) = self.generation() {
            self.handle_survivors(now, generation, &BTreeSet::new(), fx);
        }
    }

    /// Replaces [`report_lost_tasks`](Self::report_lost_tasks) when no session will list the tasks that survived the
    /// restart. The driver then queries the worker through its current owner.
    pub(super) fn request_survivors(&mut self, now: Instant, fx: &mut Effects) {
        if fx.requests.is_none() || !self.closing.iter().any(BootLogs::has_open_tasks) {
            self.report_lost_tasks(now, fx);
        } else if let Some(generation) = self.generation()
            && !std::mem::replace(&mut self.has_requested_survivors, true)
        {
            fx.request(DriverRequest::ListSurvivors(self.worker.clone(), generation));
        }
    }

    /// Reports the tasks of the boots before `generation` as lost, except for `survivors` and the tasks that a later
    /// boot has listed.
    pub(super) fn handle_survivors(
        &mut self,
        now: Instant,
        generation: Generation,
        survivors: &BTreeSet<TaskId>,
        fx: &mut Effects,
    ) {
        let has_ended = has_ended_elsewhere(&self.worker, fx);
        let mut boots = self.closing.make_contiguous();
        while let [boot, later @ ..] = boots
            && boot.generation() < generation
        {
            let is_listed = |task: &TaskId| later.iter().chain(&self.current).any(|logs| logs.contains(task));
            boot.close(now, |task| survivors.contains(task) || is_listed(task) || has_ended(task), fx);
            boots = later;
        }
        self.drop_done();
    }

    /// Dispatches the next batch of a task of the current boot to its handler.
    pub(super) fn dispatch(&mut self, now: Instant, task: &TaskId, fx: &mut Effects) {
        if let Some(current) = &mut self.current {
            current.dispatch(now, task, fx);
        }
    }

    /// Dispatches the next batch to each idle handler of the current boot.
    pub(super) fn dispatch_all(&mut self, now: Instant, fx: &mut Effects) {
        if let Some(current) = &mut self.current {
            current.dispatch_all(now, fx);
        }
    }

    /// Dispatches the event batches that were deferred because too many event handlers were running. Batches
    /// from earlier runs of the worker process are always included, and those from the current run only if
    /// `serves_current` is set.
    pub(super) fn dispatch_held_back(&mut self, now: Instant, serves_current: bool, fx: &mut Effects) {
        let serves_current = serves_current || self.has_exited();
        let current = if serves_current { self.current.as_mut() } else { None };
        for logs in current.into_iter().chain(&mut self.closing) {
            logs.dispatch_held_back(now, fx);
        }
    }

    /// Records an event handler's result for a batch. Returns the acknowledgement to send to the worker, or
    /// `None` if the batch came from an earlier run of the worker process.
    pub(super) fn handle_returned(
        &mut self,
        now: Instant,
        result: BatchResult<'_>,
        fx: &mut Effects,
    ) -> Option<PendingAck> {
        let BatchResult { generation, task, through, checkpoint } = result;

        // Lost tasks of the current boot have their logs here too.
        for closing in self.closing.iter_mut().filter(|closing| closing.generation() == generation) {
            if closing.handled(task, through, None).is_some() {
                closing.dispatch(now, task, fx);
                self.drop_done();
                return None;
            }
        }

        let has_exited = self.has_exited();
        let current = self.current.as_mut().filter(|current| current.generation() == generation)?;
        let handled = current.handled(task, through, checkpoint);
        if has_exited {
            current.dispatch(now, task, fx);
        } else if self.absence.is_some() {
            current.dispatch_notices(now, task, fx);
        }
        handled
    }

    fn drop_done(&mut self) {
        self.closing.retain(|closing| !closing.is_done());
        self.update_state_budget();
    }

    /// Sets the memory budget for the task states of the current worker process. It gets whatever the task
    /// states of the worker's earlier processes leave free.
    fn update_state_budget(&mut self) {
        let taken = self.closing.iter().map(BootLogs::states_bytes).sum();
        if let Some(current) = &mut self.current {
            current.reserve_for_earlier_boots(taken);
        }
    }
}

// The absence of the current boot.
impl Boots {
    /// Records that this node has lost the link of the worker that it hosted.
    pub(super) fn begin_absence(&mut self, now: Instant, absence: Absence, fx: &mut Effects) {
        self.absence = Some(absence);

        // No other owner can get the entries of a process that has exited.
        if self.has_exited() {
            self.dispatch_all(now, fx);
        }
    }

    /// Records that the worker has connected again. It is absent until it has an owner.
    pub(super) fn handle_link(&mut self) {
        if let Some(absence) = &mut self.absence {
            absence.handle_link();
        }
    }

    /// Records that this node hosts the current boot.
    pub(super) fn end_absence(&mut self) {
        self.absence = None;
    }

    /// Schedules an immediate timeout, at which the tasks of an absent worker end as lost.
    pub(super) fn expire(&mut self) {
        if let Some(absence) = &mut self.absence {
            absence.expire();
        }
    }

    /// Hastens the ends of an absent worker's tasks, because this node shuts down. Returns the number of tasks whose handlers
    /// have yet to finish.
    pub(super) fn finish_absence(&mut self, now: Instant, has_majority: bool, fx: &mut Effects) -> usize {
        let will_expire =
            self.absence.as_mut().is_some_and(Absence::shorten) && has_majority && fx.history.is_some();
        self.handle_timeout(now, has_majority, fx);

        let expiring = match &self.current {
            Some(current) if will_expire && self.absence.is_some() => current.awaited(|_| true).count(),
            _ => 0,
        };
        self.backlog() + expiring
    }

    /// Prepares for the removal of these logs. A worker that returns later may repeat ends whose acknowledgements it has
    /// missed, so those tasks are recorded like lost ones.
    pub(super) fn retire(&self, fx: &Effects) {
        if let (Some(absence), Some(current), Some(history)) = (&self.absence, &self.current, &fx.history)
            && !absence.has_exited()
            && let Some(tasks) = current.recent_ends()
        {
            history.record_lost(&self.worker, tasks);
        }
    }

    fn has_exited(&self) -> bool {
        self.absence.as_ref().is_some_and(Absence::has_exited)
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout). Only a handler that awaits an end needs a timer.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let absence = self.absence.as_ref()?;
        self.current.as_ref()?.awaited(|_| true).next()?;
        Some(absence.check_at())
    }

    /// Ends the tasks that the absence has made lost. `has_majority` says whether this node sees most control nodes.
    pub(super) fn handle_timeout(&mut self, now: Instant, has_majority: bool, fx: &mut Effects) {
        if self.poll_timeout().is_none_or(|at| now < at) {
            return;
        }

        self.notice_other_owner(fx);
        let (Some(absence), Some(current)) = (&mut self.absence, &mut self.current) else { return };
        absence.advance(now, has_majority && fx.history.is_some());

        // The worker has restarted at another control node, and may have kept some tasks.
        if let Some(generation) =
            fx.history.as_ref().and_then(|history| history.last_generation(&self.worker))
            && generation > current.generation()
        {
            let tasks: Vec<TaskId> = current.awaited(|_| true).cloned().collect();
            self.closing.push_back(current.split_off(&tasks));
            return fx.request(DriverRequest::ListSurvivors(self.worker.clone(), generation));
        }

        if absence.take_report(has_majority) {
            current.report_disconnected(now, fx);
        }

        let tasks: Vec<TaskId> = current.awaited(|lost_after| absence.exceeds(lost_after)).cloned().collect();
        if tasks.is_empty() {
            return;
        }

        tracing::warn!(worker = %self.worker, tasks = tasks.len(), "ending the tasks of an absent worker as lost");
        let mut lost = current.split_off(&tasks);
        lost.close(now, has_ended_elsewhere(&self.worker, fx), fx);
        if let Some(history) = &fx.history {
            history.record_lost(&self.worker, tasks);
        }
        self.closing.push_back(lost);
    }

    /// Ends named tasks of one boot as lost, even if this node has never followed them. Skips those that end anyway.
    pub(super) fn end_as_lost(
        &mut self,
        now: Instant,
        generation: Generation,
        mut tasks: Vec<(TaskId, ClassId)>,
        fx: &mut Effects,
    ) {
        self.notice_other_owner(fx);
        let is_followed = |task: &TaskId| {
            self.current.as_ref().is_some_and(|logs| logs.generation() == generation && logs.is_open(task))
        };
        tasks.retain(|(task, _)| {
            let is_hosted = self.absence.is_none() && is_followed(task);
            !is_hosted && !self.closing.iter().any(|logs| logs.contains(task))
        });
        if tasks.is_empty() {
            return;
        }

        tracing::warn!(worker = %self.worker, tasks = tasks.len(), "ending named tasks as lost");
        let ids: Vec<TaskId> = tasks.iter().map(|(task, _)| task.clone()).collect();
        let followed: Vec<TaskId> = ids.iter().filter(|task| is_followed(task)).cloned().collect();
        let mut lost = match &mut self.current {
            Some(current) if !followed.is_empty() => current.split_off(&followed),
            _ => BootLogs::new(self.worker.clone(), generation, self.handled.clone()),
        };
        for (task, class) in tasks {
            if !lost.contains(&task) {
                lost.adopt(task, class);
            }
        }

        lost.close(now, |_| false, fx);
        if let Some(history) = &fx.history {
            history.record_lost(&self.worker, ids);
        }
        self.closing.push_back(lost);
    }

    /// Ends the absence if another control node has hosted the current boot since.
    fn notice_other_owner(&mut self, fx: &Effects) {
        if let (Some(absence), Some(history)) = (&self.absence, &fx.history)
            && let Some(generation) = self.generation()
            && history.last_fence(&self.worker, generation) > Some(absence.fence)
        {
            self.supersede();
        }
    }

    /// Ends the current boot's tasks, so that a process with the lower `generation` can take the worker's name.
    pub(super) fn restart_below(&mut self, now: Instant, generation: Generation, fx: &mut Effects) {
        self.expire();
        self.handle_timeout(now, false, fx);
        self.reset(generation, fx);
    }

    /// Counts the tasks whose event handlers have yet to finish. Only tasks of a worker process that has exited or been
    /// replaced count.
    pub(super) fn backlog(&self) -> usize {
        let exited = match &self.current {
            Some(current) if self.has_exited() => current.backlog(),
            _ => 0,
        };
        let closing: usize = self.closing.iter().map(|logs| logs.backlog().max(1)).sum();
        exited + closing
    }

    /// Returns whether handlers still expect something from these logs.
    pub(super) fn are_needed(&self) -> bool {
        self.poll_timeout().is_some() || self.backlog() > 0
    }
}

/// Returns a test for whether some control node has already passed the end `Lost` of a task to its handler.
fn has_ended_elsewhere(worker: &NodeId, fx: &Effects) -> impl Fn(&TaskId) -> bool + use<> {
    let worker = worker.clone();
    let history = fx.history.clone();
    move |task| history.as_ref().is_some_and(|history| history.is_lost(&worker, task))
}
