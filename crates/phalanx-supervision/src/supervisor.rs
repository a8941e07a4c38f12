//! The supervisor core: records inputs, and reconciles the jobs that they affect.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Generation, NodeId, NodeStatus, Resources};

use crate::action::Action;
use crate::end::{End, StartFailure, StartFailureKind};
use crate::event::{Events, JobEvent};
use crate::health::{HealthQueries, HealthQuestion};
use crate::instance::Context;
use crate::job::{Desired, Job};
use crate::job_record::JobRecord;
use crate::job_view::JobView;
use crate::name::{InstanceName, JobName, Tag};
use crate::node::{Found, Listing, NodeReport};
use crate::nodes::{Change, Nodes};
use crate::reconcile::{ACTIONS_MAX, INSTANCES_MAX, Pass, reconcile};
use crate::record::{InstanceRecord, TaskName};
use crate::spec::{JobSpec, SpecError};
use crate::state::InstanceState;

/// The maximum number of jobs that one control node supervises.
pub const JOBS_MAX: usize = 1_280;

/// How long changes to workers are collected before the jobs are reconciled. When many workers change, each
/// job is then reconciled ten times per second instead of once per change.
pub const NODES_PAUSE: Duration = Duration::from_millis(100);

/// The error returned when a supervisor rejects a job. Its state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// The supervisor already has [`JOBS_MAX`] jobs.
    #[error(
        "this control node already supervises the maximum of {JOBS_MAX} jobs; add a control node to \
         take some"
    )]
    TooManyJobs,
    /// The supervisor already has a later version of the spec.
    #[error(
        "version {given} of the job is older than the current version {known}; apply the change to the \
         current version"
    )]
    Stale {
        /// The version of the rejected spec.
        given: u64,
        /// The version of the supervisor's current spec.
        known: u64,
    },
    /// A job of this name was removed, and some of its tasks may still be running.
    #[error("job {0} is still being removed; wait until it is gone, or use another name")]
    BeingRemoved(JobName),
    /// The job spec is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
}

