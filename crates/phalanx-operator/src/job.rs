//! The protocol types for job lists and job details.

use phalanx::{Attempt, InstanceName, InstanceRecord, InstanceState, Job, JobName, JobSpec, JobState};
use phalanx_base::sorted::SharedSort;
use serde::{Deserialize, Serialize};

use crate::limits::PAGE_BYTES_MAX;

/// The summary of a job in a job list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobLine {
    /// The job's name.
    pub name: JobName,
    /// The version of the job's spec, which increases with each change.
    pub version: u64,
    /// The job class of the job's tasks, as `name/version`.
    pub class: String,
    /// The desired number of instances, or `None` for one on each matching node.
    pub desired: Option<u32>,
    /// The number of running instances.
    pub running: u32,
    /// The job's state as a keyword, such as `placed`.
    pub status: String,
}

/// The spec, state and instances of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetails {
    /// The job's current spec.
    pub spec: JobSpec,
    /// The job's state as a keyword, such as `placed`.
    pub status: String,
    /// The job's instances, sorted by name and truncated to fit in one reply.
    pub instances: Vec<InstanceRecord>,
    /// The number of instances that did not fit in `instances`.
    pub more: u32,
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Returns the job's state according to its records alone, ignoring any rolling update. The request handler
/// later replaces this with a state that accounts for the update.
fn status(job: &Job) -> String {
    let state =
        if job.is_being_removed { JobState::Removing } else { JobState::of(&job.spec, &job.instances, None) };
    state.to_string()
}

/// Adds a record in the state `Pending` for each of the job's numbered instances that has never been assigned
/// to a worker.
fn with_unplaced(job: &mut Job) {
    let is_recorded =
        |name: &InstanceName| job.instances.binary_search_by(|record| record.instance.cmp(name)).is_ok();
    let wanted = job.desired().filter(|_| !job.is_being_removed).unwrap_or(0);
    let pending = |instance| InstanceRecord {
        job: job.spec.name.clone(),
        instance,
        attempt: Attempt::FIRST,
        revision: 0,
        state: InstanceState::Pending,
        task_version: 0,
        place: None,
        failures: 0,
        replaces_lost: false,
        ended: Vec::new(),
    };
    let unplaced: Vec<_> =
        (0..wanted).map(InstanceName::Index).filter(|name| !is_recorded(name)).map(pending).collect();
    job.instances.extend(unplaced);
    job.instances.shared_sort_by(|a, b| a.instance.cmp(&b.instance));
}

impl From<&Job> for JobLine {
    fn from(job: &Job) -> Self {
        Self {
            name: job.spec.name.clone(),
            version: job.spec.version,
            class: format!("{}/{}", job.spec.class.name, job.spec.class.version),
            desired: job.desired(),
            running: count(job.running()),
            status: status(job),
        }
    }
}

impl From<Job> for JobDetails {
    fn from(mut job: Job) -> Self {
        let status = status(&job);
        with_unplaced(&mut job);
        let all = job.instances.len();
        let mut bytes = 0;
        let fits = |record: &InstanceRecord| {
            bytes += postcard::to_vec(record).map_or(0, |encoded| encoded.len());
            bytes <= PAGE_BYTES_MAX
        };
        let instances: Vec<InstanceRecord> = job.instances.into_iter().take_while(fits).collect();
        Self { spec: job.spec, status, more: count(all - instances.len()), instances }
    }
}
