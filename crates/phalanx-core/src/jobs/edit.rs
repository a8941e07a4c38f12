//! Changes to job specs, and their history. Each change is conditional on the spec from which it was derived.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use phalanx_base::fields::{self, FieldError};
use phalanx_batch::internal::retain_artifacts;
use phalanx_consensus::StateError;
use phalanx_consensus::internal::StateFault;
use phalanx_node_core::internal::{RecordError, Write};
use phalanx_supervision::{InstanceRecord, JobName, JobSpec, UpdateState};
use serde::{Deserialize, Serialize};

use super::records::{self, HISTORY, INSTANCES, JOBS, LOCKS, StoredJob};
use super::{JobChangeError, Jobs};
use crate::log;

/// The number of versions that are kept of each job, including the current one.
const VERSIONS_MAX: usize = 10;

/// The format number that begins each value in the table of versions.
const VERSION_FORMAT: u8 = 1;

/// How long a change waits for the lock of [`Jobs::change`] before it breaks it, which makes that call fail.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// An error from [`Jobs::edit`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JobEditError {
    /// The change was rejected. Nothing has changed.
    #[error(transparent)]
    Rejected(#[from] JobChangeError),
    /// The change was not committed, or that is [unknown](StateError::Unknown).
    #[error(transparent)]
    State(StateError),
}

impl From<JobEditError> for JobChangeError {
    fn from(error: JobEditError) -> Self {
        match error {
            JobEditError::Rejected(error) => error,
            JobEditError::State(error) => Self::NotWritten(error.to_string()),
        }
    }
}

impl JobChangeError {
    #[doc(hidden)]
    #[must_use]
    pub fn state_fault(&self) -> Option<StateFault> {
        match self {
            Self::NotWritten(text) => StateFault::in_text(text),
            _ => None,
        }
    }
}

fn not_written(error: RecordError) -> JobEditError {
    match error {
        RecordError::State(error) => JobEditError::State(error),
        error => JobChangeError::NotWritten(error.to_string()).into(),
    }
}

/// A version of a job's spec, from [`Jobs::history`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobVersion {
    /// The spec, which includes its version number.
    pub spec: JobSpec,
    /// When the version was applied, in milliseconds since the Unix epoch. `None` if 0.1.12 or earlier did that.
    pub applied_unix_ms: Option<u64>,
    /// Why the update before it failed, if the cluster applied this version to revert that update.
    pub revert_reason: Option<String>,
}

/// Returns the spec of a job that exists and is not being removed.
fn current(name: &JobName, stored: Option<StoredJob>) -> Result<JobSpec, JobEditError> {
    unless_removing(name, stored)?.ok_or_else(|| JobChangeError::NotFound(name.clone()).into())
}

fn unless_removing(name: &JobName, stored: Option<StoredJob>) -> Result<Option<JobSpec>, JobEditError> {
    match stored {
        None => Ok(None),
        Some(StoredJob::Job(spec)) => Ok(Some(spec)),
        Some(StoredJob::Removing(_)) => Err(JobChangeError::BeingRemoved(name.clone()).into()),
    }
}

/// Decodes a job for a change. A damaged job can be replaced, but one that needs a later version cannot.
fn editable(value: &[u8]) -> Result<Option<StoredJob>, JobEditError> {
    match fields::decode(value) {
        Err(error @ FieldError::Unknown(_)) => Err(unsupported(&error)),
        decoded => Ok(decoded.ok()),
    }
}

fn unsupported(error: &FieldError) -> JobEditError {
    JobChangeError::NotWritten(format!("{error}; upgrade this control node")).into()
}

fn version_key(spec: &JobSpec) -> String {
    format!("{} {:020}", spec.name, spec.version)
}

fn encode_version(spec: &JobSpec, applied_unix_ms: Option<u64>, revert_reason: Option<String>) -> Bytes {
    records::encode(&(VERSION_FORMAT, JobVersion { spec: spec.clone(), applied_unix_ms, revert_reason }))
}

