//! The worker's state machine, [`WorkerCore`], which does no I/O.
//!
//! The core combines the [`Arbiter`] (ownership), the [`BegunTable`] (started calls), the [`TaskTable`]
//! (tasks), the [`InstanceTable`] (attempts of job instances), the [`Outbox`] (unacknowledged events), and
//! one [`Session`] per link. The tables outlive sessions, because work belongs to the worker rather than to a
//! link.
//!
//! After any `handle_…` method, call [`WorkerCore::poll_transmit`] and [`WorkerCore::poll_event`] until both
//! return `None`. Call [`WorkerCore::handle_timeout`] once the time from [`WorkerCore::poll_timeout`] has
//! passed. The caller owns the clock.

mod attempt_leases;
mod calls;
mod lease;
mod renewal_watch;
mod reports;
mod resources;
mod sessions;
mod shutdown;
mod status;
mod traces;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, Fence, Generation, Labels, NodeId, NodeStatus, Role, TraceParent, Usage};

use self::lease::Lease;
use self::renewal_watch::RenewalWatch;
use self::reports::ReportSchedule;
use self::resources::Accounts;
pub(crate) use self::shutdown::ShutdownStage;
use self::traces::Traces;
use crate::call_map::CallMap;
use crate::codec;
use crate::config::{Config, DISCONNECT_GRACE};
use crate::counts::WorkerCounts;
use crate::earliest_deadline::EarliestDeadline;
use crate::events::{Credit, Outbox};
use crate::extensions::Extensions;
use crate::instances::InstanceTable;
use crate::outcome::{Outcome, Reason, TaskEnd};
use crate::ownership::Arbiter;
use crate::program_exit::ProgramExit;
use crate::session::{LinkNumber, Session};
use crate::started_calls::{Begun, BegunTable};
use crate::tasks::{TaskStart, TaskTable};
use crate::transmit::Transmit;
use crate::wire::{
    Attach, CallId, ClassId, Ending, EventBody, EventEntry, Frame, Instance, LOG_OPENINGS_SINCE, Message,
    OnDisconnect, Standby, TRACES_SINCE, TaskId, rule,
};

/// A worker's name, role, labels and job classes.
#[derive(Debug, Clone)]
pub struct WorkerIdentity {
    /// The worker's name and generation.
    pub boot: Boot,
    /// The node's role. If the worker is also a control node, its links stay open when their sessions end.
    pub role: Role,
    /// The worker's labels.
    pub labels: Labels,
    /// The job classes that the worker has handlers for.
    pub classes: Vec<ClassId>,
}

/// An action or notification from a [`WorkerCore`] to its driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerEvent {
    /// Run the handler of a request.
    RunRequest {
        /// The request's call ID.
        call: CallId,
        /// The worker generation and the fencing token that the call carried.
        under: (Generation, Fence),
        /// When the request times out.
        deadline: Instant,
        /// The name of the request's job class.
        class: Cow<'static, str>,
        /// The encoded request.
        body: Bytes,
    },
    /// Run the handler of a task.
    RunTask {
        /// The task's ID.
        task: TaskId,
        /// The worker generation and the fencing token that came with the call to start the task. `None` if
        /// they were already reported in [`WorkerEvent::TaskAccepted`].
        under: Option<(Generation, Fence)>,
        /// The name of the task's job class.
        class: Cow<'static, str>,
        /// The task's encoded input.
        body: Bytes,
        /// The job, instance and attempt that the task belongs to, if any.
        instance: Option<Instance>,
    },
    /// A task was accepted and will run once an earlier attempt of its instance has ended. No action is
    /// needed.
    TaskAccepted {
        /// The accepted task.
        task: TaskId,
        /// The worker generation and the fencing token that the call carried.
        under: (Generation, Fence),
    },
    /// Deliver a command to a task.
    Command {
        /// The task that receives the command.
        task: TaskId,
        /// The command's call ID.
        call: CallId,
        /// The worker generation and the fencing token that the call carried.
        under: (Generation, Fence),
        /// The encoded command.
        body: Bytes,
    },
    /// Abort the handler of a request immediately.
    CancelRequest(CallId),
    /// Ask a task to stop by the given deadline.
    StopTask(TaskId, Instant),
    /// Abort the handler of a task immediately.
    AbortTask(TaskId),
    /// Notify every task of the worker's new status.
    Status(NodeStatus),
    /// A control node has become the worker's owner.
    Owned {
        /// The new owner's name and generation.
        owner: Boot,
        /// The fencing token issued to the new owner.
        fence: Fence,
        /// Whether the previous owner handed the worker over.
        given: bool,
        /// The control nodes to dial if the link is lost, starting with the owner itself.
        standbys: Vec<Standby>,
    },
    /// The owner has updated the control nodes to dial if its link is lost.
    Standbys(Vec<Standby>),
    /// The worker has lost its owner.
    Orphaned,
    /// A control node has redirected the worker to this owner.
    Redirected(Standby),
    /// The owner has handled a task's events up to this sequence number.
    Acknowledged(TaskId, u64),
    /// Close a link for the given reason: its session is over, or its peer violated the protocol.
    CloseLink(LinkNumber, &'static str),
}

