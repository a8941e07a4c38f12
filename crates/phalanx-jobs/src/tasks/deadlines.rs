//! Task deadlines: when to stop a task after the worker loses its owner, and when to kill a stopping task.

use std::time::{Duration, Instant};

use super::TaskTable;
use super::running::RunningTask;
use crate::wire::{OnDisconnect, TaskId};

impl TaskTable {
    /// Starts the timers of the tasks that must stop some time after the worker loses its owner.
    pub fn on_disconnect(&mut self, now: Instant) {
        self.change_all(|running| {
            running.abandoned_at = match running.on_disconnect {
                OnDisconnect::Keep => None,
                // A deadline that overflows the clock never expires.
                OnDisconnect::StopAfter { milliseconds } => {
                    now.checked_add(Duration::from_millis(milliseconds))
                }
            };
        });
    }

    /// Cancels the disconnect timers because the worker has an owner again. Tasks that were already asked to
    /// stop still stop.
    pub fn on_connect(&mut self) {
        self.change_all(|running| running.abandoned_at = None);
    }

    /// Returns the tasks that must now be asked to stop because the worker has had no owner for too long.
    /// Each task is returned once.
    pub fn abandoned(&mut self, now: Instant) -> Vec<TaskId> {
        let tasks = self.due_by(now, |running| running.abandoned_at);
        for task in &tasks {
            self.change(task, |running| running.abandoned_at = None);
        }
        tasks
    }

    pub(crate) fn set_stop_grace(&mut self, task: &TaskId, grace: Duration) {
        self.change(task, |running| running.stop_grace = Some(grace));
    }

    pub(crate) fn stop_grace(&self, task: &TaskId) -> Option<Duration> {
        self.running.get(task)?.stop_grace
    }

    /// Returns whether a task already has a deadline to stop that is no later than `at`.
    pub(crate) fn stops_by(&self, task: &TaskId, at: Instant) -> bool {
        self.running.get(task).and_then(|running| running.stop_at).is_some_and(|stop_at| stop_at <= at)
    }

    /// Returns the stopping tasks whose grace period has expired.
    #[must_use]
    pub fn overdue(&self, now: Instant) -> Vec<TaskId> {
        self.due_by(now, |running| running.stop_at)
    }

    /// Returns the earliest deadline of any task.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Returns the tasks for which the deadline selected by `time` has passed, ordered by ID.
    fn due_by(&self, now: Instant, time: impl Fn(&RunningTask) -> Option<Instant>) -> Vec<TaskId> {
        let due = self.due.iter().take_while(|(at, _)| *at <= now).map(|(_, task)| task);
        let is_due = |task: &&TaskId| self.running.get(*task).and_then(&time).is_some_and(|at| at <= now);
        let mut tasks: Vec<TaskId> = due.filter(is_due).cloned().collect();
        tasks.sort_unstable();
        tasks
    }

    /// Applies `change` to a running task, and updates the deadline index and the count of outliving tasks to
    /// match.
    pub(super) fn change(&mut self, task: &TaskId, change: impl FnOnce(&mut RunningTask)) {
        let Some(running) = self.running.get_mut(task) else { return };
        let before = (running.due_at(), running.outlives());
        change(running);
        let after = (running.due_at(), running.outlives());
        if before != after {
            self.remove_from_indexes(task, before.0, before.1);
            self.due.extend(after.0.map(|at| (at, task.clone())));
            self.outliving += usize::from(after.1);
        }
    }

    fn change_all(&mut self, mut change: impl FnMut(&mut RunningTask)) {
        for task in self.running_ids() {
            self.change(&task, &mut change);
        }
    }

    pub(super) fn remove_from_indexes(&mut self, task: &TaskId, due_at: Option<Instant>, outlived: bool) {
        if let Some(at) = due_at {
            self.due.remove(&(at, task.clone()));
        }
        self.outliving -= usize::from(outlived);
    }
}
