//! `phalanx job wait`: waits for a job to finish.

use clap::Args;
use phalanx::JobName;
use phalanx_operator::api::jobs::{JobGoal, WaitForJob};
use phalanx_operator::api::{Context, Notice, Text};
use phalanx_operator::forms::TimeSpan;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, errors, print_json_line};
use crate::target::{Target, warn_stale};

#[derive(Debug, Args)]
#[command(after_help = "\
Exits with 0 when every instance has succeeded, and with 1 if the job fails, is stopped or removed, or the \
timeout expires.
The job continues if this command is interrupted.
Example: phalanx job wait nightly/report --timeout 2h")]
pub(crate) struct Wait {
    /// Name of the job
    job: JobName,
    /// Maximum time to wait [default: no limit]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Wait {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let cx = self.target.context().await?;
        wait_for(&cx, &self.job, JobGoal::Ended, self.timeout, self.format.output).await
    }
}

/// Waits until a job reaches `goal`, and prints its progress.
pub(super) async fn wait_for(
    cx: &Context,
    job: &JobName,
    goal: JobGoal,
    timeout: Option<TimeSpan>,
    format: Format,
) -> Result<(), Failure> {
    let (sender, mut output_errors) = tokio::sync::mpsc::channel(1);
    let cx = cx.clone().with_notices(move |notice| match (notice, format) {
        (Notice::Progress { json, .. }, Format::Json) => {
            drop(print_json_line(&json).map_err(|it| sender.try_send(it)))
        }
        (Notice::Progress { lines, is_last, .. }, _) => errors::print_progress(&lines.concat(), is_last),
        (Notice::Warning(text), _) => errln!("{text}"),
        (Notice::Stale, _) => warn_stale(),
        (Notice::Page { .. }, _) => {}
    });
    let wait = WaitForJob { name: Text(job.clone()), goal, timeout: timeout.map(Text) };
    tokio::select! {
        biased;
        Some(failure) = output_errors.recv() => Err(failure),
        verdict = cx.invoke(wait) => verdict.map_err(Failure::from).and(output_errors.try_recv().map_or(Ok(()), Err)),
    }
}