/// The state machine of a worker. It decides ownership, calls, tasks and events, and does no I/O. See the
/// module documentation for the order of calls.
#[derive(Debug)]
pub struct WorkerCore {
    identity: WorkerIdentity,
    config: Config,
    /// The task limits of the classes whose handlers set their own.
    class_limits: SortedMap<ClassId, usize>,
    /// The tags of the start extensions that each class supports.
    extension_tags: SortedMap<ClassId, Vec<u16>>,
    /// The extension lists of the accepted tasks that the driver has not started yet.
    start_extensions: SortedMap<TaskId, Extensions>,
    status: NodeStatus,
    arbiter: Arbiter,
    /// Until when a shutdown waits for a successor of the last lost owner.
    owner_expected_until: Option<Instant>,
    /// The requests that were running when the worker was last asked to stop.
    requests_at_stop: Vec<CallId>,
    shutdown: ShutdownStage,
    /// The classes whose calls follow the output of their tasks.
    followed_classes: SortedSet<ClassId>,
    sessions: SortedMap<LinkNumber, Session>,
    /// The most recent ownership claim that the worker refused on each session. If the worker loses its
    /// current owner, it immediately grants the stored claim that has the newest roster version.
    refused_claims: SortedMap<LinkNumber, Attach>,
    /// The links to control nodes that have redirected the worker to another owner.
    redirected_by: SortedSet<LinkNumber>,
    /// The open links that a later link to the same process has replaced.
    replaced: SortedSet<LinkNumber>,
    /// The number of transfers in progress on each link.
    transfers: SortedMap<LinkNumber, usize>,
    begun: BegunTable,
    running: CallMap<RunningCall>,
    /// The earliest deadline of the running calls.
    earliest: EarliestDeadline,
    tasks: TaskTable,
    accounts: Accounts,
    instances: InstanceTable,
    /// The tasks that are waiting for an earlier attempt to end.
    pending_starts: SortedMap<TaskId, PendingStart>,
    outbox: Outbox,
    traces: Traces,
    /// Whether events can be sent to the worker's current owner. This is set when the owner's first heartbeat
    /// arrives, because that shows that the owner has received the snapshots of all event logs.
    may_send_events: bool,
    /// Whether the current labels have been sent to the current owner.
    labels_reported: bool,
    /// The worker's current resource usage. `reported_usage` is the last value sent to the current owner.
    usage: Usage,
    reported_usage: Option<Usage>,
    reports: ReportSchedule,
    lease: Lease,
    /// The zero of the clock that attempts' leases refer to. It is set when the clock is first read.
    clock_origin: Option<Instant>,
    renewals: RenewalWatch,
    /// The number of running calls that are requests.
    running_requests: usize,
    transmits: VecDeque<Transmit>,
    events: VecDeque<WorkerEvent>,
}

