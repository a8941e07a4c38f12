//! The worker's status (ready, standby, stopping or stopped) and labels, as set by the application and by
//! operators, and queries about its tasks.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SharedSort;
use phalanx_base::{Labels, NodeStatus};

use super::{ShutdownStage, WorkerCore, WorkerEvent};
use crate::extensions::Extensions;
use crate::operations::{EndedTask, STOPPING_NAMED_MAX, StopProgress, StoppingTask, TaskDetails, TaskInfo};
use crate::program_exit::ProgramExit;
use crate::task_queries::TaskNote;
use crate::task_usage::TaskUsage;
use crate::tasks::TaskEndpoint;
use crate::wire::{ClassId, TaskId};

impl WorkerCore {
    /// Makes the worker accept new tasks again, whatever its previous status, and ends any drain. Tasks that
    /// were already asked to stop still stop.
    pub fn handle_ready(&mut self) {
        let mut labels = self.identity.labels.clone();
        if labels.remove(Labels::DRAINING).is_some() {
            self.handle_labels(labels);
        }
        self.accounts.handle_ready();
        self.set_status(NodeStatus::Ready);
    }

    /// Makes the worker refuse new tasks. Running tasks continue.
    pub fn handle_standby(&mut self) {
        self.set_status(NodeStatus::Standby);
    }

    /// Makes the worker refuse new tasks, and asks all running tasks to stop except those that outlive its
    /// process. Tasks that have not stopped by `deadline` are killed.
    pub fn handle_stop(&mut self, now: Instant, deadline: Instant) {
        self.stop_all(now, |_| deadline);
    }

    /// Like [`handle_stop`](Self::handle_stop), but each task gets its own stop grace, or `default` if it has none. Returns the longest
    /// grace given, and at least `default`.
    pub(crate) fn handle_graceful_stop(&mut self, now: Instant, default: Duration) -> Duration {
        let mut longest = default;
        let delay = self.stop_all(now, |grace| {
            let grace = grace.unwrap_or(default);
            longest = longest.max(grace);
            now + grace
        });
        longest + delay
    }

    /// Asks all tasks to stop except those that outlive the worker's process. `deadline` maps a task's stop
    /// grace to the time at which it is killed. Returns the longest shutdown delay that postpones such a time.
    fn stop_all(&mut self, now: Instant, mut deadline: impl FnMut(Option<Duration>) -> Instant) -> Duration {
        let mut delay = Duration::ZERO;
        self.requests_at_stop = self.awaited_requests();
        self.accounts.handle_stop(deadline(None));
        self.set_status(NodeStatus::Stopping);
        for task in self.tasks.running_ids() {
            if self.tasks.outlives(&task) {
                continue;
            }
            let at = deadline(self.tasks.stop_grace(&task));
            // Avoid a redundant stop request: many programs treat a second SIGTERM as a request to quit
            // without cleaning up.
            if !self.tasks.stops_by(&task, at) {
                delay = delay.max(self.withdraw_and_stop(now, &task, at));
            }
        }
        self.update_stopped_status();
        delay
    }

    pub(crate) fn handle_ports(&mut self, task: &TaskId, ports: Vec<(String, u16)>, is_checked: bool) {
        self.tasks.note_ports(task, ports, is_checked);
    }

    pub(crate) fn handle_shutdown_delay(&mut self, task: &TaskId, delay: Duration) {
        self.tasks.set_shutdown_delay(task, delay);
    }

    /// Returns the endpoints of the worker's tasks if they have changed since the last call.
    pub(crate) fn poll_endpoints(&mut self) -> Option<Vec<TaskEndpoint>> {
        self.tasks.poll_endpoints()
    }

    pub(crate) fn handle_stop_grace(&mut self, task: &TaskId, grace: Duration) {
        self.tasks.set_stop_grace(task, grace);
    }

    pub(crate) fn stop_grace(&self, task: &TaskId) -> Option<Duration> {
        self.tasks.stop_grace(task)
    }

    /// Replaces the worker's labels, and reports any change to the owner immediately.
    pub fn handle_labels(&mut self, labels: Labels) {
        if self.identity.labels != labels {
            self.identity.labels = labels;
            self.labels_reported = false;
            self.report_now();
        }
    }

    /// Returns the worker's labels.
    #[must_use]
    pub fn labels(&self) -> &Labels {
        &self.identity.labels
    }

    /// Returns the job classes that the worker has handlers for.
    #[must_use]
    pub fn classes(&self) -> &[ClassId] {
        &self.identity.classes
    }

