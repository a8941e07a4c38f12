//! How the worker is, as its user and its operators want it: ready, standby, stopping, stopped; and what it is labelled with.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use phalanx_base::{Labels, NodeStatus};

use super::{WorkerCore, WorkerEvent};
use crate::operations::{EndedTask, STOPPING_NAMED_MAX, StopProgress, StoppingTask, TaskDetails, TaskInfo};
use crate::program_exit::ProgramExit;
use crate::task_questions::TaskNote;
use crate::wire::{ClassId, TaskId};

impl WorkerCore {
    /// The worker takes new tasks again, whatever it was before, and is not emptied any more. Tasks that were told to stop still do.
    pub fn handle_ready(&mut self) {
        let mut labels = self.identity.labels.clone();
        if labels.remove(Labels::DRAINING).is_some() {
            self.handle_labels(labels);
        }
        self.set_status(NodeStatus::Ready);
    }

    /// The worker takes no new task; those that run go on.
    pub fn handle_standby(&mut self) {
        self.set_status(NodeStatus::Standby);
    }

    /// The worker takes no new task, and each that runs is told to stop, but for those that outlive the worker's process.
    /// What has not ended at `deadline` is ended then.
    pub fn handle_stop(&mut self, now: Instant, deadline: Instant) {
        self.stop_all(now, |_| deadline);
    }

    /// Like [`handle_stop`](Self::handle_stop), but each task gets its own stop grace, or `default` if it has none. Returns the longest
    /// grace given, and at least `default`.
    pub(crate) fn handle_graceful_stop(&mut self, now: Instant, default: Duration) -> Duration {
        let mut longest = default;
        self.stop_all(now, |grace| {
            let grace = grace.unwrap_or(default);
            longest = longest.max(grace);
            now + grace
        });
        longest
    }

    /// `deadline` maps a task's stop grace to the time at which the task is ended.
    fn stop_all(&mut self, now: Instant, mut deadline: impl FnMut(Option<Duration>) -> Instant) {
        self.set_status(NodeStatus::Stopping);
        for task in self.tasks.running_ids() {
            if self.tasks.outlives(&task) {
                continue;
            }
            let at = deadline(self.tasks.stop_grace(&task));
            // Many programs treat a second SIGTERM as a request to quit without cleaning up.
            if !self.tasks.stops_by(&task, at) {
                self.stop_task(now, &task, at);
            }
        }
        self.note_stopped();
    }

    pub(crate) fn handle_stop_grace(&mut self, task: &TaskId, grace: Duration) {
        self.tasks.set_stop_grace(task, grace);
    }

    pub(crate) fn stop_grace(&self, task: &TaskId) -> Option<Duration> {
        self.tasks.stop_grace(task)
    }

    /// The worker is labelled anew; its owner learns of it at once.
    pub fn handle_labels(&mut self, labels: Labels) {
        if self.identity.labels != labels {
            self.identity.labels = labels;
            self.labels_told = false;
            self.report_now();
        }
    }

    /// What the worker is labelled with.
    #[must_use]
    pub fn labels(&self) -> &Labels {
        &self.identity.labels
    }

    /// The job classes that it runs.
    #[must_use]
    pub fn classes(&self) -> &[ClassId] {
        &self.identity.classes
    }

    /// The tasks that have not ended, in the order of their ids.
    pub fn tasks(&self) -> impl Iterator<Item = TaskInfo> + '_ {
        self.tasks.infos()
    }

    /// The ended tasks that are kept, in the order of their ids.
    pub fn ended_tasks(&self, now: Instant) -> impl Iterator<Item = EndedTask> + '_ {
        self.tasks.ended(now)
    }

    /// All that is known of a task, while it runs and is kept.
    #[must_use]
    pub fn task_details(&self, now: Instant, task: &TaskId) -> Option<TaskDetails> {
        self.tasks.details(now, task)
    }

    /// How the program of a task has ended, while the task runs and is kept.
    #[must_use]
    pub fn task_exit(&self, task: &TaskId) -> Option<ProgramExit> {
        self.tasks.exit(task)
    }

    /// What the last check of a task has said, while the task runs.
    #[must_use]
    pub fn task_health(&self, task: &TaskId) -> Option<bool> {
        self.tasks.health(task)
    }

    /// What is noted of a task for operators, while the task runs and is kept.
    #[must_use]
    pub fn task_note(&self, task: &TaskId) -> Option<TaskNote> {
        self.tasks.note(task)
    }

    /// The same of the tasks that have ended and are kept, or of those that have not ended, in the order of their ids: of all, or of those
    /// that follow `after`.
    pub fn task_notes(&self, ended: bool, after: Option<&TaskId>) -> impl Iterator<Item = TaskNote> {
        let ids: Vec<TaskId> = match ended {
            true => self.tasks.ended_ids().cloned().collect(),
            false => self.tasks.running_ids(),
        };
        let rest = ids.into_iter().filter(move |task| after.is_none_or(|after| task > after));
        rest.filter_map(|task| self.tasks.note(&task))
    }

    /// The details of a task are on their way to a caller that has asked for them.
    pub fn handle_heard(&mut self, task: &TaskId) {
        self.tasks.note_heard(task);
    }

    /// Whether a worker that has stopped may go: the supervisors of jobs have heard how its tasks have ended, or no control node hosts it.
    #[must_use]
    pub fn are_ends_heard(&self, now: Instant) -> bool {
        self.arbiter.present().is_none() || self.tasks.are_ends_heard(now)
    }

    /// How far the worker is with stopping: what still runs, those first that are ended last.
    #[must_use]
    pub fn stop_progress(&self, now: Instant) -> StopProgress {
        let mut running: Vec<(Option<Duration>, TaskId)> = self
            .tasks
            .stopping()
            .map(|(task, at)| (at.map(|at| at.saturating_duration_since(now)), task.clone()))
            .collect();
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let told = count(running.iter().filter(|(ends_in, _)| ends_in.is_some()).count());
        let tasks = count(running.len());
        // Who was not told to stop may run for ever.
        running.sort_by_key(|(ends_in, _)| Reverse(ends_in.unwrap_or(Duration::MAX)));
        let named = running.into_iter().take(STOPPING_NAMED_MAX).filter_map(|(ends_in, task)| {
            let class = self.tasks.class(&task)?.clone();
            let ends_in_ms = ends_in.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
            Some(StoppingTask { task, class, ends_in_ms })
        });
        StopProgress { status: self.status(), tasks, told, named: named.collect() }
    }

    /// A worker that is stopping has stopped once no task is left but those that outlive its process.
    pub(super) fn note_stopped(&mut self) {
        if self.status == NodeStatus::Stopping && self.tasks.running() == self.tasks.outliving() {
            self.set_status(NodeStatus::Stopped);
        }
    }

    fn set_status(&mut self, status: NodeStatus) {
        if self.status == status {
            return;
        }
        self.status = status;
        // Without an owner it is connecting, whatever it will be then.
        self.events.push_back(WorkerEvent::Status(self.status()));
        self.report_now();
    }

    fn report_now(&mut self) {
        if let Some(present) = self.arbiter.present() {
            let (link, fence) = (present.link, present.fence);
            self.report(link, fence);
        }
    }
}