impl Jobs {
    /// Creates a job, or replaces the spec of the job with the same name. Returns the stored spec, whose
    /// versions are derived from the previous one. An unchanged spec keeps its version, unless it resumes a paused
    /// update. If the future is dropped, the change may or may not be applied.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected.
    pub async fn apply(&self, spec: JobSpec) -> Result<JobSpec, JobChangeError> {
        self.edit(&spec.name, |_| Ok(spec.clone())).await
    }

    /// [Applies](Self::apply) the spec that `edit` derives from the current one, which is `None` if the job does not
    /// exist. If another change comes first, `edit` is called again.
    ///
    /// # Errors
    /// Returns the error of `edit`, or a [`JobEditError`].
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn example(jobs: phalanx::Jobs, spec: phalanx::JobSpec) -> Result<(), Box<dyn std::error::Error>> {
    /// // Replace version 7, and no other.
    /// jobs.edit(&spec.name, |current| match current {
    ///     Some(current) if current.version == 7 => Ok(spec.clone()),
    ///     _ => Err(Box::<dyn std::error::Error>::from("the job has changed")),
    /// })
    /// .await?;
    /// # Ok(()) }
    /// ```
    pub async fn edit<E: From<JobEditError>>(
        &self,
        name: &JobName,
        mut edit: impl FnMut(Option<&JobSpec>) -> Result<JobSpec, E> + Send,
    ) -> Result<JobSpec, E> {
        let prepare = |stored, write| {
            let previous = unless_removing(name, stored)?;
            let spec = JobSpec { name: name.clone(), ..edit(previous.as_ref())? };
            Ok(self.replace(previous.as_ref(), spec, write)?)
        };
        self.update(name, prepare).await.map(|(spec, _)| spec)
    }

    /// Modifies a job's current spec with `change`, and [applies](Self::apply) the result. Other changes to the job
    /// wait meanwhile, so `change` must be quick.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected.
    pub async fn change(
        &self,
        name: &JobName,
        change: impl FnOnce(&mut JobSpec) + Send,
    ) -> Result<JobSpec, JobChangeError> {
        let key = name.as_str();
        let lock = |stored, write: Write| {
            Ok::<_, JobEditError>((Some(write.put(LOCKS, key, Bytes::new())), current(name, stored)?))
        };
        let (previous, lock) = self.update(name, lock).await?;
        let mut spec = previous.clone();
        change(&mut spec);
        let unlock = Write::new().if_revision(LOCKS, key, lock).delete(LOCKS, key);
        match self.replace(Some(&previous), JobSpec { name: name.clone(), ..spec }, unlock.clone()) {
            Ok((Some(write), spec)) => {
                Ok(self.0.records.commit(write).await.map(|_| spec).map_err(not_written)?)
            }
            unwritten => {
                // After an error, the next change breaks the lock.
                let _ = self.0.records.commit(unlock).await;
                Ok(unwritten?.1)
            }
        }
    }

    /// Restarts every instance of a job through a rolling update, without changing the task. A stopped job is
    /// started again.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected.
    pub async fn restart(&self, name: &JobName) -> Result<JobSpec, JobChangeError> {
        let prepare = |stored, write| {
            let previous = current(name, stored)?;
            let version = previous.version.saturating_add(1);
            let spec = JobSpec { version, task_version: version, stopped: false, ..previous.clone() };
            let write = self.admit(Some(&previous), &spec, write)?;
            Ok::<_, JobEditError>((Some(self.put(Some(&previous), &spec, None, write)), spec))
        };
        Ok(self.update(name, prepare).await?.0)
    }

    /// Reverts the job's update if it has failed and has auto-revert. The supervisor calls this at each poll.
    pub(super) async fn revert_if_due(&self, spec: &JobSpec) {
        let record = records::job_record(&self.0.records, &spec.name);
        let Some((reverted, why)) = record.and_then(|record| record.revert(spec)) else { return };
        let prepare = |stored, write| {
            let is_current = current(&spec.name, stored)? == *spec;
            Ok::<_, JobEditError>((
                is_current.then(|| self.put(Some(spec), &reverted, Some(why.clone()), write)),
                (),
            ))
        };
        if let Err(error) = self.update(&spec.name, prepare).await {
            log::debug!(job = %spec.name, %error, "cannot revert a failed update yet");
        }
    }

    /// Gives each instance that has failed permanently a new attempt, and resumes a paused update. Other
    /// instances are not affected.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected. After `NotWritten`, some instances may already
    /// have been retried.
    pub async fn retry(&self, name: &JobName) -> Result<JobSpec, JobChangeError> {
        let found = |current: Option<&JobSpec>| {
            current.cloned().ok_or_else(|| JobChangeError::NotFound(name.clone()))
        };
        let records = &self.0.records;
        records.catch_up().await.map_err(not_written)?;
        let spec = current(name, records::find(records, name))?;
        let retries = records.children(INSTANCES, name.as_str()).into_iter().filter_map(|(key, stored)| {
            let retried = postcard::from_bytes::<InstanceRecord>(&stored.value).ok()?.retried(&spec)?;
            let write = Write::new().if_revision(INSTANCES, &key, Some(stored.revision));
            let write = write.put(INSTANCES, &key, records::encode(&retried));
            // After a conflict, the instance has already been retried or deleted.
            Some(async {
                records
                    .commit(write)
                    .await
                    .err()
                    .filter(|error| *error != RecordError::Conflict)
                    .map_or(Ok(()), Err)
            })
        });
        try_join_all(retries.collect::<Vec<_>>()).await.map_err(not_written)?;
        self.edit(name, found).await
    }

    /// Removes a job. Its tasks are stopped in the background, and then its records are deleted.
    ///
    /// # Errors
    /// Returns [`JobChangeError`] if the change is rejected.
    pub async fn remove(&self, name: &JobName) -> Result<(), JobChangeError> {
        match self.mark_removed(name, true).await {
            // A full cluster state has no space for the record, but a removal must work in order to free space.
            Err(JobEditError::State(StateError::QuotaExceeded { .. })) => {
                Ok(self.mark_removed(name, false).await?)
            }
            result => Ok(result?),
        }
    }

    async fn mark_removed(&self, name: &JobName, is_recorded: bool) -> Result<(), JobEditError> {
        let prepare = |stored, write: Write| match stored {
            None => Err(JobEditError::from(JobChangeError::NotFound(name.clone()))),
            Some(StoredJob::Removing(_)) => Ok((None, ())),
            Some(StoredJob::Job(spec)) => {
                let write = if is_recorded { self.note_removal(name, write) } else { write };
                Ok((Some(write.put(JOBS, name.as_str(), StoredJob::Removing(spec).encode())), ()))
            }
        };
        self.update(name, prepare).await.map(drop)
    }

    /// Returns a job's spec from this node's copy, without loading its instances.
    #[doc(hidden)]
    #[must_use]
    pub fn current_spec(&self, name: &JobName) -> Option<JobSpec> {
        records::find(&self.0.records, name).map(|stored| stored.spec().clone())
    }

    /// Returns the last ten versions of a job from this node's copy, newest first. The first is the current one.
    #[must_use]
    pub fn history(&self, name: &JobName) -> Vec<JobVersion> {
        let Some(stored) = records::find(&self.0.records, name) else { return Vec::new() };
        let decode = |value: &[u8]| match fields::decode::<(u8, JobVersion)>(value) {
            Ok((VERSION_FORMAT, version)) => Some(version),
            _ => None,
        };
        let versions = self.0.records.children(HISTORY, name.as_str()).into_iter().rev();
        let mut versions: Vec<_> = versions.filter_map(|(_, record)| decode(&record.value)).collect();
        // Version 0.1.12 changed a job without touching its history.
        let spec = stored.spec();
        versions.retain(|known| known.spec.version < spec.version || known.spec == *spec);
        if versions.first().is_none_or(|newest| newest.spec != *spec) {
            versions.insert(0, JobVersion { spec: spec.clone(), applied_unix_ms: None, revert_reason: None });
        }
        versions
    }

    /// Returns the write that makes `spec` the successor of `previous`, unless that would change nothing, and the
    /// spec that is then current.
    fn replace(
        &self,
        previous: Option<&JobSpec>,
        spec: JobSpec,
        write: Write,
    ) -> Result<(Option<Write>, JobSpec), JobEditError> {
        let (version, task_version) =
            previous.map_or((1, 1), |previous| (previous.version, previous.task_version));
        let mut spec = JobSpec { version, task_version, ..spec };
        if let Some(previous) = previous {
            spec = spec.with_owner(previous.owner());
            if spec == *previous && !matches!(self.update_of(previous), Some(UpdateState::Paused { .. })) {
                return Ok((None, spec));
            }
            spec = spec.after(previous);
        }
        spec.check().map_err(JobChangeError::from)?;
        spec.preferences.job_fields.check().map_err(|error| unsupported(&error))?;
        let before = previous.map_or(&[][..], |previous| &previous.body);
        let write = retain_artifacts(&self.0.records, before, &spec.body, write)
            .map_err(JobChangeError::NotWritten)?;
        let write = self.admit(previous, &spec, write)?;
        Ok((Some(self.put(previous, &spec, None, write)), spec))
    }

    fn admit(
        &self,
        previous: Option<&JobSpec>,
        spec: &JobSpec,
        write: Write,
    ) -> Result<Write, JobChangeError> {
        let admitted = super::quotas::admit(&self.0.records, previous, spec, write);
        admitted.map_err(|error| JobChangeError::NotWritten(error.to_string()))
    }

    /// Adds a new version of a job to `write`, and drops the oldest ones. `why` is the reason for a revert.
    fn put(
        &self,
        previous: Option<&JobSpec>,
        spec: &JobSpec,
        why: Option<String>,
        mut write: Write,
    ) -> Write {
        let name = spec.name.as_str();
        let known = self.0.records.children(HISTORY, name).into_iter().map(|(key, _)| key);
        let mut keys: Vec<String> = known.collect();
        if let Some(previous) = previous.filter(|previous| !keys.contains(&version_key(previous))) {
            keys.push(version_key(previous));
            write = write.put(HISTORY, &version_key(previous), encode_version(previous, None, None));
        }
        let kept = if previous.is_some() { VERSIONS_MAX - 1 } else { 0 };
        let write = keys.iter().rev().skip(kept).fold(write, |write, key| write.delete(HISTORY, key));
        let version = encode_version(spec, Some(self.0.wall_clock.unix_ms()), why);
        write.put(JOBS, name, StoredJob::Job(spec.clone()).encode()).put(HISTORY, &version_key(spec), version)
    }

    /// Commits the write that `prepare` derives from the stored job, if there is one, and starts again if the job has
    /// changed meanwhile. `prepare` extends a write that has the conditions. Returns its value and the revision.
    async fn update<T, E: From<JobEditError>>(
        &self,
        name: &JobName,
        mut prepare: impl FnMut(Option<StoredJob>, Write) -> Result<(Option<Write>, T), E>,
    ) -> Result<(T, Option<u64>), E> {
        let records = &self.0.records;
        let key = name.as_str();
        loop {
            records.catch_up().await.map_err(not_written)?;
            let admission = self.0.releases.admit_service_work().await;
            let admission = admission
                .map_err(|error| JobEditError::from(JobChangeError::NotWritten(error.to_string())))?;

            if let Some(expired) = records::wait_for_release(records, LOCKS, key, LOCK_TIMEOUT).await {
                match records
                    .commit(Write::new().if_revision(LOCKS, key, Some(expired)).delete(LOCKS, key))
                    .await
                {
                    Ok(_) | Err(RecordError::Conflict | RecordError::State(StateError::Unknown)) => continue,
                    Err(error) => return Err(not_written(error).into()),
                }
            }
            let stored = records.get(JOBS, key);
            let write = Write::new().if_revision(JOBS, key, stored.as_ref().map(|stored| stored.revision));
            let write = admission.guard(write.if_revision(LOCKS, key, None));
            let (write, value) = prepare(stored.map_or(Ok(None), |stored| editable(&stored.value))?, write)?;
            let Some(write) = write else { return Ok((value, None)) };
            match records.commit(write).await {
                Ok(revision) => return Ok((value, Some(revision))),
                Err(RecordError::Conflict) => {}
                Err(error) => return Err(not_written(error).into()),
            }
        }
    }
}
