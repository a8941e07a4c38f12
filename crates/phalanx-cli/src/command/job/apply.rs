//! The command that makes a job, or changes it, by what a file says.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use phalanx::JobSpec;
use phalanx_operator::Client;
use phalanx_operator::forms::TimeSpan;
use serde_json::json;

use super::comparing::compare;
use super::read::read;
use super::waiting::until_settled;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, print_json_line};
use crate::target::Target;

/// What is waited for, and how long
#[derive(Debug, Args)]
pub(super) struct Wait {
    /// Wait until all tasks run, pass their health check, and any update is complete; give up after this time
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m", require_equals = true)]
    pub(super) wait: Option<TimeSpan>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The file is TOML: name, count = 3 or \"per-node\", where, near, prefer, spread, rank, by, tasks-max, used-max, stop-grace, timeout, stopped; the tables
[restart] when, pause-initial, pause-max, restarts-max, window; [on-lost] stop-after or replace-after; [update] max-parallel,
healthy-after, progress-deadline; [health] command, port or http, and every, timeout, failures-max, start-period; and either [process] program, arguments, environment, folder, keep, memory, processes,
cpu-percent, cpu-seconds, open-files; or [docker] image, pull, entrypoint, command, environment, folder, user, network, ports, mounts,
read-only, init, privileged, memory, processes, cpu-percent.
Example: phalanx job apply web.toml --wait=2m")]
pub(crate) struct Apply {
    /// The file of the job; - for the standard input
    file: PathBuf,
    /// Show how the job would differ from what is there, and change nothing
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Apply {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let spec = read(&self.file)?;
        let mut client = self.target.connect().await?;
        if self.dry_run {
            return compare(&mut client, spec, self.format.output).await;
        }
        let spec = client.apply_job(spec).await?;
        report(&mut client, &spec, &self.wait, self.format.output).await
    }
}

/// Prints the version of a job that was changed, and waits for the job if requested.
pub(super) async fn report(
    client: &mut Client,
    spec: &JobSpec,
    wait: &Wait,
    format: Format,
) -> Result<(), Failure> {
    match format {
        Format::Json => {
            let form = json!({"name": spec.name.as_str(), "version": spec.version, "task_version": spec.task_version});
            print_json_line(&form)?;
        }
        Format::Table => say!("{} is at version {}", spec.name, spec.version),
    }
    if let Some(patience) = wait.wait {
        until_settled(client, spec, Duration::from(patience), format).await?;
    }
    Ok(())
}