/// A state machine that keeps each of its jobs at the desired number of running tasks.
///
/// The `handle_…` methods are the *inputs*: jobs, worker reports, responses, task ends and timeouts. They
/// only record the input, and their `now` must never decrease. The *outputs* are
/// [`poll_action`](Self::poll_action), which makes the decisions, [`poll_event`](Self::poll_event) and
/// [`poll_timeout`](Self::poll_timeout). After a batch of inputs, call `poll_action` until it returns `None`,
/// and then `poll_timeout`. A batch costs one reconciliation pass per affected job, over the instances
/// that have changed.
///
/// The I/O driver must watch every task that it has reported as running (with `handle_start_answered`,
/// `handle_found` or `handle_listing`), and report the task's end with `handle_ended`. The driver must also
/// call [`handle_may_replace`](Self::handle_may_replace) at the start, because lost tasks are not replaced
/// until that call allows it.
///
/// ```rust
/// use std::time::Instant;
///
/// use bytes::Bytes;
/// use phalanx_base::{Generation, NodeStatus};
/// use phalanx_placement::{Class, Metrics};
/// use phalanx_supervision::{Action, Count, InstanceState, JobSpec, NodeReport, Supervisor, TaskName};
///
/// let class = Class { name: "shop.web".into(), version: 1 };
/// let now = Instant::now();
/// let mut supervisor = Supervisor::new(now, 42);
/// supervisor.handle_may_replace(now, true);
/// for name in ["ant", "bee"] {
///     let (generation, status) = (Generation::from_u64(1), NodeStatus::Ready);
///     let (labels, classes, metrics) = ("gpu".parse()?, vec![class.clone()], Metrics::default());
///     supervisor.handle_node(
///         now,
///         NodeReport { node: name.parse()?, generation, status, labels, classes, metrics, tasks: 0 },
///     );
/// }
///
/// let mut job = JobSpec::new("shop/web".parse()?, class, Bytes::from_static(b"port 80"), Count::Exactly(2));
/// job.requirements.selector = "gpu".parse()?;
/// supervisor.handle_job(now, job.clone(), [])?;
///
/// let mut started = Vec::new();
/// while let Some(action) = supervisor.poll_action() {
///     match action {
///         // The attempt is persisted first …
///         Action::Record(record) => {
///             supervisor.handle_recorded(now, &record.job, &record.instance, record.revision);
///         }
///         // … and only then started.
///         Action::Start { tag, node, .. } => {
///             started.push((tag.to_string(), node.to_string()));
///             let task = TaskName(Bytes::from_static(b"task"));
///             supervisor.handle_start_answered(now, &tag, &node, Ok(task));
///         }
///         other => println!("{other:?}"),
///     }
/// }
/// started.sort();
/// assert_eq!(started.len(), 2);
/// assert_eq!(started[0].0, "shop/web[0]#1");
/// assert_ne!(started[0].1, started[1].1, "each worker runs one instance");
/// let view = supervisor.job(&job.name).ok_or("the job is not supervised")?;
/// assert!(view.records().all(|record| record.state == InstanceState::Running));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Supervisor {
    seed: u64,
    now: Instant,
    may_replace: bool,
    nodes: Nodes,
    jobs: SortedMap<JobName, Job>,
    /// The jobs that need a reconciliation pass.
    dirty: SortedSet<JobName>,
    /// The time at which the next batch of changes to workers is processed. `is_eligibility_changed` is set
    /// if the batch has a change to something other than a worker's load.
    nodes_at: Option<Instant>,
    is_eligibility_changed: bool,
    /// The highest revision of any deleted instance. New instances start above it, so that a late write
    /// confirmation for a deleted instance is never mistaken for one of theirs.
    last_revision: u64,
    actions: VecDeque<Action>,
    /// The job records that the driver has yet to store.
    job_records: SortedMap<JobName, JobRecord>,
    health_queries: HealthQueries,
    events: Events,
}

impl Supervisor {
    /// Creates a supervisor with no jobs. `seed` determines its random choices: ties between workers, and
    /// backoff jitter.
    #[must_use]
    pub fn new(now: Instant, seed: u64) -> Self {
        Self {
            seed,
            now,
            may_replace: false,
            nodes: Nodes::default(),
            jobs: SortedMap::new(),
            dirty: SortedSet::new(),
            nodes_at: None,
            is_eligibility_changed: false,
            last_revision: 0,
            actions: VecDeque::new(),
            job_records: SortedMap::new(),
            health_queries: HealthQueries::default(),
            events: Events::default(),
        }
    }

