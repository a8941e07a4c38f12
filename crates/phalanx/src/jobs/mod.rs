//! Jobs: tasks that the cluster keeps at the number that was asked for.
//!
//! What was asked for, and what became of it, stands in the metadata of all control nodes; each job is supervised by one of
//! them, and by another one when that is lost.

mod acting;
mod placed;
mod records;
mod supervising;
mod workers;

use std::sync::Arc;

use phalanx_base::Entropy;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{ControlService, EncodedTask, JobClass, PayloadError};
use phalanx_membership::ClusterView;
use phalanx_placement::Class;
use phalanx_supervision::{
    Count, InstanceRecord, JobName, JobSpec, JobState, JobStatus, SpecError, UpdateState,
};
use tokio::sync::{mpsc, watch};

use crate::data::DataSets;
use crate::event::event_log::EventLog;
use crate::shared::cluster::Ownership;
use crate::shared::metadata::{MetadataHandle, SetError};
use crate::shared::passports::KnownPassports;
pub(crate) use placed::placed_on;
use records::Stored;
pub(crate) use records::TABLES;
pub(crate) use supervising::{Supervising, is_supervised_by};

/// How many workers that will not come back wait to be forgotten.
const FORGOTTEN_MAX: usize = 64;

/// A job as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// What was asked for.
    pub spec: JobSpec,
    /// Its instances, in the order of their names, as its supervisor has written them down last.
    pub instances: Vec<InstanceRecord>,
    /// Whether it was removed, and its tasks are about to end.
    pub is_being_removed: bool,
}

impl Job {
    /// How many of its instances run.
    #[must_use]
    pub fn running(&self) -> usize {
        let runs = |record: &&InstanceRecord| record.state == phalanx_supervision::InstanceState::Running;
        self.instances.iter().filter(runs).count()
    }

    /// How many there are to be; `None` for one on each matching node.
    #[must_use]
    pub fn desired(&self) -> Option<u32> {
        match self.spec.count {
            _ if self.spec.stopped => Some(0),
            Count::Exactly(count) => Some(count),
            Count::PerNode => None,
        }
    }

    /// The job's status by its records. [`Jobs::state`] is more precise.
    #[must_use]
    pub fn status(&self) -> JobStatus {
        JobState::of(&self.spec, &self.instances, None).into()
    }
}

/// Why a job was not changed. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobChangeError {
    /// There is no such job.
    #[error("there is no job {0}")]
    NotFound(JobName),
    /// It was removed, and its tasks have not ended yet.
    #[error("job {0} was removed, and its tasks end: wait until it is gone, or take another name")]
    BeingRemoved(JobName),
    /// It cannot be.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// It cannot be written down: too large, or the metadata of this node is full, or its clock is far behind.
    #[error("the job cannot be written down: {0}")]
    NotWritten(String),
}

impl From<SetError> for JobChangeError {
    fn from(error: SetError) -> Self {
        Self::NotWritten(error.to_string())
    }
}

/// The jobs of a cluster, by any control node. Cheap to clone.
///
/// A change is written here and reaches the other control nodes a moment later; two changes of one job at one time at two
/// control nodes leave the later one.
#[derive(Clone)]
pub struct Jobs(Arc<Inner>);

struct Inner {
    metadata: MetadataHandle,
    view: watch::Receiver<Arc<ClusterView>>,
    forgotten: mpsc::Sender<phalanx_base::NodeId>,
}

/// Why a task that cannot travel makes no job. What does not encode has no length that would fit.
fn unsendable(job: &JobName, error: &PayloadError) -> SpecError {
    if let PayloadError::TooLarge { bytes, .. } = error {
        return SpecError::Body { length: *bytes };
    }
    tracing::error!(%job, "a job cannot be made: {error}");
    SpecError::Body { length: usize::MAX }
}

/// What supervising needs of a control node.
pub(crate) struct Surroundings {
    pub(crate) service: ControlService,
    pub(crate) ownership: watch::Receiver<Ownership>,
    pub(crate) view: watch::Receiver<Arc<ClusterView>>,
    pub(crate) log: EventLog,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) data: DataSets,
}

impl Jobs {
    /// The jobs of a cluster, and the work of supervising this node's share of them.
    pub(crate) fn new(
        metadata: MetadataHandle,
        around: Surroundings,
        passports: Arc<KnownPassports>,
    ) -> (Self, Supervising) {
        let (forgotten, forgets) = mpsc::channel(FORGOTTEN_MAX);
        let view = around.view.clone();
        let supervising = Supervising::new(metadata.clone(), around, passports, forgets);
        (Self(Arc::new(Inner { metadata, view, forgotten })), supervising)
    }

    /// A job of a class, with the usual policies: change what should be otherwise, then [`apply`](Self::apply) it. Among these, what runs
    /// at a worker that is lost is waited for, and started elsewhere only where [`JobSpec::on_lost`] says so.
    ///
    /// # Errors
    /// [`SpecError`] when the task is too large for a job, or cannot travel: the log names the type and the likely cause then, as
    /// [`check_payload`](crate::check_payload) does.
    pub fn spec<C: JobClass>(name: JobName, task: &C::Task, count: Count) -> Result<JobSpec, SpecError> {
        let body = EncodedTask::<C>::new(task).map_err(|error| unsendable(&name, &error))?.into_body();
        let class = Class { name: C::NAME.to_owned(), version: C::VERSION };
        let spec = JobSpec::new(name, class, body, count);
        spec.check()?;
        Ok(spec)
    }

