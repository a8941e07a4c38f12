//! Services: tasks that the cluster keeps running, with restarts and rolling updates.
//!
//! A job keeps a number of tasks running. [`Control::jobs`] returns [`Jobs`], which applies a [`JobSpec`] and reports
//! the current state of each [`Job`]. Specs and instances are in the cluster state. One control node supervises each
//! job, and another takes over if it fails.
//!
//! - Discovery of jobs with ports: [`Services`], [`ServiceInfo`], [`ServiceEndpoint`], [`ServiceWatch`].
//! - Specification: [`JobName`], [`Count`], [`RestartPolicy`], [`RestartWhen`], [`LostPolicy`], [`UpdatePolicy`].
//! - Job state: [`JobVersion`], [`JobState`], [`JobStatus`], [`UpdateState`], [`JobEvent`].
//! - Instances (the tasks of a job) and attempts (each start of an instance): [`InstanceRecord`], [`InstanceName`],
//!   [`InstanceState`], [`Instance`], [`Attempt`], [`EndedAttempt`], [`Tag`].
//! - Errors: [`JobChangeError`], [`JobEditError`], [`SpecError`], [`NameError`], [`InstanceError`].
//!
//! [`Control::jobs`]: crate::Control::jobs

mod artifacts;
mod capacity;
mod claims;
mod edit;
mod missing_tasks;
mod quotas;
mod removals;
mod service;
mod supervisor;
mod task_calls;
#[cfg(test)]
mod worker_feed_tests;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use futures_util::future::AbortHandle;
use phalanx_base::sorted::SharedSort;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{EncodedTask, JobClass, PayloadError};
use phalanx_membership::ClusterView;
use phalanx_node_core::WallClock;
use phalanx_node_core::internal::{Owned, Records, Releases};
use phalanx_orchestrator::{leases, records, workers};
use phalanx_placement::Class;
use tokio::sync::watch;

use crate::event::event_log::EventLog;
use crate::log;

pub(crate) use artifacts::TABLES;
pub use edit::{JobEditError, JobVersion};
pub(crate) use missing_tasks::placed_on;
use records::StoredJob;

#[doc(inline)]
pub use phalanx_jobs::wire::{Instance, InstanceError};
#[doc(inline)]
pub use phalanx_orchestrator::{ServiceEndpoint, ServiceInfo, ServiceWatch, Services};
#[doc(inline)]
pub use phalanx_supervision::{
    Attempt, Count, EndedAttempt, InstanceName, InstanceRecord, InstanceState, JobEvent, JobName, JobSpec,
    JobState, JobStatus, LostPolicy, NameError, RestartPolicy, RestartWhen, SpecError, Tag, UpdatePolicy,
    UpdateState,
};

/// A snapshot of a job's spec and instances.
///
/// # Examples
///
/// ```
/// # async fn example(control: phalanx::Control) -> Result<(), Box<dyn std::error::Error>> {
/// let job = control.jobs().job(&"shop/orders".parse()?).await.ok_or("no such job")?;
/// println!("{}: {} instances are running", job.spec.name, job.running());
/// for record in &job.instances {
///     println!("instance {}: {:?}", record.instance, record.state);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The job's definition.
    pub spec: JobSpec,
    /// The job's instances as its supervisor last recorded them, sorted by name.
    pub instances: Vec<InstanceRecord>,
    /// Whether the job has been removed and is waiting for its tasks to end.
    pub is_being_removed: bool,
}

impl Job {
    /// Returns the number of running instances.
    #[must_use]
    pub fn running(&self) -> usize {
        let runs = |record: &&InstanceRecord| record.state == phalanx_supervision::InstanceState::Running;
        self.instances.iter().filter(runs).count()
    }

    /// Returns the desired number of instances, or `None` if the job runs one on each matching node.
    #[must_use]
    pub fn desired(&self) -> Option<u32> {
        match self.spec.count {
            _ if self.spec.stopped => Some(0),
            Count::Exactly(count) => Some(count),
            Count::PerNode => None,
        }
    }

    /// Returns the job's status, derived from its instance records. [`Jobs::state`] is more precise.
    #[must_use]
    pub fn status(&self) -> JobStatus {
        JobState::of(&self.spec, &self.instances, None).into()
    }
}

/// An error from changing a job. Nothing has changed, unless [`NotWritten`](Self::NotWritten) says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobChangeError {
    /// The job does not exist.
    #[error("there is no job {0}")]
    NotFound(JobName),
    /// The job has been removed, but its tasks have not ended yet.
    #[error("job {0} is being removed: wait until its tasks have ended, or use another name")]
    BeingRemoved(JobName),
    /// The job spec is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// The change was not confirmed, for example because the cluster has no quorum. If the quorum was lost during the
    /// write, the text says that the change may have taken effect. [`Jobs::edit`] returns that as a type.
    #[error("cannot write the job: {0}")]
    NotWritten(String),
}