/// A call in progress: its deadline, and the kind of result that it waits for.
#[derive(Debug)]
struct RunningCall {
    deadline: Instant,
    kind: CallKind,
}

#[derive(Debug)]
enum CallKind {
    /// A request, with the version of its class and whether a shutdown waits for it.
    Request {
        version: u32,
        is_awaited: bool,
    },
    Command(TaskId),
    Output(TaskId),
}

impl WorkerCore {
    /// Creates a worker that has no owner yet.
    #[must_use]
    pub fn new(identity: WorkerIdentity, config: Config) -> Self {
        let outbox = Outbox::new(config.outbox_bytes_max);
        Self {
            identity,
            config,
            class_limits: SortedMap::new(),
            extension_tags: SortedMap::new(),
            start_extensions: SortedMap::new(),
            status: NodeStatus::Ready,
            arbiter: Arbiter::default(),
            owner_expected_until: None,
            requests_at_stop: Vec::new(),
            shutdown: ShutdownStage::default(),
            followed_classes: SortedSet::new(),
            sessions: SortedMap::new(),
            refused_claims: SortedMap::new(),
            redirected_by: SortedSet::new(),
            replaced: SortedSet::new(),
            transfers: SortedMap::new(),
            begun: BegunTable::default(),
            running: CallMap::default(),
            earliest: EarliestDeadline::default(),
            tasks: TaskTable::default(),
            accounts: Accounts::default(),
            instances: InstanceTable::default(),
            pending_starts: SortedMap::new(),
            outbox,
            traces: Traces::default(),
            may_send_events: false,
            labels_reported: true,
            usage: Usage::default(),
            reported_usage: None,
            reports: ReportSchedule::default(),
            lease: Lease::default(),
            clock_origin: None,
            renewals: RenewalWatch::default(),
            running_requests: 0,
            transmits: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Limits the concurrent tasks of `class`. While `tasks_max` of them run, new tasks of that class that
    /// belong to jobs are refused as busy.
    pub fn cap_class(&mut self, class: ClassId, tasks_max: usize) {
        self.class_limits.insert(class, tasks_max);
    }

    /// Declares the start extensions that `class` supports. The driver must then call
    /// [`take_extensions`](Self::take_extensions) for each [`WorkerEvent::RunTask`].
    pub(crate) fn support_extensions(&mut self, class: ClassId, tags: Vec<u16>) {
        self.extension_tags.insert(class, tags);
    }

    /// Returns the version of a running request's class, which [`WorkerEvent::RunRequest`] lacks.
    pub(crate) fn request_version(&self, call: &CallId) -> Option<u32> {
        match self.running.get(call)?.kind {
            CallKind::Request { version, .. } => Some(version),
            CallKind::Command(_) | CallKind::Output(_) => None,
        }
    }

    /// Returns the version of a task's class, which [`WorkerEvent::RunTask`] lacks.
    pub(crate) fn task_version(&self, task: &TaskId) -> Option<u32> {
        self.tasks.class(task).map(|class| class.version)
    }

    /// Takes the extension list with which a task was started.
    pub(crate) fn take_extensions(&mut self, task: &TaskId) -> Extensions {
        self.start_extensions.remove(task).unwrap_or_default()
    }

    /// Records the extensions that a task's handler adds to the task's end.
    pub(crate) fn handle_end_extensions(&mut self, task: &TaskId, extensions: Extensions) {
        self.tasks.set_end_extensions(task, extensions);
    }

    /// Creates zeroed task counters for `class`.
    pub(crate) fn register_class_counts(&mut self, class: &str) {
        self.tasks.register_class(class);
    }

    /// Adds the worker's task, event and usage statistics to `counts`.
    pub(crate) fn report_counts(&self, counts: &mut WorkerCounts) {
        self.tasks.report_counts(counts);
        self.outbox.report_counts(counts);
        counts.usage = self.usage;
    }

    /// Returns the worker's status, which is `Connecting` while it has no owner.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        if self.arbiter.present().is_some() { self.status } else { NodeStatus::Connecting }
    }

    /// Returns the control node that currently hosts the worker's proxy, if any.
    #[must_use]
    pub fn owner(&self) -> Option<&NodeId> {
        self.arbiter.present().map(|present| &present.control.node)
    }

    pub(crate) fn owner_link(&self) -> Option<LinkNumber> {
        self.arbiter.present().map(|present| present.link)
    }

    /// Returns the number of running tasks, including batch items and their unrecorded results.
    #[must_use]
    pub fn running_tasks(&self) -> usize {
        self.tasks.running() + self.accounts.items()
    }

    /// Returns the worker's name and generation.
    #[must_use]
    pub fn boot(&self) -> &Boot {
        &self.identity.boot
    }

    /// Returns the generation of this worker process.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.identity.boot.generation
    }