    /// Returns a view of the named job, if this supervisor has it.
    #[must_use]
    pub fn job(&self, name: &JobName) -> Option<JobView<'_>> {
        self.jobs.get(name).map(JobView)
    }

    /// Returns views of all supervised jobs.
    pub fn jobs(&self) -> impl Iterator<Item = JobView<'_>> {
        self.jobs.values().map(JobView)
    }

    /// Starts supervising a job from its stored `records`, or updates a supervised job with a new spec and
    /// with records that another supervisor wrote. Of two records of an instance, the newer one wins. Records
    /// of other jobs are ignored.
    ///
    /// # Errors
    /// Returns [`JobError`], and changes nothing, if the job is rejected. Passing the current version again
    /// is not an error, so that records can be delivered with it.
    pub fn handle_job(
        &mut self,
        now: Instant,
        spec: JobSpec,
        records: impl IntoIterator<Item = InstanceRecord>,
    ) -> Result<(), JobError> {
        spec.check()?;
        let name = spec.name.clone();
        if self.jobs.get(&name).is_some_and(|job| job.is_removed) {
            return Err(JobError::BeingRemoved(name));
        }
        let (known, given) = (self.jobs.get(&name).map(|job| job.spec.version), spec.version);
        match known {
            None if self.jobs.len() >= JOBS_MAX => return Err(JobError::TooManyJobs),
            Some(known) if given < known => return Err(JobError::Stale { given, known }),
            _ => {}
        }
        self.now = now;
        let job = self.jobs.entry(name.clone()).or_insert_with(|| Job::new(spec.clone()));
        if known.is_some_and(|known| given > known) {
            job.change(spec, now);
        }
        let mut context = Context { now, seed: self.seed, events: &mut self.events };
        for record in records.into_iter().filter(|record| record.job == name) {
            job.adopt(record, &self.nodes, &mut context);
        }
        self.dirty.insert(name);
        Ok(())
    }

    /// Restores the state of a job's rolling update from the record that the previous supervisor wrote. Call
    /// it once, directly after the [`handle_job`](Self::handle_job) call that takes the job over. If this
    /// call is omitted, a paused update resumes, and outdated instances restart in the new version.
    pub fn handle_job_record(&mut self, now: Instant, record: JobRecord) {
        self.with_job(now, &record.job.clone(), |job, _, _| job.restore(record, now));
    }

    /// Returns the next job record that has changed. The driver stores it in place of the previous one, and
    /// deletes it with the job. Call this after [`poll_action`](Self::poll_action), until it returns `None`.
    pub fn poll_job_record(&mut self) -> Option<JobRecord> {
        self.job_records.pop_first().map(|(_, record)| record)
    }

    /// Removes a job: stops its tasks, deletes its records, and then drops the job. Tasks on lost workers
    /// delay this until those workers return or are removed, so that the tasks can still be stopped.
    pub fn handle_job_removed(&mut self, now: Instant, name: &JobName) {
        self.with_job(now, name, |job, _, _| {
            if !std::mem::replace(&mut job.is_removed, true) {
                job.instances.activate_all();
            }
        });
        self.job_records.remove(name);
    }

    /// Releases a job to another control node. This supervisor drops the job and leaves its tasks running.
    pub fn handle_release(&mut self, name: &JobName) {
        if let Some(job) = self.jobs.remove(name) {
            let revisions = job.instances.all().map(|instance| instance.record.revision);
            self.last_revision = revisions.fold(self.last_revision, u64::max);
        }
        self.dirty.remove(name);
        self.job_records.remove(name);
        self.actions.retain(|action| action_job(action) != Some(name));
        self.health_queries.release(name);
    }

    /// Sets whether tasks that were lost with their worker may be started elsewhere. The driver passes
    /// `false` during a mass failure, and without a majority of control nodes. The initial value is `false`.
    pub fn handle_may_replace(&mut self, now: Instant, may_replace: bool) {
        self.now = now;
        if self.may_replace != may_replace {
            self.may_replace = may_replace;
            self.activate_all();
        }
    }

    /// Confirms that `revision` of an instance's record is durable.
    pub fn handle_recorded(&mut self, now: Instant, job: &JobName, instance: &InstanceName, revision: u64) {
        self.with_job(now, job, |job, _, _| {
            if let Some(instance) = job.instances.get_mut(instance) {
                instance.durable = instance.durable.max(revision);
            }
        });
    }

    /// Reports that a task has ended on `node`. If the worker does not know the task, the end's kind is
    /// [`Lost`](crate::EndKind::Lost).
    pub fn handle_ended(&mut self, now: Instant, tag: &Tag, node: &NodeId, end: End) {
        self.nodes.count_ended(node);
        self.with_job(now, &tag.job, |job, nodes, context| job.handle_ended(tag, node, end, nodes, context));
    }

    /// Reports a task that was found on `node`, by a listing or otherwise. Tasks of jobs that this supervisor
    /// does not have are ignored.
    pub fn handle_found(&mut self, now: Instant, node: &NodeId, generation: Generation, found: Found) {
        if found.task.0.len() > InstanceRecord::TASK_NAME_BYTES_MAX {
            return;
        }
        let job = found.tag.job.clone();
        self.with_job(now, &job, |job, nodes, context| {
            job.handle_found(node, generation, found, nodes, context);
        });
    }

    /// Advances the clock. Call it when the time from [`poll_timeout`](Self::poll_timeout) has been reached.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.now = now;
        let due = self.jobs.iter().filter(|(_, job)| job.wake_at.is_some_and(|at| at <= now));
        self.dirty.extend(due.map(|(name, _)| name.clone()));
        if self.nodes_at.is_some_and(|at| at <= now) {
            self.nodes_at = None;
            let all = std::mem::take(&mut self.is_eligibility_changed);
            let affected = self
                .jobs
                .iter()
                .filter(|(_, job)| all || job.last_waiting_event.is_some() || job.awaits_capacity);
            self.dirty.extend(affected.map(|(name, _)| name.clone()));
        }
    }

    /// Returns the next action for the driver, reconciling the jobs that have changed as needed.
    pub fn poll_action(&mut self) -> Option<Action> {
        loop {
            if let Some(action) = self.actions.pop_front() {
                if self.withhold_start(&action) {
                    continue;
                }
                return Some(action);
            }
            if let Some(name) = self.dirty.pop_first() {
                self.reconcile_job(name);
                continue;
            }
            if !self.jobs.is_empty() {
                self.nodes.advance_round(self.now);
            }
            let (node, listing) = self.nodes.next_listing(self.now)?;
            let known = self.known_at(&node);
            return Some(Action::List { node, listing, known });
        }
    }

    /// Returns the oldest unread event.
    pub fn poll_event(&mut self) -> Option<JobEvent> {
        self.events.pop()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next. Any input can change the
    /// result.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let jobs = self.jobs.values().filter_map(|job| job.wake_at).min();
        let round = self.nodes.round_timeout().filter(|_| !self.jobs.is_empty());
        [jobs, self.nodes_at, self.nodes.poll_timeout(), round].into_iter().flatten().min()
    }

    fn reconcile_job(&mut self, name: JobName) {
        let count: usize = self.jobs.values().map(|job| job.instances.len()).sum();
        let Some(job) = self.jobs.get_mut(&name) else { return };
        let mut pass = Pass {
            now: self.now,
            seed: self.seed,
            may_replace: self.may_replace,
            instance_budget: INSTANCES_MAX.saturating_sub(count),
            last_revision: &mut self.last_revision,
            nodes: &mut self.nodes,
            actions: &mut self.actions,
            actions_max: ACTIONS_MAX.max(job.instances.len()),
            health_queries: &mut self.health_queries,
            events: &mut self.events,
            wake_at: None,
            is_unfinished: false,
        };
        reconcile(job, &mut pass);
        let is_unfinished = pass.is_unfinished;
        self.job_records.extend(job.changed_record().map(|record| (name.clone(), record)));
        if job.is_removed && job.instances.is_empty() && job.orphans.is_empty() {
            self.jobs.remove(&name);
            self.events.push(JobEvent::JobRemoved { job: name });
        } else if is_unfinished {
            self.dirty.insert(name);
        }
    }

    fn with_job(
        &mut self,
        now: Instant,
        name: &JobName,
        change: impl FnOnce(&mut Job, &Nodes, &mut Context<'_>),
    ) {
        self.now = now;
        let Some(job) = self.jobs.get_mut(name) else { return };
        let mut context = Context { now, seed: self.seed, events: &mut self.events };
        change(job, &self.nodes, &mut context);
        self.dirty.insert(name.clone());
    }

    /// Schedules a pass over every instance of every job.
    fn activate_all(&mut self) {
        self.jobs.values_mut().for_each(|job| job.instances.activate_all());
        self.mark_all_dirty();
    }

    fn mark_all_dirty(&mut self) {
        self.dirty.extend(self.jobs.keys().cloned());
    }
}

