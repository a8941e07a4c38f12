//! The worker's task table: which tasks run, the order of their commands, and how they ended.
//!
//! A task belongs to its worker rather than to a link, so the table knows nothing about sessions. A task's
//! outcome is recorded once and retained for a while with its last log lines, so a late caller can still get
//! it.
//!
//! The worker polls the table on every loop iteration, so those methods never scan all tasks. Running and
//! finished tasks are stored separately, and deadlines are kept sorted.

mod commands;
mod deadlines;
mod ended;
mod listing;
mod notes;
mod running;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use phalanx_base::planted;

pub use self::commands::{COMMANDS_MAX, Watch};
pub use self::ended::{END_HEARD_MAX, ENDED_OUTPUT_BYTES_MAX, ENDED_TASKS_MAX};
use self::ended::{EndedTasks, FinishedTask};
use self::running::{RunningTask, TaskMetadata};
use crate::counts::{ByClass, TaskDurations};
use crate::outcome::{Reason, TaskEnd};
use crate::task_logs::TaskLogs;
use crate::wire::{CallId, ClassId, Instance, OnDisconnect, TaskId};

/// The parameters with which a task is added to the [`TaskTable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskStart {
    /// The task's job class.
    pub class: ClassId,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<Instance>,
    /// What happens to the task when the worker loses its owner.
    pub on_disconnect: OnDisconnect,
    /// Whether the task must wait for another task to end before it runs. See [`TaskTable::begin`].
    pub waits: bool,
}

/// The pending calls that must be answered when a task ends.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Waiting {
    /// The calls that are waiting for the task's output.
    pub watchers: Vec<CallId>,
    /// The commands that the task has not answered.
    pub commands: Vec<CallId>,
}

/// A worker's table of running and recently finished tasks, with their deadlines, pending calls and log
/// lines.
#[derive(Debug, Default)]
pub struct TaskTable {
    running: BTreeMap<TaskId, RunningTask>,
    /// The next deadline of each running task that has one, in order. Each task appears at most once.
    due: BTreeSet<(Instant, TaskId)>,
    /// The number of running tasks that outlive the worker's process.
    outliving: usize,
    /// The total number of task starts and ends.
    changes: u64,
    ended: EndedTasks,
    logs: TaskLogs,
    /// The run times of finished tasks, by class.
    durations: ByClass<TaskDurations>,
}

impl TaskTable {
    /// Returns the number of running tasks.
    #[must_use]
    pub fn running(&self) -> usize {
        self.running.len()
    }

    /// Returns the total number of task starts and ends.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the number of running tasks of `class`.
    #[must_use]
    pub(crate) fn running_of(&self, class: &str) -> usize {
        self.running.values().filter(|running| running.metadata.class.name == class).count()
    }

    /// Returns the IDs of the running tasks in ascending order.
    #[must_use]
    pub fn running_ids(&self) -> Vec<TaskId> {
        self.running.keys().cloned().collect()
    }

    /// Returns the running tasks ordered by ID, each with the time at which it will be killed if it was asked
    /// to stop.
    pub fn stopping(&self) -> impl Iterator<Item = (&TaskId, Option<Instant>)> {
        self.running.iter().map(|(task, running)| (task, running.stop_at))
    }

    /// Adds a task. Its ID is always new, because it is the ID of a call that has not run before.
    pub fn start(&mut self, now: Instant, task: TaskId, start: TaskStart) {
        let TaskStart { class, instance, on_disconnect, waits } = start;
        let running = RunningTask {
            metadata: TaskMetadata {
                class,
                instance,
                since: now,
                program: Vec::new(),
                exit: None,
                end_reason: None,
            },
            on_disconnect,
            waits,
            outlives: false,
            abandoned_at: None,
            is_stopping: false,
            is_healthy: None,
            stop_at: None,
            stop_grace: None,
            streams: BTreeMap::new(),
            commands: Vec::new(),
            watchers: Vec::new(),
        };
        self.running.insert(task, running);
        self.changes += 1;
    }

    /// Marks a task that was waiting for an earlier attempt as running.
    pub fn begin(&mut self, now: Instant, task: &TaskId) {
        if let Some(running) = self.running.get_mut(task) {
            running.waits = false;
            running.metadata.since = now;
        }
    }

    /// Checks that a task exists and has not ended.
    ///
    /// # Errors
    ///
    /// Returns [`Reason::TaskEnded`] if the task has ended, or [`Reason::NoSuchTask`] if it is unknown or
    /// already forgotten.
    pub fn check_alive(&self, task: &TaskId) -> Result<(), Reason> {
        self.alive(task).map(|_| ())
    }

