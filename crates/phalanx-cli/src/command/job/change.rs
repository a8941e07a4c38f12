//! `phalanx job scale`, `stop`, `start`, `restart` and `rm`.

use std::time::Duration;

use clap::Args;
use phalanx::{JobName, JobSpec};
use phalanx_operator::api::jobs::{JobGoal, JobVersion, RemoveJob, RestartJob, ScaleJob, StartJob, StopJob};
use phalanx_operator::api::{ApiOperation, Text};
use phalanx_operator::forms::TimeSpan;
use tokio::time::timeout;

use super::apply::{Wait, print_version};
use super::wait::wait_for;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, print_json_line};
use crate::target::Target;

/// How long a read may delay a change. Without a quorum, the read is slow, and the change is refused.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(after_help = "Running tasks are not restarted. Example: phalanx job scale shop/web 5 --wait")]
pub(crate) struct Scale {
    /// Name of the job
    job: JobName,
    /// New number of instances
    count: u32,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
pub(crate) struct Stop {
    /// Name of the job
    job: JobName,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
pub(crate) struct Start {
    /// Name of the job
    job: JobName,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Instances that have already succeeded also run again. Example: phalanx job restart shop/web --wait"
)]
pub(crate) struct Restart {
    /// Name of the job
    job: JobName,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Name of the job
    job: JobName,
    /// Wait up to this time until the job's tasks have ended
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m", require_equals = true)]
    wait: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// The options shared by the commands that change a job.
#[derive(Debug, Args)]
struct Change {
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Change {
    /// Invokes an operation that changes `job`. `stopped` is the job's flag afterwards, if the operation sets it.
    async fn run<O>(self, job: &JobName, stopped: Option<bool>, operation: O) -> Result<(), Failure>
    where
        O: ApiOperation<Response = JobVersion>,
    {
        let (cx, format) = (self.target.context().await?, self.format.output);
        if self.wait.wait.is_none() {
            return print_version(&cx.invoke(operation).await?, format);
        }
        // Read the spec first, so that the wait notices every later change by another command.
        let read = async || Ok::<_, Failure>(cx.job(job.clone()).await?.spec);
        let before = timeout(READ_TIMEOUT, read()).await.ok().transpose()?;
        print_version(&cx.invoke(operation).await?, format)?;
        let spec = match before {
            Some(spec) => spec,
            None => read().await?,
        };
        let expected = JobSpec { stopped: stopped.unwrap_or(spec.stopped), ..spec };
        self.wait.until_settled(&cx, &expected, format).await
    }
}

impl Scale {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.change.run(&self.job, None, ScaleJob { name: Text(self.job.clone()), to: self.count }).await
    }
}

impl Stop {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.change.run(&self.job, Some(true), StopJob { name: Text(self.job.clone()) }).await
    }
}

impl Start {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.change.run(&self.job, Some(false), StartJob { name: Text(self.job.clone()) }).await
    }
}

impl Restart {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.change.run(&self.job, Some(false), RestartJob { name: Text(self.job.clone()) }).await
    }
}

impl Remove {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let cx = self.target.context().await?;
        let mut removed = cx.invoke(RemoveJob { name: Text(self.job.clone()) }).await?;
        if let Some(limit) = self.wait {
            wait_for(&cx, &self.job, JobGoal::Gone, Some(limit), self.format.output).await?;
            removed.gone = true;
        }
        match self.format.output {
            Format::Json => print_json_line(&removed)?,
            Format::Table if removed.gone => errln!("{} is removed", self.job),
            Format::Table => errln!("{} is being removed", self.job),
        }
        Ok(())
    }
}
