//! Changes a job for an operator in one atomic read-modify-write.

use phalanx::{Control, JobEditError, JobName, JobSpec};
use phalanx_base::fields::Fields;

use crate::caller::Caller;
use crate::job::change_failure;
use crate::{Failure, FailureKind, Reply};

impl Caller {
    /// Replaces a job's spec with the result of `edit`, which runs again after a concurrent change. The caller
    /// must be allowed the class and the secrets of the replaced spec and of the new one.
    pub(crate) async fn edit_job(
        &self,
        control: &Control,
        name: &JobName,
        mut edit: impl FnMut(Option<&JobSpec>) -> Result<JobSpec, Failure> + Send,
    ) -> Result<JobSpec, Failure> {
        let jobs = control.jobs();
        jobs.edit(name, |current| {
            current.map_or(Ok(()), |current| self.check_job(current))?;
            let spec = edit(current)?;
            self.check_job(&spec)?;
            Ok::<_, Failure>(JobSpec { name: name.clone(), ..spec })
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
        control: &Control,
        mut spec: JobSpec,
        last_read: Option<JobSpec>,
    ) -> Reply {
        let base = last_read.filter(|read| read.name == spec.name && read.version == spec.version);
        // The client has not received the job's added fields, so it cannot have meant to remove them.
        if let Some(base) = base.as_ref().filter(|_| spec.preferences.job_fields == Fields::default()) {
            spec.preferences.job_fields = base.preferences.job_fields.clone();
        }
        let applied = self.edit_job(control, &spec.name, |current| {
            if base.is_some() && base.as_ref() != current {
                let message = format!(
                    "nothing was changed: another command changed job {} after this one had read it; retry",
                    spec.name
                );
                return Err(Failure::new(FailureKind::Refused, message));
            }
            Ok(spec.clone())
        });
        applied.await.map_or_else(Reply::Failed, |spec| Reply::Applied(Box::new(spec)))
    }
}

impl From<JobEditError> for Failure {
    fn from(error: JobEditError) -> Self {
        match error {
            JobEditError::Rejected(error) => change_failure(&error),
            error => Self::new(FailureKind::Refused, error.to_string()),
        }
    }
}
