//! The worker's task table: which tasks run, the order of their commands, and how they ended.
//!
//! A task belongs to its worker rather than to a link, so the table knows nothing about sessions. A task's
//! outcome is recorded once and retained for a while with its last log lines, so a late caller can still get
//! it.
//!
//! The worker polls the table on every loop iteration, so those methods never scan all tasks. Running and
//! finished tasks are stored separately, and deadlines are kept sorted.

mod ended;
mod endpoints;

use std::time::{Duration, Instant};

use phalanx_base::planted;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};

use self::ended::{EndedTasks, FinishedTask};
use self::endpoints::Exposure;
use crate::counts::{ByClass, TaskDurations, WorkerCounts};
use crate::exit_status::TaskEnding;
use crate::extensions::Extensions;
use crate::lifecycle::TaskState;
use crate::operations::{EndedTask, TaskDetails, TaskInfo};
use crate::outcome::{Cap, Reason, TaskEnd};
use crate::program_exit::ProgramExit;
use crate::task_logs::TaskLogs;
use crate::task_queries::TaskNote;
use crate::task_usage::TaskUsage;
use crate::wire::{CallId, ClassId, CommandStream, Instance, OnDisconnect, TaskId};

pub use self::ended::{END_HEARD_MAX, ENDED_OUTPUT_BYTES_MAX, ENDED_TASKS_MAX};
pub use self::endpoints::{SHUTDOWN_DELAY, TaskEndpoint};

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
    running: SortedMap<TaskId, RunningTask>,
    /// The next deadline of each running task that has one, in order. Each task appears at most once.
    due: SortedSet<(Instant, TaskId)>,
    /// The number of running tasks that outlive the worker's process.
    outliving: usize,
    /// The total number of task starts and ends.
    changes: u64,
    have_endpoints_changed: bool,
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
    pub(crate) fn running_of(&self, class: &ClassId) -> usize {
        self.running.values().filter(|running| running.metadata.class == *class).count()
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
                user: None,
                name: None,
                end_reason: None,
                end_extensions: Extensions::default(),
            },
            on_disconnect,
            waits,
            outlives: false,
            abandoned_at: None,
            lease: None,
            is_stopping: false,
            is_healthy: None,
            exposure: Exposure::default(),
            usage: None,
            stop_at: None,
            stop_grace: None,
            streams: SortedMap::new(),
            commands: Vec::new(),
            watchers: Vec::new(),
        };
        self.running.insert(task, running);
        self.changes += 1;
    }

    /// Marks a task as running after it has waited for an earlier attempt to end.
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

    /// Marks a task as stopping because a class-specific command asked it to stop. The task enforces its own
    /// deadline.
    pub fn note_stopping(&mut self, task: &TaskId) {
        self.change(task, |running| running.is_stopping = true);
    }

    /// Marks a task as stopping, to be killed at `at` unless it already has an earlier deadline.
    pub fn stop(&mut self, task: &TaskId, at: Instant) {
        self.change(task, |running| {
            running.is_stopping = true;
            running.exposure.signal_at = None;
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
        self.have_endpoints_changed |= running.is_published();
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

    /// Returns whether no task result is still waiting for its job supervisor. A result stops waiting once
    /// the supervisor has fetched it, or [`END_HEARD_MAX`] after the task ended.
    #[must_use]
    pub fn are_ends_heard(&self, now: Instant) -> bool {
        self.ended.iter().all(|(_, ended)| !ended.awaits_supervisor(now))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests;

// The commands sent to tasks, and the calls that wait for tasks to end.

/// The maximum number of unanswered commands per task, so that an unresponsive task does not accumulate work.
pub const COMMANDS_MAX: usize = 64;

/// The maximum number of command streams that one task tracks. Each task handle has its own stream.
const COMMAND_STREAMS_MAX: usize = 64;

/// The maximum number of callers that can wait for one task to end.
const WATCHERS_MAX: usize = 1_024;

/// The worker's response to a call that waits for a task to end.
#[derive(Debug, PartialEq, Eq)]
pub enum Watch {
    /// The task has already ended with this outcome.
    Ended(TaskEnd),
    /// The task is still running. The call will be answered when it ends.
    Waiting,
    /// The call cannot wait because the task is unknown or has too many waiting callers.
    Refused(Reason),
}

impl TaskTable {
    /// Accepts a command for a task, and records `call` so that it is answered if the task ends first.
    ///
    /// # Errors
    ///
    /// Returns the reason if the task is not running, an earlier command of the stream is missing, or too
    /// many commands are pending. The table is then unchanged.
    pub fn command(
        &mut self,
        task: &TaskId,
        stream: &CommandStream,
        sequence: u64,
        call: &CallId,
    ) -> Result<(), Reason> {
        self.check_running(task)?;
        let running = self.running.get_mut(task).ok_or(Reason::NoSuchTask)?;
        if running.commands.len() >= COMMANDS_MAX {
            return Err(Reason::Busy(Cap::Commands));
        }
        if running.streams.get(stream).copied().unwrap_or(0) != sequence {
            return Err(Reason::CommandOutOfOrder);
        }
        if !running.streams.contains_key(stream) && running.streams.len() >= COMMAND_STREAMS_MAX {
            // Evict the first stream. Stream IDs increase, so it is among its caller's oldest.
            running.streams.pop_first();
        }
        running.streams.insert(stream.clone(), sequence + 1);
        running.commands.push(call.clone());
        Ok(())
    }

    pub(crate) fn pending_commands(&self, task: &TaskId) -> usize {
        self.running.get(task).map_or(0, |running| running.commands.len())
    }

    /// Removes a command from the task's pending list once it has been answered.
    pub fn command_done(&mut self, task: &TaskId, call: &CallId) {
        if let Some(running) = self.running.get_mut(task) {
            running.commands.retain(|waiting| waiting != call);
        }
    }

    /// Registers `call` as waiting for a task's end, or returns the outcome if the task has already ended.
    pub fn watch(&mut self, task: &TaskId, call: &CallId) -> Watch {
        if let Some(running) = self.running.get_mut(task) {
            if running.watchers.len() >= WATCHERS_MAX {
                return Watch::Refused(Reason::Busy(Cap::Tasks));
            }
            running.watchers.push(call.clone());
            return Watch::Waiting;
        }
        let Some(ended) = self.ended.get_mut(task) else { return Watch::Refused(Reason::NoSuchTask) };
        let end = ended.end.clone();
        if planted!("changing-end") {
            ended.end = TaskEnd::Stopped;
        }
        Watch::Ended(end)
    }

    /// Removes `call` from the callers that wait for a task's end.
    pub fn unwatch(&mut self, task: &TaskId, call: &CallId) {
        if let Some(running) = self.running.get_mut(task) {
            running.watchers.retain(|waiting| waiting != call);
        }
    }
}

// Task deadlines: when to stop a task after the worker loses its owner, and when to kill a stopping task.
impl TaskTable {
    /// Starts the timers of the tasks that must stop some time after the worker loses its owner.
    pub fn on_disconnect(&mut self, now: Instant) {
        self.change_all(|running| {
            running.abandoned_at = match running.on_disconnect {
                OnDisconnect::Keep => None,
                // A named task is stopped only by its lease, which outlasts a slow failover.
                OnDisconnect::StopAfter { .. } if running.metadata.name.is_some() => None,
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

    /// Returns the unfinished tasks that run one of `attempts`.
    pub(crate) fn running_attempts(&self, attempts: &SortedSet<&Instance>) -> Vec<TaskId> {
        let runs =
            |task: &RunningTask| task.metadata.instance.as_ref().is_some_and(|own| attempts.contains(own));
        self.running.iter().filter(|(_, running)| runs(running)).map(|(task, _)| task.clone()).collect()
    }

    pub(crate) fn lease(&self, task: &TaskId) -> Option<Instant> {
        self.running.get(task)?.lease
    }

    pub(crate) fn has_leases(&self) -> bool {
        self.running.values().any(|running| running.lease.is_some())
    }

    pub(crate) fn extend_lease(&mut self, task: &TaskId, expiry: Instant) {
        self.change(task, |running| running.lease = running.lease.max(Some(expiry)));
    }

    /// Removes the leases that have expired, and returns their tasks and expiry times.
    pub(crate) fn expired_leases(&mut self, now: Instant) -> Vec<(TaskId, Instant)> {
        let mut expired = Vec::new();
        for task in self.due_by(now, |running| running.lease) {
            self.change(&task, |running| expired.extend(running.lease.take().map(|at| (task.clone(), at))));
        }
        expired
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
        tasks.shared_sort();
        tasks
    }

    /// Applies `change` to a running task, and then updates the deadline index and the count of tasks that
    /// outlive the worker's process.
    fn change(&mut self, task: &TaskId, change: impl FnOnce(&mut RunningTask)) {
        let Some(running) = self.running.get_mut(task) else { return };
        let before = (running.due_at(), running.outlives());
        let was_published = running.is_published();
        change(running);
        running.exposure.was_published |= running.is_published();
        self.have_endpoints_changed |= was_published != running.is_published();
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

    fn remove_from_indexes(&mut self, task: &TaskId, due_at: Option<Instant>, outlived: bool) {
        if let Some(at) = due_at {
            self.due.remove(&(at, task.clone()));
        }
        self.outliving -= usize::from(outlived);
    }
}

// Listings, details and statistics of running tasks and retained finished tasks.
impl TaskTable {
    /// Returns summaries of the unfinished tasks, ordered by ID.
    pub fn infos(&self) -> impl Iterator<Item = TaskInfo> + '_ {
        self.running.iter().map(|(task, running)| TaskInfo {
            task: task.clone(),
            class: running.metadata.class.clone(),
            instance: running.metadata.instance.clone(),
            state: running.state(),
        })
    }

    /// Creates zeroed duration metrics for `class`, so that its first finished task shows up as an increase.
    pub(crate) fn register_class(&mut self, class: &str) {
        self.durations.index_of(class);
    }

    /// Adds the number of unfinished tasks by state, and the run times of finished tasks, to `counts`.
    pub(crate) fn report_counts(&self, counts: &mut WorkerCounts) {
        for running in self.running.values() {
            *counts.tasks.entry(running.state()).or_default() += 1;
        }
        for (class, ends) in self.durations.iter() {
            for (end, durations) in ends.iter() {
                counts.ended_tasks.insert((class.to_owned(), end), durations.clone());
            }
        }
    }

    /// Returns summaries of the retained finished tasks, ordered by ID.
    pub fn ended(&self, now: Instant) -> impl Iterator<Item = EndedTask> + '_ {
        self.ended.iter().map(move |(task, ended)| EndedTask {
            task: task.clone(),
            class: ended.metadata.class.clone(),
            instance: ended.metadata.instance.clone(),
            ran_ms: milliseconds(ended.at, ended.metadata.since),
            ended_ms_ago: milliseconds(now, ended.at),
            end: ended.summary(),
        })
    }

    /// Returns the details of a running or retained finished task.
    #[must_use]
    pub fn details(&self, now: Instant, task: &TaskId) -> Option<TaskDetails> {
        let (metadata, state, until, ended) = match self.running.get(task) {
            Some(running) => (&running.metadata, running.state(), now, None),
            None => {
                let ended = self.ended.get(task)?;
                let end = ended.summary();
                (&ended.metadata, end.state(), ended.at, Some((milliseconds(now, ended.at), end)))
            }
        };
        let (ended_ms_ago, end) = ended.unzip();
        Some(TaskDetails {
            task: task.clone(),
            class: metadata.class.clone(),
            instance: metadata.instance.clone(),
            state,
            running_ms: milliseconds(until, metadata.since),
            ended_ms_ago,
            end,
            log: self.logs.lines(task),
        })
    }

    /// Returns the class of a running or retained finished task.
    #[must_use]
    pub fn class(&self, task: &TaskId) -> Option<&ClassId> {
        Some(&self.metadata(task)?.class)
    }

    fn metadata(&self, task: &TaskId) -> Option<&TaskMetadata> {
        let running = self.running.get(task).map(|running| &running.metadata);
        running.or_else(|| Some(&self.ended.get(task)?.metadata))
    }
}

fn milliseconds(now: Instant, since: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX)
}

// Information that handlers report about their tasks: the program, its exit, the reason for
// ending, and health.
impl TaskTable {
    /// Records the exit of a task's program. Ignored if the task has already ended.
    pub fn program_ended(&mut self, task: &TaskId, exit: ProgramExit) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.exit = Some(exit);
        }
    }

    /// Records the program and arguments that a task runs.
    pub fn runs(&mut self, task: &TaskId, program: Vec<String>) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.program = program;
        }
    }

    /// Records the handler's explanation of why a task is about to end.
    pub fn explain(&mut self, task: &TaskId, why: String) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.end_reason = Some(why).filter(|why| !why.is_empty());
        }
    }

    pub(crate) fn set_user(&mut self, task: &TaskId, user: Option<String>) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.user = user;
        }
    }

    pub(crate) fn set_name(&mut self, task: &TaskId, name: Option<String>) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.name = name;
        }
    }

    pub(crate) fn name(&self, task: &TaskId) -> Option<String> {
        self.metadata(task)?.name.clone()
    }

    /// Returns the state of an unfinished task.
    pub(crate) fn state(&self, task: &TaskId) -> Option<TaskState> {
        self.running.get(task).map(RunningTask::state)
    }

    pub(crate) fn backdate(&mut self, task: &TaskId, age: Duration) {
        if let Some(since) = self.running.get_mut(task).map(|running| &mut running.metadata.since) {
            *since = since.checked_sub(age).unwrap_or(*since);
        }
    }

    pub(crate) fn user(&self, task: &TaskId) -> Option<String> {
        self.metadata(task)?.user.clone()
    }

    pub(crate) fn set_end_extensions(&mut self, task: &TaskId, extensions: Extensions) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.end_extensions = extensions;
        }
    }

    /// Returns the extension list of a retained finished task's end, including its program's exit.
    pub(crate) fn end_extensions(&self, task: &TaskId) -> Option<Extensions> {
        let TaskMetadata { exit, end_extensions, .. } = &self.ended.get(task)?.metadata;
        // `TaskContext::set_end_extensions` has checked that the exit fits.
        exit.map_or_else(|| Some(end_extensions.clone()), |exit| end_extensions.with(&exit).ok())
    }

    /// Records the result of a task's health check.
    pub fn note_health(&mut self, task: &TaskId, is_healthy: bool) {
        self.change(task, |running| running.is_healthy = Some(is_healthy));
    }

    pub(crate) fn note_usage(&mut self, task: &TaskId, usage: Option<TaskUsage>) {
        if let Some(running) = self.running.get_mut(task) {
            running.usage = usage;
        }
    }

    pub(crate) fn usage(&self, task: &TaskId) -> Option<TaskUsage> {
        self.running.get(task)?.usage
    }

    /// Returns the result of a running task's latest health check.
    #[must_use]
    pub fn health(&self, task: &TaskId) -> Option<bool> {
        self.running.get(task)?.is_healthy
    }

    /// Returns the program and exit status of a running or retained finished task.
    #[must_use]
    pub fn note(&self, task: &TaskId) -> Option<TaskNote> {
        let program = self.metadata(task)?.program.clone();
        Some(TaskNote { task: task.clone(), program, ending: self.ending(task) })
    }

    /// Returns the exit status of a retained finished task.
    #[must_use]
    pub fn ending(&self, task: &TaskId) -> Option<TaskEnding> {
        self.ended.get(task).map(FinishedTask::exit_status)
    }

    /// Returns the IDs of the retained finished tasks in ascending order.
    pub fn ended_ids(&self) -> impl Iterator<Item = &TaskId> {
        self.ended.iter().map(|(task, _)| task)
    }

    /// Returns the program exit recorded for a running or retained finished task.
    #[must_use]
    pub fn exit(&self, task: &TaskId) -> Option<ProgramExit> {
        self.metadata(task)?.exit
    }
}

