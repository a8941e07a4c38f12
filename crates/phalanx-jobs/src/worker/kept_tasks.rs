//! Kept tasks: tasks from an earlier boot that outlived the worker's process and continue in this boot.

use std::time::Instant;

use super::WorkerCore;
use crate::codec;
use crate::outcome::Outcome;
use crate::started_calls::Begun;
use crate::tasks::TaskStart;
use crate::wire::{OnDisconnect, TaskId};

impl WorkerCore {
    /// Adopts a task from an earlier boot. Must be called before the first session.
    ///
    /// The task's ID counts as started, so another start with that ID is a duplicate. The task gets a new
    /// event log, because the previous one was only in memory.
    ///
    /// Returns `false` if the task was already adopted or the outbox has no capacity for another log. The
    /// task counts toward [`tasks_max`](crate::Config::tasks_max) but is not refused by that limit, because
    /// it is already running. Its attempt is likewise recorded without being checked.
    pub fn handle_kept(&mut self, now: Instant, task: TaskId, start: TaskStart) -> bool {
        // `Forgotten` is expected if another kept task came from a later boot of the same caller. That would
        // bar a new start, but the task is not a duplicate.
        let is_new = matches!(self.begun.lookup(&task.0), Begun::No | Begun::Forgotten);
        if !is_new || !self.outbox.has_room() {
            return false;
        }
        self.begun.adopt(&task.0, Outcome::Done(codec::unit()));
        if let Some(instance) = &start.instance {
            self.instances.accept(instance, task.clone());
        }
        let (class, instance) = (start.class.clone(), start.instance.clone());
        self.tasks.start(now, task.clone(), start);
        self.outbox.open(task, class, instance);
        // The worker has no owner yet, so the task's disconnect timer starts now.
        self.tasks.on_disconnect(now);
        true
    }

    /// Records whether a task's work continues after the worker's process ends.
    pub fn handle_outlives(&mut self, task: &TaskId, outlives: bool) {
        self.tasks.set_outlives(task, outlives);
        self.update_stopped_status();
    }

    /// Returns the number of running tasks that the worker leaves running when it stops.
    #[must_use]
    pub fn outliving_tasks(&self) -> usize {
        self.tasks.outliving()
    }

    /// Returns what a running task does when the worker has no owner.
    #[must_use]
    pub fn on_disconnect(&self, task: &TaskId) -> Option<OnDisconnect> {
        self.tasks.on_disconnect_of(task)
    }
}