    fn alive(&self, task: &TaskId) -> Result<&RunningTask, Reason> {
        self.running.get(task).ok_or_else(|| self.not_alive_reason(task))
    }

    fn not_alive_reason(&self, task: &TaskId) -> Reason {
        if self.ended.get(task).is_some() { Reason::TaskEnded } else { Reason::NoSuchTask }
    }

    /// Sets whether a task's work continues after the worker's process ends.
    pub fn set_outlives(&mut self, task: &TaskId, outlives: bool) {
        self.change(task, |running| running.outlives = outlives);
    }

    /// Returns whether a task is running and will be left running when the worker stops. This is `false` for
    /// a task that was itself asked to stop.
    #[must_use]
    pub fn outlives(&self, task: &TaskId) -> bool {
        self.running.get(task).is_some_and(RunningTask::outlives)
    }

    /// Returns the number of running tasks that will be left running when the worker stops.
    #[must_use]
    pub fn outliving(&self) -> usize {
        self.outliving
    }

    /// Returns what a running task does when the worker has no owner.
    #[must_use]
    pub fn on_disconnect_of(&self, task: &TaskId) -> Option<OnDisconnect> {
        self.running.get(task).map(|running| running.on_disconnect)
    }

    /// Checks that a task is running and can therefore receive commands.
    ///
    /// # Errors
    ///
    /// Returns the reason if the task is still waiting to start, has ended, or is unknown.
    pub fn check_running(&self, task: &TaskId) -> Result<(), Reason> {
        if self.alive(task)?.waits { Err(Reason::TaskStarting) } else { Ok(()) }
    }

    /// Appends `text` to a task's log. Text that arrives after the task has ended is discarded.
    pub fn log(&mut self, task: &TaskId, text: &str) {
        if self.check_alive(task).is_ok() {
            self.logs.push(task, text);
        }
    }

    /// Marks a task as stopping because of a command of its own class. The task enforces its own deadline.
    pub fn note_stopping(&mut self, task: &TaskId) {
        self.change(task, |running| running.is_stopping = true);
    }

    /// Marks a task as stopping, to be killed at `at` unless it already has an earlier deadline.
    pub fn stop(&mut self, task: &TaskId, at: Instant) {
        self.change(task, |running| {
            running.is_stopping = true;
            running.stop_at = Some(running.stop_at.map_or(at, |before| before.min(at)));
        });
    }

    /// Records a task's end and returns the calls that must be answered. Returns `None` if the task has
    /// already ended, because an outcome never changes.
    ///
    /// A task that was asked to stop counts as stopped, whatever it returned. Callers that wait for its
    /// output still get it, but everyone else sees the task as killed. This keeps a supervisor from treating
    /// it as completed.
    pub fn end(&mut self, now: Instant, task: &TaskId, end: TaskEnd) -> Option<Waiting> {
        let (task, running) = self.running.remove_entry(task)?;
        self.changes += 1;
        self.remove_from_indexes(&task, running.due_at(), running.outlives());
        let was_stopped = running.is_stopping && !planted!("stopped-succeeds");
        if let (true, TaskEnd::Aborted(reason)) = (was_stopped, &end) {
            // The summary will only say that the task was stopped, so keep the reason in its log.
            self.logs.push(&task, &reason.to_string());
        }
        self.logs.end(&task);
        let ended =
            FinishedTask { metadata: running.metadata, end, was_stopped, is_reported: false, at: now };
        let ran = now.saturating_duration_since(ended.metadata.since);
        self.durations.entry(&ended.metadata.class.name).record(ended.summary().state(), ran);
        for forgotten in self.ended.push(task, ended) {
            self.logs.forget(&forgotten);
        }
        Some(Waiting { watchers: running.watchers, commands: running.commands })
    }

    /// Records that a finished task's details are being sent to a caller that requested them.
    pub fn note_heard(&mut self, task: &TaskId) {
        if let Some(ended) = self.ended.get_mut(task) {
            ended.is_reported = true;
        }
    }

    /// Returns whether the end of every job instance has been fetched by its supervisor or is older than
    /// [`END_HEARD_MAX`].
    #[must_use]
    pub fn are_ends_heard(&self, now: Instant) -> bool {
        self.ended.iter().all(|(_, ended)| !ended.awaits_supervisor(now))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests;