// The state and deadlines of a running task.

/// The information about a task that is kept both while it runs and after it ends.
#[derive(Debug)]
struct TaskMetadata {
    class: ClassId,
    instance: Option<Instance>,
    /// When the task started running, or was accepted if it is still waiting.
    since: Instant,
    /// The user who started the task or owns its job.
    user: Option<String>,
    /// The task's program and arguments.
    program: Vec<String>,
    name: Option<String>,
    /// The exit code or signal of the task's program.
    exit: Option<ProgramExit>,
    /// The handler's explanation of why the task ended.
    end_reason: Option<String>,
    /// The extensions that the handler has added to the task's end.
    end_extensions: Extensions,
}

/// The record of an unfinished task.
#[derive(Debug)]
struct RunningTask {
    metadata: TaskMetadata,
    on_disconnect: OnDisconnect,
    /// Whether the task is still waiting for an earlier attempt to end.
    waits: bool,
    /// Whether the task's work continues after the worker's process ends.
    outlives: bool,
    /// The time at which the task will be asked to stop, unless the worker has an owner again by then.
    abandoned_at: Option<Instant>,
    /// When the lease that a control node has granted to the task expires.
    lease: Option<Instant>,
    /// Whether the task was asked to stop, by its worker or by a command of its class.
    is_stopping: bool,
    /// The result of the task's latest health check.
    is_healthy: Option<bool>,
    exposure: Exposure,
    usage: Option<TaskUsage>,
    /// When the worker will kill the stopping task.
    stop_at: Option<Instant>,
    /// The `stop-grace` of the task's job, once the job's supervisor has sent it.
    stop_grace: Option<Duration>,
    streams: SortedMap<CommandStream, u64>,
    commands: Vec<CallId>,
    watchers: Vec<CallId>,
}

impl RunningTask {
    fn outlives(&self) -> bool {
        self.outlives && !self.is_stopping
    }

    /// Returns the task's next deadline, if it has one.
    fn due_at(&self) -> Option<Instant> {
        [self.stop_at, self.abandoned_at, self.lease, self.exposure.signal_at].into_iter().flatten().min()
    }

    fn state(&self) -> TaskState {
        if self.waits {
            TaskState::Starting
        } else if self.is_stopping {
            TaskState::Stopping
        } else {
            TaskState::Running
        }
    }
}
