//! The job scenario. A job is applied, loses a worker, and returns to its desired count.

use std::time::{Duration, Instant};

use super::STABLE_AFTER;
use crate::AnyError;
use crate::checks::DESIRED;
use crate::cluster::WAIT_TIMEOUT;
use crate::demo::{Demo, millis, now};
use crate::protocol::Order;

impl Demo {
    /// Applies the job, and waits until all its instances are running.
    pub(crate) async fn begin_job(&mut self) -> Result<(), AnyError> {
        if self.job.is_none() {
            return Ok(());
        }
        let Some(control) = self.cluster.available_controls().next().cloned() else { return Ok(()) };
        let since = now();
        self.processes.send(&control, &Order::Job { count: DESIRED }).await?;
        self.mark(&format!("applied a job with {DESIRED} instances on {control}"));
        let applied = |demo: &Demo| demo.job.as_ref().is_some_and(|job| job.applied.is_some());
        self.run_until(WAIT_TIMEOUT, applied).await?;
        if let Some(Err(error)) = self.job.as_ref().and_then(|job| job.applied.as_ref()) {
            return Err(format!("cannot apply the job: {error}").into());
        }
        self.wait_for_job("all instances of the job are running", since).await.map(drop)
    }

    /// Kills a worker that runs an instance of the job, waits for the replacement, and then adds a worker.
    pub(crate) async fn replace_in_job(&mut self) -> Result<(), AnyError> {
        self.wait_for_job("all instances of the job are running", now()).await?;
        let Some(victim) = self.job.as_ref().and_then(|job| job.worker_with_instance(&self.cluster)) else {
            return Ok(());
        };
        let killed_at = now();
        self.begin_kill_worker(&victim).await?;
        let replaced_ms =
            self.wait_for_job("the lost instances are running on other workers", killed_at).await?;
        if let Some(job) = &mut self.job {
            job.replaced_ms = replaced_ms;
        }
        self.join_worker().await?;
        self.wait_for_job("all instances are still running after a worker joined", now()).await?;
        // Keep the cluster stable for a while, so that a duplicate instance would be detected.
        self.run_until(WAIT_TIMEOUT, Demo::is_stable).await?;
        self.run_until(STABLE_AFTER / 2, |_| false).await.map(drop)
    }

    /// Waits at the end of the scenario for a report that shows all of the job's instances running. One
    /// report is not always enough, because it can miss a worker that responds slowly.
    pub(crate) async fn end_job(&mut self, timeout: Duration) -> Result<(), AnyError> {
        let is_complete = |demo: &Demo| demo.job.as_ref().is_none_or(|job| job.is_complete(&demo.cluster));
        self.run_until(timeout, is_complete).await.map(drop)
    }

    async fn wait_for_job(&mut self, expectation: &str, since: Instant) -> Result<Option<u64>, AnyError> {
        let is_complete = |demo: &Demo| demo.job.as_ref().is_some_and(|job| job.is_complete(&demo.cluster));
        if !self.run_until(WAIT_TIMEOUT, is_complete).await? {
            self.log_error(&format!("not true after {} s: {expectation}", WAIT_TIMEOUT.as_secs()));
            return Ok(None);
        }
        let after_ms = millis(now() - since);
        self.log_success(&format!("{expectation} (after {after_ms} ms)"));
        Ok(Some(after_ms))
    }
}