/// Returns the job that an action belongs to, or `None` for a task listing.
fn action_job(action: &Action) -> Option<&JobName> {
    match action {
        Action::Record(record) | Action::Forget(record) => Some(&record.job),
        Action::Start { tag, .. } | Action::Stop { tag, .. } => Some(&tag.job),
        Action::List { .. } => None,
    }
}

// The supervisor's interface for task health queries.
impl Supervisor {
    /// Returns the next health query for the driver to send. Only jobs with [health
    /// checks](phalanx_placement::Requirements::checked) produce queries. Call this after
    /// [`poll_action`](Self::poll_action), until it returns `None`.
    pub fn poll_health(&mut self) -> Option<HealthQuestion> {
        self.health_queries.poll()
    }

    /// Reports the response to a health query, exactly once per query. `is_healthy` is the result of the
    /// task's last check, or `None` if no check has run or the worker was unreachable.
    pub fn handle_health(&mut self, now: Instant, tag: &Tag, node: &NodeId, is_healthy: Option<bool>) {
        self.health_queries.record_response();
        self.with_job(now, &tag.job, |job, _, _| {
            let instance = job.instances.get_mut(&tag.instance).filter(|instance| {
                let is_same = instance.record.attempt == tag.attempt && instance.node() == Some(node);
                is_same && instance.state() == InstanceState::Running
            });
            if let Some(instance) = instance {
                instance.health.record(now, is_healthy == Some(true));
            }
        });
    }
}

