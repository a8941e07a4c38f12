//! Client requests that read and change jobs.

use phalanx::{JobName, JobSpec};

use crate::{AskError, Client, JobDetails, JobLine, Reply, Request};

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
        unpack!(self.request(Request::Job(name)).await?, Reply::Job(details) => *details)
    }

    /// Creates a job, or updates the job of the same name. Returns the stored spec, with its new version.
    /// An unchanged spec keeps its version.
    ///
    /// If this client's previous request was [`job`](Self::job), and `spec` is a modification of its result, the
    /// node refuses to overwrite a change that was made in between.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn apply_job(&mut self, spec: JobSpec) -> Result<JobSpec, AskError> {
        unpack!(self.request(Request::ApplyJob(Box::new(spec))).await?, Reply::Applied(spec) => *spec)
    }

    /// Stops a job's tasks and removes the job.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails or the job does not exist.
    pub async fn remove_job(&mut self, name: JobName) -> Result<(), AskError> {
        self.execute(Request::RemoveJob(name)).await
    }
}