    /// Appends `text` to a task's log. The last lines are kept and returned with the task's details.
    pub fn handle_log(&mut self, task: &TaskId, text: &str) {
        self.tasks.log(task, text);
    }

    /// Records the exit of a task's program, to be included in the task's exit status.
    pub fn handle_program_end(&mut self, task: &TaskId, exit: ProgramExit) {
        self.tasks.program_ended(task, exit);
    }

    /// Records the program and arguments that a task's handler reported.
    pub fn handle_program(&mut self, task: &TaskId, program: Vec<String>) {
        self.tasks.runs(task, program);
    }

    /// Records a handler's explanation of why its task is about to end.
    pub fn handle_why(&mut self, task: &TaskId, why: String) {
        self.tasks.explain(task, why);
    }

    /// Records the result of a task's latest health check.
    pub fn handle_health(&mut self, task: &TaskId, is_healthy: bool) {
        self.tasks.note_health(task, is_healthy);
    }

    /// Completes a request or command whose handler has replied or was aborted.
    pub fn handle_answer(&mut self, call: &CallId, outcome: Outcome) {
        self.finish(call, outcome);
    }

    /// Handles the end of a task: answers the calls that wait for it, closes its event log, and starts any
    /// later attempt that was waiting.
    pub fn handle_task_end(&mut self, now: Instant, task: &TaskId, end: TaskEnd) {
        if self.tasks.lease(task).is_some() {
            self.renewals.handle_end(now, task);
        }
        let Some(waiting) = self.tasks.end(now, task, end.clone()) else { return };
        self.accounts.release(now, task);
        // A task that is not pending may still have a `RunTask` in the queue, which needs the list.
        if self.pending_starts.remove(task).is_some() {
            self.start_extensions.remove(task);
        }

        let output = crate::codec::encode_end(&end);
        self.push_end(task, end);
        self.traces.forget(&task.0);

        for call in waiting.commands {
            self.finish(&call, Outcome::Aborted(Reason::TaskEnded));
        }
        for call in waiting.watchers {
            self.finish(&call, Outcome::Done(output.clone()));
        }

        self.send_events();
        if let Some(next) = self.instances.end(task) {
            self.begin_pending(now, next);
        }
        self.update_stopped_status();
    }

