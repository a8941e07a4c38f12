//! The root: takes in what happens, and looks at the jobs that it concerns.

mod health;
mod starts;
mod workers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use phalanx_base::{Generation, NodeId};

use crate::action::Action;
use crate::end::End;
use crate::event::{Events, JobEvent};
use crate::health::HealthQuestions;
use crate::instance::Moment;
use crate::job::Job;
use crate::job_record::JobRecord;
use crate::job_view::JobView;
use crate::name::{InstanceName, JobName, Tag};
use crate::node::Found;
use crate::nodes::Nodes;
use crate::reconcile::{INSTANCES_MAX, Turn, reconcile};
use crate::record::InstanceRecord;
use crate::spec::{JobSpec, SpecError};

/// How many jobs one control node supervises at most.
pub const JOBS_MAX: usize = 1_024;

/// How long changes of workers are collected before jobs are looked at: when many change, each job is looked at ten times a
/// second and not for each.
pub const NODES_PAUSE: Duration = Duration::from_millis(100);

/// Why a job is not supervised. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// There are [`JOBS_MAX`] jobs.
    #[error("this control node supervises {JOBS_MAX} jobs already: let another one take some")]
    TooManyJobs,
    /// A spec of this version, or of a later one, is known.
    #[error("version {given} of the job is not after version {known}: change the present one")]
    Stale {
        /// The version that was given.
        given: u64,
        /// The version that is known.
        known: u64,
    },
    /// The job was removed, and something of it runs yet.
    #[error("job {0} was removed and is not gone yet: wait for it, or give the new one another name")]
    BeingRemoved(JobName),
    /// The spec cannot be.
    #[error(transparent)]
    Spec(#[from] SpecError),
}

/// Keeps jobs at the number of tasks that was asked for; supervises those that it was given.
///
/// *Inputs* are the methods `handle_…`: jobs, workers, answers, ends, the passing of time. Each takes `now`, which must not go
/// back; none decides anything. *Outputs* are [`poll_action`](Self::poll_action), which decides, and
/// [`poll_event`](Self::poll_event) and [`poll_timeout`](Self::poll_timeout). After any inputs call `poll_action` until it
/// has no more, and then `poll_timeout`: many inputs at once cost one look at each job.
///
/// The driver follows each task of which it has said that it runs (by `handle_start_answered`, `handle_found` or `handle_listing`),
/// and says its end by `handle_ended`. It starts with [`handle_may_replace`](Self::handle_may_replace), since without leave
/// nothing that is lost is replaced.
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
///         // Written down first …
///         Action::Record(record) => {
///             supervisor.handle_recorded(now, &record.job, &record.instance, record.revision);
///         }
///         // … and started then.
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
/// assert_ne!(started[0].1, started[1].1, "each worker has one");
/// let view = supervisor.job(&job.name).ok_or("it is supervised")?;
/// assert!(view.records().all(|record| record.state == InstanceState::Running));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Supervisor {
    seed: u64,
    now: Instant,
    may_replace: bool,
    nodes: Nodes,
    jobs: BTreeMap<JobName, Job>,
    /// Jobs to look at.
    to_do: BTreeSet<JobName>,
    /// When jobs are looked at because of workers, and whether more than their load has changed.
    nodes_at: Option<Instant>,
    is_fitness_changed: bool,
    /// The greatest revision of an instance that is gone. A new one of its name begins after it, so that a late word of what is
    /// durable is never taken for its own.
    last_revision: u64,
    actions: VecDeque<Action>,
    /// The job records that the driver has yet to store.
    job_records: BTreeMap<JobName, JobRecord>,
    questions: HealthQuestions,
    events: Events,
}

impl Supervisor {
    /// A supervisor of no job. The seed decides lots: which of equal workers, and how much longer a pause is.
    #[must_use]
    pub fn new(now: Instant, seed: u64) -> Self {
        Self {
            seed,
            now,
            may_replace: false,
            nodes: Nodes::default(),
            jobs: BTreeMap::new(),
            to_do: BTreeSet::new(),
            nodes_at: None,
            is_fitness_changed: false,
            last_revision: 0,
            actions: VecDeque::new(),
            job_records: BTreeMap::new(),
            questions: HealthQuestions::default(),
            events: Events::default(),
        }
    }