// Handles workers' responses to start requests, and withholds queued starts when replacement is no longer
// allowed.

/// The minimum time before a job instance is retried after a worker refused it for lack of capacity.
const FULL_WORKER_BACKOFF: Duration = Duration::from_secs(1);

impl Supervisor {
    /// Reports a worker's response to a start request: its name for the task, a refusal, or an unknown
    /// outcome.
    ///
    /// The response may be late: another control node may have supervised the job in the meantime, and
    /// started the same attempt on another worker.
    pub fn handle_start_answered(
        &mut self,
        now: Instant,
        tag: &Tag,
        node: &NodeId,
        answer: Result<TaskName, StartFailure>,
    ) {
        let answer = answer.and_then(|task| {
            let is_short = task.0.len() <= InstanceRecord::TASK_NAME_BYTES_MAX;
            let reason = "the task name is too long to store".to_owned();
            if is_short { Ok(task) } else { Err(StartFailure { kind: StartFailureKind::InDoubt, reason }) }
        });
        self.with_job(now, &tag.job, |job, nodes, context| {
            job.handle_started(tag, node, answer, nodes, context);
        });
    }

    /// Like [`handle_start_answered`](Self::handle_start_answered), but assumes that the response came from
    /// the worker in the attempt's record.
    #[deprecated(since = "0.1.11", note = "use `handle_start_answered`, which takes the responding worker")]
    pub fn handle_started(&mut self, now: Instant, tag: &Tag, answer: Result<TaskName, StartFailure>) {
        let instance = self.jobs.get(&tag.job).and_then(|job| job.instances.get(&tag.instance));
        let node = instance.and_then(|instance| instance.record.node_of(tag.attempt)).cloned();
        if let Some(node) = node {
            self.handle_start_answered(now, tag, &node, answer);
        }
    }

    /// Reports that a worker refused to start this task because the worker is full. Call this before
    /// [`handle_start_answered`](Self::handle_start_answered). Other instances and jobs then avoid the worker
    /// until it has fewer tasks.
    ///
    /// If the refusal arrives after the task was placed on a different worker, that worker is not affected.
    pub fn handle_full_worker(&mut self, now: Instant, tag: &Tag, node: &NodeId) {
        self.now = now;
        let Some(job) = self.jobs.get_mut(&tag.job) else { return };
        self.nodes.refuse(now, node, &job.spec.class);
        let instance = job.instances.get_mut(&tag.instance).filter(|one| one.record.attempt == tag.attempt);
        if let Some(instance) = instance.filter(|one| one.node() == Some(node)) {
            instance.capacity_retry_from = Some(now + FULL_WORKER_BACKOFF);
        }
    }