    /// Returns summaries of the unfinished tasks, ordered by ID.
    pub fn tasks(&self) -> impl Iterator<Item = TaskInfo> + '_ {
        self.tasks.infos()
    }

    /// Returns summaries of the retained finished tasks, ordered by ID.
    pub fn ended_tasks(&self, now: Instant) -> impl Iterator<Item = EndedTask> + '_ {
        self.tasks.ended(now)
    }

    /// Returns the details of a task that is running, or that has finished and that the worker still
    /// remembers.
    #[must_use]
    pub fn task_details(&self, now: Instant, task: &TaskId) -> Option<TaskDetails> {
        self.tasks.details(now, task)
    }

    /// Returns the recorded exit status of a task's program. The task can be running, or finished and still
    /// remembered by the worker.
    #[must_use]
    pub fn task_exit(&self, task: &TaskId) -> Option<ProgramExit> {
        self.tasks.exit(task)
    }

    pub(crate) fn task_user(&self, task: &TaskId) -> Option<String> {
        self.tasks.user(task)
    }

    pub(crate) fn set_task_user(&mut self, task: &TaskId, user: Option<String>) {
        self.tasks.set_user(task, user);
    }

    /// Returns the extension list of a retained finished task's end.
    pub(crate) fn task_end_extensions(&self, task: &TaskId) -> Option<Extensions> {
        self.tasks.end_extensions(task)
    }

    /// Returns the result of a running task's latest health check.
    #[must_use]
    pub fn task_health(&self, task: &TaskId) -> Option<bool> {
        self.tasks.health(task)
    }

    /// Records the latest measurement of a running task.
    pub(crate) fn handle_task_usage(&mut self, task: &TaskId, usage: Option<TaskUsage>) {
        self.tasks.note_usage(task, usage);
    }

    /// Returns the latest measurement of a running task.
    pub(crate) fn task_usage(&self, task: &TaskId) -> Option<TaskUsage> {
        self.tasks.usage(task)
    }

    /// Returns the program and exit status of a running or retained finished task.
    #[must_use]
    pub fn task_note(&self, task: &TaskId) -> Option<TaskNote> {
        self.tasks.note(task)
    }

    /// Returns task summaries, ordered by task ID. If `ended` is true, lists the finished tasks
    /// that are still retained. Otherwise lists the unfinished tasks. If `after` is given, the list starts
    /// after that task.
    pub fn task_notes(&self, ended: bool, after: Option<&TaskId>) -> impl Iterator<Item = TaskNote> {
        let ids: Vec<TaskId> = match ended {
            true => self.tasks.ended_ids().cloned().collect(),
            false => self.tasks.running_ids(),
        };
        let rest = ids.into_iter().filter(move |task| after.is_none_or(|after| task > after));
        rest.filter_map(|task| self.tasks.note(&task))
    }

    /// Records that a finished task's details are being sent to a caller that requested them.
    pub fn handle_heard(&mut self, task: &TaskId) {
        self.tasks.note_heard(task);
    }

    /// Returns whether a stopped worker may exit: either job supervisors have learned how its tasks ended, or
    /// it has no owner to report to.
    #[must_use]
    pub fn are_ends_heard(&self, now: Instant) -> bool {
        self.arbiter.present().is_none() || self.tasks.are_ends_heard(now)
    }

    /// Returns the worker's progress in stopping its tasks. The tasks with the most time left are listed
    /// first.
    #[must_use]
    pub fn stop_progress(&self, now: Instant) -> StopProgress {
        let mut running: Vec<(Option<Duration>, TaskId)> = self
            .tasks
            .stopping()
            .map(|(task, at)| (at.map(|at| at.saturating_duration_since(now)), task.clone()))
            .collect();
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let stopping = count(running.iter().filter(|(ends_in, _)| ends_in.is_some()).count());
        let tasks = count(running.len() + self.accounts.items());
        // A task that was not asked to stop may run forever, so it sorts first.
        running.shared_sort_by_key(|(ends_in, _)| Reverse(ends_in.unwrap_or(Duration::MAX)));
        let named = running.into_iter().take(STOPPING_NAMED_MAX).filter_map(|(ends_in, task)| {
            let class = self.tasks.class(&task)?.clone();
            let ends_in_ms = ends_in.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
            Some(StoppingTask { task, class, ends_in_ms })
        });
        StopProgress { status: self.status(), tasks, told: stopping, named: named.collect() }
    }

    /// Changes the status from `Stopping` to `Stopped` once the only remaining tasks are those that outlive
    /// the worker's process.
    pub(super) fn update_stopped_status(&mut self) {
        if self.status == NodeStatus::Stopping
            && self.shutdown != ShutdownStage::FinishingCalls
            && self.running_tasks() == self.tasks.outliving()
        {
            self.accounts.handle_stopped();
            self.set_status(NodeStatus::Stopped);
        }
    }

    pub(super) fn set_status(&mut self, status: NodeStatus) {
        if self.status == status {
            return;
        }
        self.status = status;
        // Use `status()`, which is `Connecting` while the worker has no owner.
        self.events.push_back(WorkerEvent::Status(self.status()));
        self.report_now();
    }

    fn report_now(&mut self) {
        if let Some(present) = self.arbiter.present() {
            let link = present.link;
            let fence = present.fence;
            self.report(link, fence);
        }
    }
}
