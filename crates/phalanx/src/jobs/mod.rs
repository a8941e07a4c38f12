//! Jobs: declarations that the cluster keeps a number of tasks running.
//!
//! Job specs and the state of their instances are in the metadata that all control nodes share. One control
//! node supervises each job, and another takes over if it fails.

mod missing_tasks;
mod records;
mod service;
mod supervisor;
mod task_calls;
mod workers;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{EncodedTask, JobClass, PayloadError};
use phalanx_membership::ClusterView;
use phalanx_node::internal::{MetadataHandle, Owned, SetError};
use phalanx_placement::Class;
use phalanx_supervision::{
    Count, InstanceRecord, JobName, JobSpec, JobState, JobStatus, SpecError, UpdateState,
};
use tokio::sync::watch;

use crate::event::event_log::EventLog;

pub(crate) use missing_tasks::placed_on;
use records::StoredJob;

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

/// An error from changing a job. Nothing has changed.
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
    /// The job cannot be written to the metadata, because it is too large, this node's metadata is full, or
    /// this node's clock is far behind.
    #[error("cannot write the job to the cluster metadata: {0}")]
    NotWritten(String),
}

impl From<SetError> for JobChangeError {
    fn from(error: SetError) -> Self {
        Self::NotWritten(error.to_string())
    }
}

/// A handle for managing the cluster's jobs through any control node. Cheap to clone.
///
/// A change is written on this node and reaches the other control nodes shortly afterwards. Of two concurrent
/// changes to a job, the later one wins.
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

// The released type has these traits. A panic cannot leave the handle's channels in an inconsistent state.
impl UnwindSafe for Jobs {}
impl RefUnwindSafe for Jobs {}

struct Inner {
    metadata: MetadataHandle,
    view: watch::Receiver<Arc<ClusterView>>,
    owned: Owned<JobName>,
    log: EventLog,
}

/// Converts a failure to serialize a job's task input into a [`SpecError`]. Failures other than the size
/// limit are logged, and reported as an unbounded length.
fn payload_to_spec_error(job: &JobName, error: &PayloadError) -> SpecError {
    if let PayloadError::TooLarge { bytes, .. } = error {
        return SpecError::Body { length: *bytes };
    }
    tracing::error!(%job, "cannot create the job: {error}");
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

    /// Creates a job, or replaces the spec of the job with the same name. Returns the stored spec, whose
    /// versions are derived from the previous one. If the future is dropped, the change may or may not be
    /// applied.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected. Nothing has changed in that case.
    pub async fn apply(&self, spec: JobSpec) -> Result<JobSpec, JobChangeError> {
        let spec = match self.stored(&spec.name).await {
            Some(StoredJob::Removing(_)) => return Err(JobChangeError::BeingRemoved(spec.name)),
            Some(StoredJob::Job(previous)) => spec.after(&previous),
            None => JobSpec { version: 1, task_version: 1, ..spec },
        };
        self.write(spec).await
    }

    async fn write(&self, spec: JobSpec) -> Result<JobSpec, JobChangeError> {
        spec.check()?;
        self.0.metadata.set(records::job_key(&spec.name), StoredJob::Job(spec.clone()).encode()).await?;
        Ok(spec)
    }

    /// Modifies a job's current spec with `change`, and [applies](Self::apply) the result.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected. Nothing has changed in that case.
    pub async fn change(
        &self,
        name: &JobName,
        change: impl FnOnce(&mut JobSpec) + Send,
    ) -> Result<JobSpec, JobChangeError> {
        let mut spec = self.current(name).await?;
        change(&mut spec);
        spec.name = name.clone();
        self.apply(spec).await
    }

    /// Restarts every instance of a job through a rolling update, without changing the task. A stopped job is
    /// started again.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected. Nothing has changed in that case.
    pub async fn restart(&self, name: &JobName) -> Result<JobSpec, JobChangeError> {
        let spec = self.current(name).await?;
        let version = spec.version.saturating_add(1);
        self.write(JobSpec { version, task_version: version, stopped: false, ..spec }).await
    }

    /// Gives each instance that has failed permanently a new attempt, and resumes a paused update. Other
    /// instances are not affected.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected. After `NotWritten`, some instances may already
    /// have been retried.
    pub async fn retry(&self, name: &JobName) -> Result<JobSpec, JobChangeError> {
        let spec = self.current(name).await?;
        let instances = self.job(name).await.map(|job| job.instances).unwrap_or_default();
        for record in instances.iter().filter_map(|record| record.retried(&spec)) {
            self.0
                .metadata
                .set(records::instance_key(name, &record.instance), records::encode(&record))
                .await?;
        }
        self.change(name, |_| {}).await
    }

    /// Removes a job. Its tasks are stopped in the background, and then its records are deleted.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected. Nothing has changed in that case.
    pub async fn remove(&self, name: &JobName) -> Result<(), JobChangeError> {
        match self.stored(name).await {
            None => Err(JobChangeError::NotFound(name.clone())),
            Some(StoredJob::Removing(_)) => Ok(()),
            Some(StoredJob::Job(spec)) => {
                Ok(self.0.metadata.set(records::job_key(name), StoredJob::Removing(spec).encode()).await?)
            }
        }
    }

    /// Returns every job in this node's metadata, sorted by name.
    pub async fn list(&self) -> Vec<Job> {
        let (jobs, mut instances) = records::read(&self.0.metadata).await;
        let with_instances = |(name, stored): (JobName, StoredJob)| {
            let (spec, is_being_removed) = match stored {
                StoredJob::Job(spec) => (spec, false),
                StoredJob::Removing(spec) => (spec, true),
            };
            let mut instances = instances.remove(&name).unwrap_or_default();
            instances.sort_by(|a, b| a.instance.cmp(&b.instance));
            Job { spec, instances, is_being_removed }
        };
        jobs.into_iter().map(with_instances).collect()
    }

    /// Returns the named job from this node's metadata, if it exists.
    pub async fn job(&self, name: &JobName) -> Option<Job> {
        self.list().await.into_iter().find(|job| job.spec.name == *name)
    }

    /// Returns the state of a job, taking its rolling update into account.
    pub async fn state(&self, job: &Job) -> JobState {
        if job.is_being_removed {
            return JobState::Removing;
        }
        match JobState::of(&job.spec, &job.instances, self.update_state(job).await.as_ref()) {
            ended @ (JobState::Complete | JobState::Failed | JobState::Stopped) => ended,
            _ if !self.0.view.borrow().majority => JobState::Unknown,
            state => state,
        }
    }

    /// Returns the state of a job's rolling update, or `None` if there is none or it has completed.
    pub async fn update_state(&self, job: &Job) -> Option<UpdateState> {
        let value = self.0.metadata.value(records::job_record_key(&job.spec.name)).await?;
        records::decode_job_record(&value)?.update(&job.spec)
    }

    /// Returns a watch that is notified whenever this node's job metadata may have changed.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.metadata.changes()
    }

    /// Returns the current spec of a job. Fails if the job does not exist or is being removed.
    async fn current(&self, name: &JobName) -> Result<JobSpec, JobChangeError> {
        match self.stored(name).await {
            None => Err(JobChangeError::NotFound(name.clone())),
            Some(StoredJob::Removing(_)) => Err(JobChangeError::BeingRemoved(name.clone())),
            Some(StoredJob::Job(spec)) => Ok(spec),
        }
    }

    async fn stored(&self, name: &JobName) -> Option<StoredJob> {
        records::find(&self.0.metadata, name).await
    }
}