    /// Returns the next frame to send, if any.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        self.transmits.pop_front()
    }

    /// Returns the next event for the driver, if any.
    pub fn poll_event(&mut self) -> Option<WorkerEvent> {
        self.events.pop_front()
    }

    /// Returns when to call [`WorkerCore::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let sessions = self.sessions.values().filter_map(Session::poll_timeout).min();
        let tasks = self.tasks.poll_timeout();
        let accounts = self.accounts.poll_timeout();
        let renewals = self.renewals.poll_timeout();
        [sessions, self.earliest.poll_timeout(), tasks, accounts, renewals].into_iter().flatten().min()
    }

    /// Handles all expired call deadlines, task deadlines and session timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        for call in self.earliest.expired(now, &self.running, |running| running.deadline) {
            self.cancel(&call, Reason::DeadlineExceeded);
        }
        for (task, at) in self.tasks.delayed_stops(now) {
            self.stop_task(now, &task, at);
        }
        self.expire_leases(now);
        self.watch_renewals(now);
        for task in self.tasks.abandoned(now) {
            self.stop_task(now, &task, now + DISCONNECT_GRACE);
        }
        for task in self.tasks.overdue(now) {
            self.tasks.log(&task, "the task did not stop within its grace period and was killed");
            self.abort_task(now, &task, TaskEnd::Stopped);
        }
        self.accounts.handle_timeout(now);
        self.update_stopped_status();
        self.time_out_sessions(now);
    }

    fn send(&mut self, link: LinkNumber, message: impl Into<Message>) {
        self.transmit(link, message.into().to_frame());
    }

    #[inline]
    fn transmit(&mut self, link: LinkNumber, frame: Frame) {
        let lane = rule(frame.kind).expect("every message kind has a frame rule").lane;
        self.transmits.push_back(Transmit { link, lane, frame });
    }
}

/// The maximum duration of a call, whatever timeout its caller requests. This limits how long a misbehaving
/// caller can hold resources.
const CALL_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[cfg(test)]
mod tests;

// How a worker appends task events to their logs and sends them to the current owner.

/// The first wire version that supports the [`Ending`] message with a task's exit status.
const EXIT_STATUS_SINCE: u16 = 3;

impl WorkerCore {
    /// Appends an event that a task emitted to the outbox. Events that do not fit there are replaced by a
    /// notice of lost events.
    pub fn handle_emit(&mut self, task: &TaskId, body: Bytes) {
        self.handle_event(task, body, None, None);
    }

    /// Queues an event that a task emitted, together with its trace context. Use this when the event's
    /// tracing span differs from the span in which the task started.
    pub fn handle_traced_emit(&mut self, task: &TaskId, body: Bytes, trace: TraceParent) {
        self.handle_event(task, body, Some(trace), None);
    }

    /// Queues an event under `trace`, or else under the task's own trace. An event with a credit is never dropped.
    /// Returns the event's sequence number, unless its task has ended.
    pub(crate) fn handle_event(
        &mut self,
        task: &TaskId,
        body: Bytes,
        trace: Option<TraceParent>,
        credit: Option<Credit>,
    ) -> Option<u64> {
        let trace = trace.or_else(|| self.traces.get(&task.0));
        let sequence = self.outbox.append(task, EventBody::Emitted(body), trace, credit);
        self.send_events();
        sequence
    }

    pub(crate) fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    pub(crate) fn task_name(&self, task: &TaskId) -> Option<String> {
        self.tasks.name(task)
    }

    /// Returns the number of a task's commands whose callers are waiting.
    pub(crate) fn awaited_commands(&self, task: &TaskId) -> usize {
        self.tasks.pending_commands(task)
    }

    /// Opens the event log of a batch item's attempt. Without a log, its events are discarded.
    pub(crate) fn open_item_log(&mut self, task: TaskId, class: ClassId) {
        let session = self.owner_link().and_then(|link| self.sessions.get(&link));
        // A later owner of any version learns of the log from its snapshot.
        if session.is_none_or(|session| session.wire() >= LOG_OPENINGS_SINCE) && self.outbox.has_room() {
            self.outbox.open_item(task, class);
        }
    }

    pub(crate) fn close_item_log(&mut self, task: &TaskId, end: TaskEnd) {
        self.push_end(task, end);
        self.send_events();
    }

    /// Appends a task's end to its event log, under the task's trace if it has one.
    fn push_end(&mut self, task: &TaskId, end: TaskEnd) {
        self.outbox.append(task, EventBody::Ended(end), self.traces.get(&task.0), None);
    }

