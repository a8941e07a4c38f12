//! The worker's table of tasks: what runs, in which order it takes commands, and how it ended.
//!
//! A task belongs to its worker, not to a link: nothing here knows of sessions. An end is said once and kept for a
//! while, with the last lines that the task has logged, so that a caller that asks late still learns it.
//!
//! It is asked at each turn of the worker, so nothing that is asked then walks over tasks: what runs and what has ended are
//! apart, and the times at which something is due are in order.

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
use self::ended::{Ended, EndedTasks};
use self::running::{About, Running};
use crate::counts::{ByClass, TaskDurations};
use crate::outcome::{Reason, TaskEnd};
use crate::task_logs::TaskLogs;
use crate::wire::{CallId, ClassId, Instance, OnDisconnect, TaskId};

/// What a task starts as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskStart {
    /// Its class.
    pub class: ClassId,
    /// Which attempt of which instance of a job it is, if it is one.
    pub instance: Option<Instance>,
    /// What happens when the worker loses its owner.
    pub on_disconnect: OnDisconnect,
    /// Another task must end before it begins; see [`TaskTable::begin`].
    pub waits: bool,
}

/// Who is to be told that a task has ended.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Waiting {
    /// Calls that wait for its output.
    pub watchers: Vec<CallId>,
    /// Commands that it has not answered.
    pub commands: Vec<CallId>,
}

/// The table. See the module's page.
#[derive(Debug, Default)]
pub struct TaskTable {
    running: BTreeMap<TaskId, Running>,
    /// When something is to be done about a running task; each is in it at most once.
    due: BTreeSet<(Instant, TaskId)>,
    /// How many running tasks a worker leaves alone when it stops.
    outliving: usize,
    /// How often a task has started or ended.
    changes: u64,
    ended: EndedTasks,
    logs: TaskLogs,
    /// How long those ran that have ended.
    durations: ByClass<TaskDurations>,
}

impl TaskTable {
    /// How many tasks run.
    #[must_use]
    pub fn running(&self) -> usize {
        self.running.len()
    }

    /// How often a task has started or ended.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// How many tasks of a class run.
    #[must_use]
    pub(crate) fn running_of(&self, class: &str) -> usize {
        self.running.values().filter(|running| running.about.class.name == class).count()
    }

    /// The tasks that run, in the order of their ids.
    #[must_use]
    pub fn running_ids(&self) -> Vec<TaskId> {
        self.running.keys().cloned().collect()
    }

    /// The tasks that run, in the order of their ids, and when each is ended that was told to stop.
    pub fn stopping(&self) -> impl Iterator<Item = (&TaskId, Option<Instant>)> {
        self.running.iter().map(|(task, running)| (task, running.stop_at))
    }

    /// A task starts. Its id is the id of a call that has never begun, so it is new.
    pub fn start(&mut self, now: Instant, task: TaskId, start: TaskStart) {
        let TaskStart { class, instance, on_disconnect, waits } = start;
        let running = Running {
            about: About { class, instance, since: now, program: Vec::new(), exit: None, why: None },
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

    /// A task that has waited begins.
    pub fn begin(&mut self, now: Instant, task: &TaskId) {
        if let Some(running) = self.running.get_mut(task) {
            running.waits = false;
            running.about.since = now;
        }
    }

    /// Whether a task has not ended.
    ///
    /// # Errors
    /// [`Reason::TaskEnded`], or [`Reason::NoSuchTask`] for one that is not known (any more).
    pub fn check_alive(&self, task: &TaskId) -> Result<(), Reason> {
        self.alive(task).map(|_| ())
    }

    fn alive(&self, task: &TaskId) -> Result<&Running, Reason> {
        self.running.get(task).ok_or_else(|| self.why_not_alive(task))
    }

    fn why_not_alive(&self, task: &TaskId) -> Reason {
        if self.ended.get(task).is_some() { Reason::TaskEnded } else { Reason::NoSuchTask }
    }

    /// Whether a task's work goes on when the worker's process ends.
    pub fn set_outlives(&mut self, task: &TaskId, outlives: bool) {
        self.change(task, |running| running.outlives = outlives);
    }

    /// Whether a task runs that a worker leaves alone when it stops. One that was told to stop by itself is none.
    #[must_use]
    pub fn outlives(&self, task: &TaskId) -> bool {
        self.running.get(task).is_some_and(Running::outlives)
    }

    /// How many such tasks run.
    #[must_use]
    pub fn outliving(&self) -> usize {
        self.outliving
    }

    /// What a task that runs does without an owner.
    #[must_use]
    pub fn on_disconnect_of(&self, task: &TaskId) -> Option<OnDisconnect> {
        self.running.get(task).map(|running| running.on_disconnect)
    }

    /// Whether a task runs, and so can be told something.
    ///
    /// # Errors
    /// Why it does not.
    pub fn check_running(&self, task: &TaskId) -> Result<(), Reason> {
        if self.alive(task)?.waits { Err(Reason::TaskStarting) } else { Ok(()) }
    }

    /// A task has logged something. What comes after its end is not kept.
    pub fn log(&mut self, task: &TaskId, text: &str) {
        if self.check_alive(task).is_ok() {
            self.logs.push(task, text);
        }
    }

    /// A command of its own class has told a task to stop, which sees to its time by itself.
    pub fn note_stopping(&mut self, task: &TaskId) {
        self.change(task, |running| running.is_stopping = true);
    }

    /// A task was told to stop: it must have ended by then, or it is ended.
    pub fn stop(&mut self, task: &TaskId, at: Instant) {
        self.change(task, |running| {
            running.is_stopping = true;
            running.stop_at = Some(running.stop_at.map_or(at, |before| before.min(at)));
        });
    }

    /// A task has ended. `None` if it had ended before: an end never changes.
    ///
    /// One that was told to stop before was stopped, whatever it made of that: its output is kept for those who wait for it, and
    /// all others see it killed. So a supervisor does not take it for done.
    pub fn end(&mut self, now: Instant, task: &TaskId, end: TaskEnd) -> Option<Waiting> {
        let (task, running) = self.running.remove_entry(task)?;
        self.changes += 1;
        self.uncount(&task, running.due_at(), running.outlives());
        let was_stopped = running.is_stopping && !planted!("stopped-succeeds");
        if let (true, TaskEnd::Aborted(reason)) = (was_stopped, &end) {
            // The state has no place for it.
            self.logs.push(&task, &reason.to_string());
        }
        self.logs.end(&task);
        let ended = Ended { about: running.about, end, was_stopped, is_heard: false, at: now };
        let ran = now.saturating_duration_since(ended.about.since);
        self.durations.of(&ended.about.class.name).note(ended.summary().state(), ran);
        for forgotten in self.ended.push(task, ended) {
            self.logs.forget(&forgotten);
        }
        Some(Waiting { watchers: running.watchers, commands: running.commands })
    }

    /// The details of a task are on their way to a caller that has asked for them.
    pub fn note_heard(&mut self, task: &TaskId) {
        if let Some(ended) = self.ended.get_mut(task) {
            ended.is_heard = true;
        }
    }

    /// Whether the supervisors have asked how each instance of a job has ended, or have had [`END_HEARD_MAX`] to do so.
    #[must_use]
    pub fn are_ends_heard(&self, now: Instant) -> bool {
        self.ended.iter().all(|(_, ended)| !ended.is_asked_for(now))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests;
