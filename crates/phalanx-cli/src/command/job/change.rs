//! `phalanx job scale`, `stop`, `start`, `restart` and `rm`.

use std::time::Duration;

use clap::Args;
use phalanx::{Count, JobName, JobSpec};
use phalanx_operator::forms::TimeSpan;
use serde_json::json;

use super::apply::{Wait, report};
use super::poll::until_gone;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, print_json_line};
use crate::target::Target;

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
    /// Reads the job's spec, applies `change` to it, and writes it back. A concurrent change by another
    /// operator may be overwritten.
    async fn update(
        self,
        job: JobName,
        change: impl FnOnce(&mut JobSpec) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut client = self.target.connect().await?;
        let mut spec = client.job(job).await?.spec;
        change(&mut spec)?;
        let spec = client.apply_job(spec).await?;
        report(&mut client, &spec, &self.wait, self.format.output).await
    }
}

impl Scale {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let Self { job, count, change } = self;
        let scale = |spec: &mut JobSpec| {
            if spec.count == Count::PerNode {
                return Err(Failure::failed(format!(
                    "cannot scale {}: it is a per-node job; apply it with a numeric count instead",
                    spec.name
                )));
            }
            spec.count = Count::Exactly(count);
            Ok(())
        };
        change.update(job, scale).await
    }
}

impl Stop {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let stop = |spec: &mut JobSpec| {
            spec.stopped = true;
            Ok(())
        };
        self.change.update(self.job, stop).await
    }
}

impl Start {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let Change { wait, target, format } = self.change;
        let mut client = target.connect().await?;
        let spec = client.start_job(self.job).await?;
        report(&mut client, &spec, &wait, format.output).await
    }
}

impl Restart {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let Change { wait, target, format } = self.change;
        let mut client = target.connect().await?;
        let spec = client.restart_job(self.job).await?;
        report(&mut client, &spec, &wait, format.output).await
    }
}

impl Remove {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let mut client = self.target.connect().await?;
        client.remove_job(self.job.clone()).await?;
        if let Some(limit) = self.wait {
            until_gone(&mut client, &self.job, Duration::from(limit)).await?;
        }
        match self.format.output {
            Format::Json => print_json_line(&json!({"name": self.job.as_str(), "gone": self.wait.is_some()})),
            Format::Table if self.wait.is_some() => {
                errln!("{} is removed", self.job);
                Ok(())
            }
            Format::Table => {
                errln!("{} is being removed", self.job);
                Ok(())
            }
        }
    }
}