    /// What the tasks of a job start with, as [`spec`](Self::spec) was given it; `None` where the job is of another class, or of another
    /// version of it.
    #[must_use]
    pub fn body<C: JobClass>(spec: &JobSpec) -> Option<C::Task> {
        let is_it = spec.class.name == C::NAME && spec.class.version == C::VERSION;
        postcard::from_bytes(&spec.body).ok().filter(|_| is_it)
    }

    /// The task of an instance's present attempt, by the name that its worker knows it by; `None` while it has none.
    #[must_use]
    pub fn task(record: &InstanceRecord) -> Option<TaskId> {
        acting::task_of(record.place.as_ref()?.task.as_ref()?)
    }

    /// Makes a job, or changes the one of that name to this; what its versions are follows from what is there. Says what was
    /// written. Dropping the future may leave it done or not.
    ///
    /// # Errors
    /// [`JobChangeError`]; nothing has changed.
    pub async fn apply(&self, spec: JobSpec) -> Result<JobSpec, JobChangeError> {
        let spec = match self.stored(&spec.name).await {
            Some(Stored::Removing(_)) => return Err(JobChangeError::BeingRemoved(spec.name)),
            Some(Stored::Job(previous)) => spec.after(&previous),
            None => JobSpec { version: 1, task_version: 1, ..spec },
        };
        self.write(spec).await
    }

    async fn write(&self, spec: JobSpec) -> Result<JobSpec, JobChangeError> {
        spec.check()?;
        self.0.metadata.set(records::job_key(&spec.name), Stored::Job(spec.clone()).encode()).await?;
        Ok(spec)
    }

    /// Changes one thing of a job, as [`apply`](Self::apply) does.
    ///
    /// # Errors
    /// [`JobChangeError`]; nothing has changed.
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

    /// Runs every instance again, as a rolling update to an unchanged task. It also starts a stopped job.
    ///
    /// # Errors
    /// [`JobChangeError`]; nothing has changed.
    pub async fn restart(&self, name: &JobName) -> Result<JobSpec, JobChangeError> {
        let spec = self.current(name).await?;
        let version = spec.version.saturating_add(1);
        self.write(JobSpec { version, task_version: version, stopped: false, ..spec }).await
    }

    /// Gives each instance that has failed for good a new attempt, and resumes a paused update. Other instances are not affected.
    ///
    /// # Errors
    /// [`JobChangeError`]. After `NotWritten`, some instances may have been retried.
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

    /// Removes a job: its tasks are stopped, and then it is forgotten.
    ///
    /// # Errors
    /// [`JobChangeError`]; nothing has changed.
    pub async fn remove(&self, name: &JobName) -> Result<(), JobChangeError> {
        match self.stored(name).await {
            None => Err(JobChangeError::NotFound(name.clone())),
            Some(Stored::Removing(_)) => Ok(()),
            Some(Stored::Job(spec)) => {
                Ok(self.0.metadata.set(records::job_key(name), Stored::Removing(spec).encode()).await?)
            }
        }
    }

    /// Every job, in the order of their names, as this control node knows them.
    pub async fn list(&self) -> Vec<Job> {
        let (jobs, mut instances) = records::read(&self.0.metadata).await;
        let with_instances = |(name, stored): (JobName, Stored)| {
            let (spec, is_being_removed) = match stored {
                Stored::Job(spec) => (spec, false),
                Stored::Removing(spec) => (spec, true),
            };
            let mut instances = instances.remove(&name).unwrap_or_default();
            instances.sort_by(|a, b| a.instance.cmp(&b.instance));
            Job { spec, instances, is_being_removed }
        };
        jobs.into_iter().map(with_instances).collect()
    }

    /// One job, as this control node knows it.
    pub async fn job(&self, name: &JobName) -> Option<Job> {
        self.list().await.into_iter().find(|job| job.spec.name == *name)
    }

    /// The state of a job, including that of its rolling update.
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

    /// The state of a job's rolling update; `None` if there is none, or it has completed.
    pub async fn update_state(&self, job: &Job) -> Option<UpdateState> {
        let value = self.0.metadata.value(records::job_record_key(&job.spec.name)).await?;
        records::decode_job_record(&value)?.update(&job.spec)
    }

    /// Changes whenever this control node has learnt anything of jobs.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.metadata.changes()
    }

    /// A worker will not come back: what ran there is lost for good.
    pub(crate) fn forget(&self, worker: phalanx_base::NodeId) {
        // A wish that finds no room is repeated by the person whose it is.
        let _ = self.0.forgotten.try_send(worker);
    }

    /// The spec of a job that may be changed.
    async fn current(&self, name: &JobName) -> Result<JobSpec, JobChangeError> {
        match self.stored(name).await {
            None => Err(JobChangeError::NotFound(name.clone())),
            Some(Stored::Removing(_)) => Err(JobChangeError::BeingRemoved(name.clone())),
            Some(Stored::Job(spec)) => Ok(spec),
        }
    }

    async fn stored(&self, name: &JobName) -> Option<Stored> {
        records::find(&self.0.metadata, name).await
    }
}