    /// Sends pending events to the current owner, as far as the in-flight window allows.
    fn send_events(&mut self) {
        if !self.may_send_events {
            return;
        }
        let Some(present) = self.arbiter.present() else { return };
        let link = present.link;
        let fence = present.fence;
        let wire = self.sessions.get(&link).map_or(1, Session::wire);

        while let Some((task, entry)) = self.outbox.poll_send() {
            if entry.from == 1
                && wire >= LOG_OPENINGS_SINCE
                && let Some(class) = self.outbox.item_class(&task)
            {
                self.send(link, EventEntry::opening(fence, task.clone(), class));
            }
            // Send the exit status first, so that the owner has it when the task's end arrives.
            if wire >= EXIT_STATUS_SINCE
                && entry.body.end().is_some()
                && let Some(ending) = self.tasks.ending(&task)
            {
                self.send(link, Ending { fence, task: task.clone(), ending });
            }

            let trace = if wire >= TRACES_SINCE { self.outbox.trace_of(&task, entry.from) } else { None };
            let event = EventEntry { fence, task, sequence: entry.from, body: entry.body };
            match trace {
                None => self.send(link, event),
                Some(trace) => self.transmit(link, event.to_traced_frame(&trace)),
            }
        }
    }
}

// Kept tasks: tasks from an earlier boot that outlived the worker's process and continue in this boot.
impl WorkerCore {
    /// Adopts a task that survived a restart of the worker. Must be called before the first session.
    ///
    /// The task's ID counts as started, so another start with that ID is a duplicate. The task gets a new
    /// event log, because the previous one was only in memory.
    ///
    /// Returns `false` if the task was already adopted or the outbox has no capacity for another log. The
    /// task counts toward [`tasks_max`](crate::Config::tasks_max) but is not refused by that limit, because
    /// it is already running. Its attempt is likewise recorded without being checked.
    pub fn handle_kept(&mut self, now: Instant, task: TaskId, start: TaskStart) -> bool {
        // `Forgotten` is expected if the same caller, after restarting, started another of the kept tasks. It
        // would prevent a new start, but does not mean that this task is a duplicate.
        let is_new = matches!(self.begun.lookup(&task.0), Begun::No | Begun::Forgotten);
        if !is_new || !self.outbox.has_room() {
            return false;
        }
        self.begun.adopt(&task.0, Outcome::Done(codec::unit()));
        if let Some(instance) = &start.instance {
            self.instances.accept(instance, task.clone());
        }
        let class = start.class.clone();
        let instance = start.instance.clone();
        self.tasks.start(now, task.clone(), start);
        self.outbox.open(task, class, instance);
        // The worker has no owner yet, so the task's disconnect timer starts now.
        self.tasks.on_disconnect(now);
        true
    }