    /// Like [`handle_full_worker`](Self::handle_full_worker), for a worker that refused the task because of its
    /// [limits](Self::limits). Only this job then avoids the worker. `holds` is whether the worker now holds
    /// resources for the task.
    #[doc(hidden)]
    pub fn handle_no_capacity(&mut self, now: Instant, tag: &Tag, node: &NodeId, holds: bool) {
        self.now = now;
        let Some(job) = self.jobs.get_mut(&tag.job) else { return };
        let instance = job.instances.get_mut(&tag.instance).filter(|one| one.record.attempt == tag.attempt);
        if let Some(instance) = instance.filter(|one| one.node() == Some(node)) {
            instance.capacity_retry_from = Some(now + FULL_WORKER_BACKOFF);
            job.refusals.insert(now, node, holds);
            self.nodes.count_refused(node);
        }
    }

    /// Holds back the starts of each version of a job for which `check` returns a reason. Call this after the job has
    /// changed, and whenever the answer may have.
    #[doc(hidden)]
    pub fn check_versions(
        &mut self,
        now: Instant,
        name: &JobName,
        check: &dyn Fn(&JobSpec) -> Option<String>,
    ) {
        self.now = now;
        if self.jobs.get_mut(name).is_some_and(|job| job.check_versions(now, check)) {
            self.dirty.insert(name.clone());
        }
    }

    /// Returns the needs and the `tasks-max` that the worker must enforce when it starts this attempt.
    #[doc(hidden)]
    #[must_use]
    pub fn limits(&self, tag: &Tag) -> (Resources, Option<u32>) {
        let Some(job) = self.jobs.get(&tag.job) else { return Default::default() };
        let spec = job.instances.get(&tag.instance).map_or(&job.spec, |instance| job.spec_of(instance));
        (spec.requirements.needed(), spec.requirements.tasks_max)
    }

    /// Returns the remaining backoff of the attempt that follows `ended`, or `None` if no attempt can use the
    /// resources that `node` retains for it.
    #[doc(hidden)]
    #[must_use]
    pub fn successor_backoff(&self, now: Instant, ended: &Tag, node: &NodeId) -> Option<Duration> {
        let job = self.jobs.get(&ended.job)?;
        let instance = job.instances.get(&ended.instance)?;
        let is_coming = match instance.state().is_terminal() {
            true => instance.record.has_successor(&job.spec),
            false => !instance.has_task(),
        };
        let is_awaited = is_coming
            && instance.record.last_run()?.attempt == ended.attempt
            && job.desired(&ended.instance, &self.nodes) == Desired::Run
            && self.nodes.node(node).is_none_or(|node| job.placement_of(instance).matches(node));
        is_awaited.then(|| instance.wait_until.unwrap_or(now).saturating_duration_since(now))
    }

    /// Like [`handle_full_worker`](Self::handle_full_worker), but assumes that the refusal came from the
    /// worker in the attempt's record.
    #[deprecated(since = "0.1.12", note = "use `handle_full_worker`, which takes the refusing worker")]
    pub fn handle_full(&mut self, now: Instant, tag: &Tag) {
        let instance = self.jobs.get(&tag.job).and_then(|job| job.instances.get(&tag.instance));
        let current = instance.filter(|one| one.record.attempt == tag.attempt);
        if let Some(node) = current.and_then(|one| one.node()).cloned() {
            self.handle_full_worker(now, tag, &node);
        }
    }

