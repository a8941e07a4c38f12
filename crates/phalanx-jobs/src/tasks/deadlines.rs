//! When something is due of a task: its worker has no owner any more, or it was told to stop.

use std::time::{Duration, Instant};

use super::TaskTable;
use super::running::Running;
use crate::wire::{OnDisconnect, TaskId};

impl TaskTable {
    /// The worker has lost its owner: from now on counts the time of the tasks that do not go on for ever without one.
    pub fn on_disconnect(&mut self, now: Instant) {
        self.change_all(|running| {
            running.abandoned_at = match running.on_disconnect {
                OnDisconnect::Keep => None,
                // A time beyond the clock's end never passes.
                OnDisconnect::StopAfter { milliseconds } => {
                    now.checked_add(Duration::from_millis(milliseconds))
                }
            };
        });
    }

    /// The worker has an owner again: who has not been told to stop goes on.
    pub fn on_connect(&mut self) {
        self.change_all(|running| running.abandoned_at = None);
    }

    /// The tasks that are to be told to stop now, since the worker has had no owner for too long. Each is named once.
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

    /// Whether a task has already been given a deadline to stop that is no later than `at`.
    pub(crate) fn stops_by(&self, task: &TaskId, at: Instant) -> bool {
        self.running.get(task).and_then(|running| running.stop_at).is_some_and(|stop_at| stop_at <= at)
    }

    /// The tasks whose time to stop has passed.
    #[must_use]
    pub fn overdue(&self, now: Instant) -> Vec<TaskId> {
        self.due_by(now, |running| running.stop_at)
    }

    /// When the next task's time to stop passes.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The tasks whose time of this kind has come, in the order of their ids.
    fn due_by(&self, now: Instant, time: impl Fn(&Running) -> Option<Instant>) -> Vec<TaskId> {
        let due = self.due.iter().take_while(|(at, _)| *at <= now).map(|(_, task)| task);
        let is_due = |task: &&TaskId| self.running.get(*task).and_then(&time).is_some_and(|at| at <= now);
        let mut tasks: Vec<TaskId> = due.filter(is_due).cloned().collect();
        tasks.sort_unstable();
        tasks
    }

    /// Changes what is due of a task that runs, or whether it outlives the worker.
    pub(super) fn change(&mut self, task: &TaskId, change: impl FnOnce(&mut Running)) {
        let Some(running) = self.running.get_mut(task) else { return };
        let before = (running.due_at(), running.outlives());
        change(running);
        let after = (running.due_at(), running.outlives());
        if before != after {
            self.uncount(task, before.0, before.1);
            self.due.extend(after.0.map(|at| (at, task.clone())));
            self.outliving += usize::from(after.1);
        }
    }

    fn change_all(&mut self, mut change: impl FnMut(&mut Running)) {
        for task in self.running_ids() {
            self.change(&task, &mut change);
        }
    }

    pub(super) fn uncount(&mut self, task: &TaskId, due_at: Option<Instant>, outlived: bool) {
        if let Some(at) = due_at {
            self.due.remove(&(at, task.clone()));
        }
        self.outliving -= usize::from(outlived);
    }
}