/// A handle for managing the cluster's jobs through any control node. Cheap to clone.
///
/// A change returns once it is durable, and never undoes a concurrent one. It needs a quorum of the control nodes.
/// Reads return this node's copy, which has all changes made through this node, and gets the others shortly afterwards.
///
/// # Examples
///
/// ```
/// use phalanx::{Count, Jobs, job_class};
///
/// job_class! { struct Consumer = "consumer", version 1 { task: String => () } }
///
/// # async fn example(control: phalanx::Control) -> Result<(), Box<dyn std::error::Error>> {
/// // Keep three consumers of the queue `orders` running.
/// let spec = Jobs::spec::<Consumer>("shop/orders".parse()?, &"orders".to_owned(), Count::Exactly(3))?;
/// let jobs = control.jobs();
/// let name = jobs.apply(spec).await?.name;
///
/// // Later, scale the job to five instances, and finally remove it.
/// jobs.change(&name, |spec| spec.count = Count::Exactly(5)).await?;
/// jobs.remove(&name).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Jobs(Arc<Inner>);

phalanx_base::opaque_debug!(Jobs);

// The released type has these traits. A panic cannot leave the handle's channels in an inconsistent state.
impl UnwindSafe for Jobs {}
impl RefUnwindSafe for Jobs {}

struct Inner {
    records: Records,
    releases: Releases,
    wall_clock: Arc<dyn WallClock>,
    view: watch::Receiver<Arc<ClusterView>>,
    owned: Owned<JobName>,
    log: EventLog,
}

/// Cancels an operation when dropped.
struct CancelOnDrop(AbortHandle);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Converts a failure to serialize a job's task input into a [`SpecError`]. Failures other than the size
/// limit are logged, and reported as an unbounded length.
fn payload_to_spec_error(job: &JobName, error: &PayloadError) -> SpecError {
    if let PayloadError::TooLarge { bytes, .. } = error {
        return SpecError::Body { length: *bytes };
    }
    log::error!(%job, "cannot create the job: {error}");
    SpecError::Body { length: usize::MAX }
}

impl Jobs {
    /// Returns a spec for a job of class `C` with the default policies. Adjust it as needed, then
    /// [`apply`](Self::apply) it. By default, the job waits for a lost worker to return, and replaces its
    /// tasks only if [`JobSpec::on_lost`] allows it.
    ///
    /// # Errors
    /// Returns [`SpecError`] if the task input is too large for a job or cannot be serialized. In the latter
    /// case, the type and the likely cause are logged, as in [`check_payload`](crate::check_payload).
    pub fn spec<C: JobClass>(name: JobName, task: &C::Task, count: Count) -> Result<JobSpec, SpecError> {
        let body =
            EncodedTask::<C>::new(task).map_err(|error| payload_to_spec_error(&name, &error))?.into_body();
        let class = Class { name: C::NAME.to_owned(), version: C::VERSION };
        let spec = JobSpec::new(name, class, body, count);
        spec.check()?;
        Ok(spec)
    }

    /// Decodes the task input that was passed to [`spec`](Self::spec). Returns `None` if the job's class name
    /// or class version differs from that of `C`.
    #[must_use]
    pub fn body<C: JobClass>(spec: &JobSpec) -> Option<C::Task> {
        let is_same_class = spec.class.name == C::NAME && spec.class.version == C::VERSION;
        postcard::from_bytes(&spec.body).ok().filter(|_| is_same_class)
    }

    /// Returns the ID of the task of an instance's current attempt, or `None` if it has no task.
    #[must_use]
    pub fn task(record: &InstanceRecord) -> Option<TaskId> {
        task_calls::task_of(record.place.as_ref()?.task.as_ref()?)
    }

    /// Returns every job in this node's copy, sorted by name.
    pub async fn list(&self) -> Vec<Job> {
        records::jobs(&self.0.records).map(|stored| self.with_instances(stored)).collect()
    }

    /// Returns the named job from this node's copy, if it exists.
    pub async fn job(&self, name: &JobName) -> Option<Job> {
        records::find(&self.0.records, name).map(|stored| self.with_instances(stored))
    }

    fn with_instances(&self, stored: StoredJob) -> Job {
        let is_being_removed = matches!(stored, StoredJob::Removing(_));
        let (StoredJob::Job(spec) | StoredJob::Removing(spec)) = stored;
        let mut instances = records::instances(&self.0.records, &spec.name);
        instances.shared_sort_by(|a, b| a.instance.cmp(&b.instance));
        Job { spec, instances, is_being_removed }
    }

    /// Returns the state of a job, taking its rolling update into account.
    pub async fn state(&self, job: &Job) -> JobState {
        if job.is_being_removed {
            return JobState::Removing;
        }
        let status = *self.0.records.status().borrow();
        match JobState::of(&job.spec, &job.instances, self.update_of(&job.spec).as_ref()) {
            ended @ (JobState::Complete | JobState::Failed | JobState::Stopped) => ended,
            _ if !self.0.view.borrow().majority || (status.has_settled && !status.has_quorum) => {
                JobState::Unknown
            }
            state => state,
        }
    }

    /// Returns the state of a job's rolling update, or `None` if there is none or it has completed.
    pub async fn update_state(&self, job: &Job) -> Option<UpdateState> {
        self.update_of(&job.spec)
    }

    /// Returns the version of a job that restarts and reverts use until its update has completed.
    #[doc(hidden)]
    #[must_use]
    pub fn stable_spec(&self, name: &JobName) -> Option<JobSpec> {
        records::job_record(&self.0.records, name)?.stable().cloned()
    }

    fn update_of(&self, spec: &JobSpec) -> Option<UpdateState> {
        records::job_record(&self.0.records, &spec.name)?.update(spec)
    }

    /// Returns a watch that is notified whenever this node's copy of the jobs may have changed.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.records.changes()
    }
}