    /// Withdraws a queued task start if it would replace an attempt on a lost worker, and such replacements
    /// are no longer allowed. Returns whether the start was withdrawn.
    fn withhold_start(&mut self, action: &Action) -> bool {
        let Action::Start { tag, .. } = action else { return false };
        let job = self.jobs.get_mut(&tag.job).filter(|_| !self.may_replace);
        let Some(instance) = job.and_then(|job| job.instances.get_mut(&tag.instance)) else { return false };
        let is_withheld = instance.record.attempt == tag.attempt && instance.record.replaces_lost;
        if is_withheld {
            (instance.is_start_sent, instance.start_sent_at) = (false, None);
            self.dirty.insert(tag.job.clone());
        }
        is_withheld
    }
}

// The supervisor's inputs about workers: status reports, losses and task listings.
impl Supervisor {
    /// Reports a new worker or a change in a known one. A report of a connected status also marks a lost
    /// worker as back.
    pub fn handle_node(&mut self, now: Instant, report: NodeReport) {
        self.now = now;
        let (node, is_lost) = (report.node.clone(), report.status == NodeStatus::NotConnected);
        let Some(change) = self.nodes.report(now, report) else { return };
        let is_newly_lost = is_lost && self.nodes.lose(now, &node);
        if change > Change::Load || is_newly_lost {
            // Stop orphans on this worker without waiting for the batch.
            let waiting = self.jobs.iter().filter(|(_, job)| job.workers_to_list.contains(&node));
            self.dirty.extend(waiting.map(|(name, _)| name.clone()));
            self.node_changed(&node);
        } else {
            // Only the load changed. The jobs that wait for such a change are looked up once per batch.
            self.nodes_changed(false);
        }
    }

    /// Reports that a worker is shutting down, so that no further task is started there. The driver may learn
    /// of the shutdown from a task's end, before the worker's next report arrives.
    pub fn handle_node_stopping(&mut self, now: Instant, node: &NodeId) {
        let known = self.nodes.node(node).filter(|node| node.is_connected());
        let report = known.map(|node| NodeReport { status: NodeStatus::Stopping, ..node.report.clone() });
        if let Some(report) = report {
            self.handle_node(now, report);
            self.nodes.to_report.insert(node.clone());
        }
    }