    /// A job that it supervises, as it is.
    #[must_use]
    pub fn job(&self, name: &JobName) -> Option<JobView<'_>> {
        self.jobs.get(name).map(JobView)
    }

    /// The jobs that it supervises.
    pub fn jobs(&self) -> impl Iterator<Item = JobView<'_>> {
        self.jobs.values().map(JobView)
    }

    /// Supervises a job from now on, with what is recorded of it; or takes a change of one, and records that another supervisor has
    /// written. Of two records of one instance the newer one counts. Records of other jobs are left alone.
    ///
    /// # Errors
    /// [`JobError`]; nothing has changed then. The version that is known already is no error, so that records can come with it.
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
        let mut moment = Moment { now, seed: self.seed, events: &mut self.events };
        for record in records.into_iter().filter(|record| record.job == name) {
            job.adopt(record, &self.nodes, &mut moment);
        }
        self.to_do.insert(name);
        Ok(())
    }

    /// Continues from the record of a job's previous supervisor. Call it once, directly after the [`handle_job`](Self::handle_job) that
    /// takes the job over. Without it, a paused update resumes, and outdated instances restart in the new version.
    pub fn handle_job_record(&mut self, now: Instant, record: JobRecord) {
        self.with_job(now, &record.job.clone(), |job, _, _| job.restore(record, now));
    }

    /// The next job record that has changed. The driver stores it in place of the previous one, and deletes it with the job. Call it after
    /// [`poll_action`](Self::poll_action), until it returns `None`.
    pub fn poll_job_record(&mut self) -> Option<JobRecord> {
        self.job_records.pop_first().map(|(_, record)| record)
    }

    /// A job was removed: its tasks are stopped, its records forgotten, and then the job. What runs at workers that are lost
    /// holds that up until they are back or removed, so that it is stopped when it comes back.
    pub fn handle_job_removed(&mut self, now: Instant, name: &JobName) {
        self.with_job(now, name, |job, _, _| job.is_removed = true);
        self.job_records.remove(name);
    }

    /// Another control node supervises the job from now on: it is let go, and its tasks run on.
    pub fn handle_release(&mut self, name: &JobName) {
        if let Some(job) = self.jobs.remove(name) {
            let revisions = job.instances.values().map(|instance| instance.record.revision);
            self.last_revision = revisions.fold(self.last_revision, u64::max);
        }
        self.to_do.remove(name);
        self.job_records.remove(name);
        self.actions.retain(|action| action_job(action) != Some(name));
        self.questions.release(name);
    }

    /// Whether what is lost with its worker may be started elsewhere now: not while many are lost at one time, nor without a
    /// majority of control nodes. It is `false` at first.
    pub fn handle_may_replace(&mut self, now: Instant, may_replace: bool) {
        self.now = now;
        if self.may_replace != may_replace {
            self.may_replace = may_replace;
            self.look_at_all();
        }
    }

    /// This revision of a record is durable.
    pub fn handle_recorded(&mut self, now: Instant, job: &JobName, instance: &InstanceName, revision: u64) {
        self.with_job(now, job, |job, _, _| {
            if let Some(instance) = job.instances.get_mut(instance) {
                instance.durable = instance.durable.max(revision);
            }
        });
    }

    /// A task has ended at a worker, or the worker does not know it (any more): [`Lost`](crate::EndKind::Lost).
    pub fn handle_ended(&mut self, now: Instant, tag: &Tag, node: &NodeId, end: End) {
        self.nodes.count_ended(node);
        self.with_job(now, &tag.job, |job, nodes, moment| job.handle_ended(tag, node, end, nodes, moment));
    }

    /// A task was found at a worker, by whatever means. Of a job that is not supervised here it says nothing.
    pub fn handle_found(&mut self, now: Instant, node: &NodeId, generation: Generation, found: Found) {
        if found.task.0.len() > InstanceRecord::TASK_NAME_BYTES_MAX {
            return;
        }
        let job = found.tag.job.clone();
        self.with_job(now, &job, |job, nodes, moment| {
            job.handle_found(node, generation, found, nodes, moment);
        });
    }

    /// Time has passed, at least until [`poll_timeout`](Self::poll_timeout).
    pub fn handle_timeout(&mut self, now: Instant) {
        self.now = now;
        let due = self.jobs.iter().filter(|(_, job)| job.wake_at.is_some_and(|at| at <= now));
        self.to_do.extend(due.map(|(name, _)| name.clone()));
        if self.nodes_at.is_some_and(|at| at <= now) {
            self.nodes_at = None;
            let all = std::mem::take(&mut self.is_fitness_changed);
            let concerned =
                self.jobs.iter().filter(|(_, job)| all || job.explained.is_some() || job.awaits_room);
            self.to_do.extend(concerned.map(|(name, _)| name.clone()));
        }
    }

    /// What the driver is to do next. Looks at the jobs where something has changed.
    pub fn poll_action(&mut self) -> Option<Action> {
        loop {
            if let Some(action) = self.actions.pop_front() {
                if self.is_withheld(&action) {
                    continue;
                }
                return Some(action);
            }
            if let Some(name) = self.to_do.pop_first() {
                self.look_at(name);
                continue;
            }
            if !self.jobs.is_empty() {
                self.nodes.go_round(self.now);
            }
            let (node, listing) = self.nodes.ask(self.now)?;
            let known = self.known_at(&node);
            return Some(Action::List { node, listing, known });
        }
    }

    /// What happened, oldest first.
    pub fn poll_event(&mut self) -> Option<JobEvent> {
        self.events.pop()
    }

    /// When [`handle_timeout`](Self::handle_timeout) is to be called, unless something comes before.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let jobs = self.jobs.values().filter_map(|job| job.wake_at).min();
        let round = self.nodes.round_timeout().filter(|_| !self.jobs.is_empty());
        [jobs, self.nodes_at, self.nodes.poll_timeout(), round].into_iter().flatten().min()
    }

    fn look_at(&mut self, name: JobName) {
        let count: usize = self.jobs.values().map(|job| job.instances.len()).sum();
        let Some(job) = self.jobs.get_mut(&name) else { return };
        let mut turn = Turn {
            now: self.now,
            seed: self.seed,
            may_replace: self.may_replace,
            room: INSTANCES_MAX.saturating_sub(count),
            last_revision: &mut self.last_revision,
            nodes: &mut self.nodes,
            actions: &mut self.actions,
            questions: &mut self.questions,
            events: &mut self.events,
            wake_at: None,
            is_unfinished: false,
        };
        reconcile(job, &mut turn);
        let is_unfinished = turn.is_unfinished;
        self.job_records.extend(job.changed_record().map(|record| (name.clone(), record)));
        if job.is_removed && job.instances.is_empty() && job.strays.is_empty() {
            self.jobs.remove(&name);
            self.events.push(JobEvent::JobRemoved { job: name });
        } else if is_unfinished {
            self.to_do.insert(name);
        }
    }

    fn with_job(
        &mut self,
        now: Instant,
        name: &JobName,
        change: impl FnOnce(&mut Job, &Nodes, &mut Moment<'_>),
    ) {
        self.now = now;
        let Some(job) = self.jobs.get_mut(name) else { return };
        let mut moment = Moment { now, seed: self.seed, events: &mut self.events };
        change(job, &self.nodes, &mut moment);
        self.to_do.insert(name.clone());
    }

    fn look_at_all(&mut self) {
        self.to_do.extend(self.jobs.keys().cloned());
    }
}

/// Which job an action is for.
fn action_job(action: &Action) -> Option<&JobName> {
    match action {
        Action::Record(record) | Action::Forget(record) => Some(&record.job),
        Action::Start { tag, .. } | Action::Stop { tag, .. } => Some(&tag.job),
        Action::List { .. } => None,
    }
}
