//! Handlers that list, describe and change jobs.

use phalanx::{JobChangeError, JobName, JobSpec};
use phalanx_base::fields::Fields;

use crate::error::ApiError;
use crate::permissions::{READ, Requirement};
use crate::quorum::RecordAccess;
use crate::service::{Service, exclusive_owner};
use crate::{JobDetails, JobLine};

impl Service {
    pub(crate) async fn jobs(&self) -> Result<Vec<JobLine>, ApiError> {
        self.admit("jobs", None, &READ, RecordAccess::Read).await?;
        let (jobs, mut lines) = (self.control()?.jobs(), Vec::new());
        for job in jobs.list().await {
            lines.push(JobLine { status: jobs.state(&job).await.to_string(), ..JobLine::from(&job) });
        }
        Ok(lines)
    }

    pub(crate) async fn job(&self, name: JobName) -> Result<JobDetails, ApiError> {
        self.admit("job", None, &READ, RecordAccess::Read).await?;
        let jobs = self.control()?.jobs();
        let job = jobs.job(&name).await.ok_or(JobChangeError::NotFound(name))?;
        let mut details = JobDetails { status: jobs.state(&job).await.to_string(), ..job.into() };
        self.caller.redact(&mut details);
        self.hide_private_environment(&mut details.spec);
        Ok(details)
    }

    pub(crate) async fn remove_job(&self, name: JobName) -> Result<(), ApiError> {
        let work = async {
            let control = self.control()?;
            let removed = control.jobs().remove(&name).await;
            // The owner and the secrets of a lost job are unknown, so only an administrator may stop its tasks.
            if matches!(removed, Err(JobChangeError::NotFound(_)))
                && self.caller.check(&Requirement::Role(phalanx::OperatorRole::Admin)).is_ok()
                && control.jobs().remove_unknown(&name, &control.tasks().await).await?
            {
                return Ok(());
            }
            Ok(removed?)
        };
        self.change("remove_job", &name, &Requirement::Job(name.clone()), RecordAccess::Write, work).await
    }

    /// Replaces a job's spec with the result of `edit`, which runs again after a concurrent change. The caller
    /// must be allowed the class and the secrets of the replaced spec and of the new one. The caller owns a new
    /// job, and an existing one keeps its owner.
    pub(crate) async fn edit_job(
        &self,
        name: &JobName,
        mut edit: impl FnMut(Option<&JobSpec>) -> Result<JobSpec, ApiError> + Send,
    ) -> Result<JobSpec, ApiError> {
        let jobs = self.control()?.jobs();
        jobs.edit(name, |current| {
            current.map_or(Ok(()), |current| self.check_job_change(current))?;
            if current.is_none() {
                jobs.check_capacity(self.caller.owner(), self.caller.claimant()).map_err(ApiError::failed)?;
            }

            let owner = current.map_or_else(|| Some(self.caller.owner().to_owned()), JobSpec::owner);
            let spec = edit(current)?.with_owner(owner.clone());
            if spec.owner() != owner {
                return Err(ApiError::usage(
                    "the job's added fields leave no space for its owner; remove some",
                ));
            }
            self.check_owner(
                exclusive_owner(&spec),
                &format!("stop sharing job {name}: keep shared = true"),
            )?;
            self.caller.check_job(&spec)?;
            Ok::<_, ApiError>(JobSpec { name: name.clone(), ..spec })
        })
        .await
    }

    /// Handles [`Request::ApplyJob`](crate::Request::ApplyJob). `last_read` is the spec that the connection's
    /// previous request returned, if any.
    ///
    /// Clients up to 0.1.12 scale, stop and start a job by reading its spec and sending it back modified. The
    /// request has no condition, so that sequence implies one: the job must still be as it was read.
    pub(crate) async fn apply_job(
        &self,
        mut spec: JobSpec,
        last_read: Option<JobSpec>,
    ) -> Result<JobSpec, ApiError> {
        let base = last_read.filter(|read| read.name == spec.name && read.version == spec.version);
        // The client has not received the job's added fields, so it cannot have meant to remove them.
        if let Some(base) = base.as_ref().filter(|_| spec.preferences.job_fields == Fields::default()) {
            spec.preferences.job_fields = base.preferences.job_fields.clone();
        }
        let applied = self.edit_job(&spec.name, |current| {
            if base.is_some() && base.as_ref() != current {
                let message = format!(
                    "nothing was changed: another command changed job {} after this one had read it; retry",
                    spec.name
                );
                return Err(ApiError::failed(message));
            }
            Ok(spec.clone())
        });
        let required = Requirement::JobAndClass(spec.name.clone(), spec.class.name.clone());
        self.change("apply_job", &spec.name, &required, RecordAccess::Write, applied).await
    }
}