    /// Adds the time before the worker's restart to a kept task's run time.
    pub(crate) fn backdate_task(&mut self, task: &TaskId, age: Duration) {
        self.tasks.backdate(task, age);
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

    /// Returns the policy that determines what happens to a running task while the worker has no owner.
    #[must_use]
    pub fn on_disconnect(&self, task: &TaskId) -> Option<OnDisconnect> {
        self.tasks.on_disconnect_of(task)
    }
}

// How a worker starts a task, makes it wait for an earlier attempt of its instance, stops it, and kills it.
//
// A later attempt is accepted at once but starts only after the earlier one has ended, so two attempts of
// one instance never run concurrently on a worker. The earlier attempt is asked to stop, and its future is
// dropped after [`SUPERSEDED_GRACE`]. Code that blocks its thread, in `cx.blocking` or not, keeps running
// until it returns. The worker does not wait for such code, because a hung task could then never be
// restarted.

/// The grace period for stopping an attempt that a later attempt replaces. It leaves time for cleanup, but is
/// short because the supervisor has already decided to move or restart the instance.
pub const SUPERSEDED_GRACE: Duration = Duration::from_secs(5);

/// The parameters of a call that starts a task.
struct Start {
    class: ClassId,
    body: Bytes,
    on_disconnect: OnDisconnect,
    instance: Option<Instance>,
}

/// A task that cannot start until an earlier attempt of the same job instance has ended. Each instance has at
/// most one such task. It counts toward the worker's task limit while it waits.
#[derive(Debug)]
struct PendingStart {
    class: Cow<'static, str>,
    body: Bytes,
    instance: Option<Instance>,
}

impl WorkerCore {
    /// Accepts a task, and starts it now or once the previous attempt has ended.
    fn begin_task(&mut self, now: Instant, task: TaskId, under: (Generation, Fence), start: Start) {
        let Start { class, body, on_disconnect, instance } = start;
        let predecessors = match &instance {
            Some(instance) => self.instances.accept(instance, task.clone()),
            None => Default::default(),
        };

        let waits = predecessors.running.is_some();
        let task_start = TaskStart { class: class.clone(), instance: instance.clone(), on_disconnect, waits };
        self.tasks.start(now, task.clone(), task_start);
        self.outbox.open(task.clone(), class.clone(), instance.clone());

        if waits {
            self.pending_starts.insert(task.clone(), PendingStart { class: class.name, body, instance });
            self.events.push_back(WorkerEvent::TaskAccepted { task, under });
        } else {
            let under = Some(under);
            self.events.push_back(WorkerEvent::RunTask { task, under, class: class.name, body, instance });
        }

        if let Some(obsolete) = predecessors.waiting {
            self.handle_task_end(now, &obsolete, TaskEnd::Aborted(Reason::Superseded));
        }
        if let Some(earlier) = predecessors.running {
            self.stop_task(now, &earlier, now + SUPERSEDED_GRACE);
        }
    }

    /// Starts a task that was waiting for an earlier attempt of the same job instance to end.
    fn begin_pending(&mut self, now: Instant, task: TaskId) {
        let Some(PendingStart { class, body, instance }) = self.pending_starts.remove(&task) else { return };
        self.tasks.begin(now, &task);
        self.events.push_back(WorkerEvent::RunTask { task, under: None, class, body, instance });
    }

    /// Records that a class-specific command has asked a task to stop.
    pub fn handle_stopping(&mut self, task: &TaskId) {
        self.tasks.note_stopping(task);
    }

    /// Like [`stop_task`](Self::stop_task), but a task that has had an endpoint first keeps serving for its
    /// shutdown delay. Returns the time by which that postpones `at`.
    fn withdraw_and_stop(&mut self, now: Instant, task: &TaskId, at: Instant) -> Duration {
        self.tasks.delay_stop(now, task, at).unwrap_or_else(|| {
            self.stop_task(now, task, at);
            Duration::ZERO
        })
    }

    /// Asks a task to stop by the deadline `at`. A task that is still waiting to start ends immediately.
    fn stop_task(&mut self, now: Instant, task: &TaskId, at: Instant) {
        if self.pending_starts.contains_key(task) {
            return self.handle_task_end(now, task, TaskEnd::Stopped);
        }
        self.tasks.stop(task, at);
        self.events.push_back(WorkerEvent::StopTask(task.clone(), at));
    }

    /// Aborts a task immediately and records `end` as its outcome.
    fn abort_task(&mut self, now: Instant, task: &TaskId, end: TaskEnd) {
        if !self.pending_starts.contains_key(task) {
            self.events.push_back(WorkerEvent::AbortTask(task.clone()));
        }
        self.handle_task_end(now, task, end);
    }

    /// Applies `end`, which stops or kills a task, and returns the call's outcome. Succeeds without effect if
    /// the task has already ended.
    fn end_task(&mut self, task: &TaskId, end: impl FnOnce(&mut Self)) -> Outcome {
        match self.tasks.check_alive(task) {
            Ok(()) => end(self),
            Err(Reason::TaskEnded) => {}
            Err(reason) => return Outcome::NotExecuted(reason),
        }
        Outcome::Done(crate::codec::unit())
    }
}