    /// Returns the workers that must be reported again even if they have not changed. A driver that reports only
    /// changes calls this about once per second, because estimates of a worker's load expire only with a report.
    #[doc(hidden)]
    pub fn take_workers_to_report(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.nodes.to_report)
    }

    /// Reports that the cluster has lost contact with a worker. Its attempts become `Unknown`.
    pub fn handle_node_lost(&mut self, now: Instant, node: &NodeId) {
        self.now = now;
        if self.nodes.lose(now, node) {
            self.node_changed(node);
        }
    }

    /// Reports that a worker left gracefully: it announced that it had stopped with no tasks left. The
    /// attempts on that worker are treated as ended, even if it never reported their end, and are started
    /// elsewhere at once. If a task keeps running after the worker process exits, the worker is
    /// [lost](Self::handle_node_lost) instead, until it returns.
    ///
    /// The call applies to the worker generation that reported last. If an instance record names a later
    /// generation, the worker is only treated as lost.
    pub fn handle_node_left(&mut self, now: Instant, node: &NodeId) {
        self.handle_node_lost(now, node);
        if self.has_record_of_later_boot(node) {
            return;
        }
        let mut context = Context { now, seed: self.seed, events: &mut self.events };
        self.jobs.values_mut().for_each(|job| job.handle_node_left(node, &mut context));
        self.mark_all_dirty();
    }

    /// Reports that a worker will certainly not return. Its attempts are marked as lost immediately.
    pub fn handle_node_removed(&mut self, now: Instant, node: &NodeId) {
        self.now = now;
        self.nodes.remove(node);
        let mut context = Context { now, seed: self.seed, events: &mut self.events };
        self.jobs.values_mut().for_each(|job| job.handle_node_removed(node, &mut context));
        self.mark_all_dirty();
    }

    /// Sets the workers that the cluster no longer admits. Once such a worker is lost, its tasks are replaced
    /// without waiting for it to return. A job with [`LostPolicy::StopAfter`](crate::LostPolicy::StopAfter)
    /// still waits until the worker has stopped those tasks.
    pub fn handle_revoked(&mut self, now: Instant, workers: BTreeSet<NodeId>) {
        self.now = now;
        if self.nodes.revoked != workers {
            self.nodes.revoked = workers;
            self.activate_all();
        }
    }

    /// Returns the attempts whose start on `node` got no response, each with the time when this supervisor
    /// sent the request. The response to an [`Action::List`](crate::Action::List) must include these attempts
    /// even if they have already ended. An attempt that is missing from the response is treated as never
    /// started, and is repeated.
    #[must_use]
    pub fn unanswered_starts(&self, node: &NodeId) -> Vec<(Tag, Option<Instant>)> {
        let instances = self.jobs.values().flat_map(|job| job.instances.on(node));
        // A start that was refused as superseded did not happen, even if the worker remembers a task with
        // that tag.
        let unanswered = instances.filter(|one| one.state().is_live() && !one.has_task() && !one.is_behind);
        unanswered.map(|one| (one.record.tag(), one.start_sent_at)).collect()
    }

    /// Handles a worker's response to an [`Action::List`](crate::Action::List). The response must contain all
    /// of the worker's tasks that belong to a job instance. An `answer` of `None` means that the request
    /// failed and will be retried.
    pub fn handle_listing(&mut self, now: Instant, node: &NodeId, listing: u64, answer: Option<Listing>) {
        self.now = now;
        let known = self.nodes.node(node).map(|node| node.report.generation);
        let answer = answer.filter(|answer| Some(answer.generation) >= known);
        let was_delaying_starts = self.nodes.starts_delayed_until(now).is_some();
        if !self.nodes.finish_listing(now, node, listing, answer.is_some()) {
            return;
        }
        if was_delaying_starts && self.nodes.starts_delayed_until(now).is_none() {
            self.nodes_changed(true);
        }
        let Some(Listing { generation, tasks }) = answer else { return };
        for found in tasks {
            self.handle_found(now, node, generation, found);
        }
        for (name, job) in &mut self.jobs {
            let mut context = Context { now, seed: self.seed, events: &mut self.events };
            if job.handle_listed(node, generation, listing, &mut context) {
                self.dirty.insert(name.clone());
            }
        }
    }

    /// Returns the tags and task names of the live attempts on `node`.
    fn known_at(&self, node: &NodeId) -> Vec<(Tag, TaskName)> {
        let instances = self.jobs.values().flat_map(|job| job.instances.on(node));
        let live = instances.filter(|one| one.state().is_live());
        live.filter_map(|one| {
            let task = one.record.place.as_ref()?.task.clone()?;
            Some((one.record.tag(), task))
        })
        .collect()
    }

    /// Returns whether an instance record shows an attempt on a newer process of the worker `node` than the
    /// one that has reported to this supervisor. Such an attempt was placed by another supervisor.
    fn has_record_of_later_boot(&self, node: &NodeId) -> bool {
        let Some(known) = self.nodes.node(node).map(|node| node.report.generation) else { return false };
        let instances = self.jobs.values().flat_map(|job| job.instances.on(node));
        let mut locations = instances.filter_map(|instance| instance.record.place.as_ref());
        locations.any(|place| place.generation > known)
    }

    /// Schedules a pass over the instances that depend on a worker whose presence or eligibility has changed.
    fn node_changed(&mut self, node: &NodeId) {
        self.jobs.values_mut().for_each(|job| job.handle_worker_changed(node));
        self.nodes_changed(true);
    }

    fn nodes_changed(&mut self, is_fitness_changed: bool) {
        self.is_eligibility_changed |= is_fitness_changed;
        self.nodes_at.get_or_insert(self.now + NODES_PAUSE);
    }
}
