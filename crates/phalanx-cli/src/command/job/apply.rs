//! `phalanx job apply`: creates or updates a job from a job file.

use clap::Args;
use phalanx::JobSpec;
use phalanx_operator::api::Context;
use phalanx_operator::api::jobs::{ApplyJob, DiffJob, JobGoal, JobVersion};
use phalanx_operator::forms::TimeSpan;

use super::artifact::upload;
use super::diff::print_diff;
use super::read::FileArgument;
use super::wait::wait_for;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, print_json_line};
use crate::target::Target;

/// The `--wait` option of the commands that change a job
#[derive(Debug, Args)]
pub(super) struct Wait {
    /// Wait up to this time until all tasks are running and healthy and any update is complete
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m", require_equals = true)]
    pub(super) wait: Option<TimeSpan>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The job file is TOML, with these keys:
  top level: name, count (a number or \"per-node\"), where, near, prefer, spread, rank, by, tasks-max, \
used-max, stop-grace, timeout, stopped, shared, ports, artifacts, shutdown-delay
  [needs]: cores, memory, gpu, or a custom resource
  [restart]: when, pause-initial, pause-max, restarts-max, window
  [on-lost]: stop-after or replace-after
  [update]: max-parallel, healthy-after, progress-deadline, auto-revert
  [health]: command, port or http; every, timeout, failures-max, start-period
and one of:
  [process]: program, arguments, environment, folder, keep, memory, processes, cpu-percent, cpu-seconds, \
open-files
  [docker]: image, pull, entrypoint, command, environment, folder, user, network, ports, mounts, read-only, \
init, privileged, memory, processes, cpu-percent
Example: phalanx job apply web.toml --wait=2m")]
pub(crate) struct Apply {
    #[command(flatten)]
    file: FileArgument,
    /// Show the differences from the current job without applying them
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Refuse the change unless the job is at this version; 0 means that the job must not exist
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Apply {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        // Parse the file here too, so that errors name it and need no connection.
        let (spec, file, artifacts) = self.file.read()?;
        let cx = self.target.context().await?.with_body(file);
        if self.dry_run {
            return print_diff(
                &cx.invoke(DiffJob { if_version: self.if_version }).await?,
                self.format.output,
            );
        }
        Box::pin(upload(cx.batches(), &spec.class.name, &artifacts)).await?;
        print_version(&cx.invoke(ApplyJob { if_version: self.if_version }).await?, self.format.output)?;
        self.wait.until_settled(&cx, &spec, self.format.output).await
    }
}

impl Wait {
    /// If `--wait` was given, waits until the job runs as `applied` specifies.
    pub(super) async fn until_settled(
        &self,
        cx: &Context,
        applied: &JobSpec,
        format: Format,
    ) -> Result<(), Failure> {
        let Some(limit) = self.wait else { return Ok(()) };
        wait_for(cx, &applied.name, JobGoal::Settled(Box::new(applied.clone())), Some(limit), format).await
    }
}

/// Prints the version of a job after a change.
pub(super) fn print_version(job: &JobVersion, format: Format) -> Result<(), Failure> {
    let JobVersion { name, version, .. } = job;
    match (format, job.restored) {
        (Format::Json, _) => print_json_line(job)?,
        _ if job.unchanged => errln!("{name} is unchanged at version {version}"),
        (_, Some(restored)) => errln!("{name} is at version {version}, which restores version {restored}"),
        (_, None) => errln!("{name} is at version {version}"),
    }
    Ok(())
}
