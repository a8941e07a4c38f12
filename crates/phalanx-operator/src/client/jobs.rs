//! Client requests that read and change jobs.

use phalanx::{JobName, JobSpec, UpdateState};

use crate::job::JobRequest;
use crate::message::{ReplyV2, RequestV2};
use crate::{AskError, Client, Failure, FailureKind, JobDetails, JobLine, Reply, Request};

impl Client {
    /// Returns all jobs, sorted by name.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn jobs(&mut self) -> Result<Vec<JobLine>, AskError> {
        let mut all = Vec::new();
        let mut reply = self.request(Request::Jobs).await?;
        loop {
            let Reply::Jobs { jobs, more } = reply else { return Err(AskError::Unexpected) };
            all.extend(jobs);
            if !more {
                return Ok(all);
            }
            reply = self.receive_reply().await?;
        }
    }

    /// Returns the spec, status and instances of a job.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails or the job does not exist.
    pub async fn job(&mut self, name: JobName) -> Result<JobDetails, AskError> {
        match self.request(Request::Job(name)).await? {
            Reply::Job(details) => Ok(*details),
            _ => Err(AskError::Unexpected),
        }
    }

    /// Creates a job, or updates the job of the same name. Returns the stored spec, with its new version.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn apply_job(&mut self, spec: JobSpec) -> Result<JobSpec, AskError> {
        match self.request(Request::ApplyJob(Box::new(spec))).await? {
            Reply::Applied(spec) => Ok(*spec),
            _ => Err(AskError::Unexpected),
        }
    }

    /// Starts a stopped job. If the job is not stopped, retries its failed instances and resumes a paused update.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. A node older than 0.1.13 cannot retry instances.
    pub async fn start_job(&mut self, name: JobName) -> Result<JobSpec, AskError> {
        let JobDetails { spec, instances, more, .. } = self.job(name.clone()).await?;
        let may_have_failed = more > 0 || instances.iter().any(|record| record.has_failed(&spec));
        if may_have_failed && !spec.stopped {
            return self.change_job(name, JobRequest::Retry).await;
        }
        self.apply_job(JobSpec { stopped: false, ..spec }).await
    }

    /// Runs every instance of a job again, as a rolling update.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. A node older than 0.1.13 cannot restart jobs.
    pub async fn restart_job(&mut self, name: JobName) -> Result<JobSpec, AskError> {
        self.change_job(name, JobRequest::Restart).await
    }

    async fn change_job(&mut self, name: JobName, request: JobRequest) -> Result<JobSpec, AskError> {
        match self.request_v2(&RequestV2::Job(name, request)).await {
            Ok(ReplyV2::JobChanged(spec)) => Ok(*spec),
            Ok(_) => Err(AskError::Unexpected),
            Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotUnderstood => {
                let message = "this control node cannot restart or retry instances: upgrade it, or use `phalanx job stop` and then \
                               `phalanx job start`";
                Err(Failure::new(failure.kind, message).into())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the state of a job's rolling update. Only a node that reports the job as `updating` or
    /// `paused` is certain to support this request.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn job_update_state(&mut self, name: JobName) -> Result<Option<UpdateState>, AskError> {
        match self.request_v2(&RequestV2::Job(name, JobRequest::UpdateState)).await? {
            ReplyV2::UpdateState(state) => Ok(state),
            _ => Err(AskError::Unexpected),
        }
    }

    /// Stops a job's tasks and removes the job.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails or the job does not exist.
    pub async fn remove_job(&mut self, name: JobName) -> Result<(), AskError> {
        self.execute(Request::RemoveJob(name)).await
    }
}
