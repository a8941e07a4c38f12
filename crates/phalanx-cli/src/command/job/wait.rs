//! `phalanx job wait`: waits for a job to finish.

use std::time::Duration;

use clap::Args;
use phalanx::JobName;
use phalanx_operator::forms::TimeSpan;

use super::poll::until_ended;
use crate::exit::Failure;
use crate::output::FormatArguments;
use crate::target::Target;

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
        let mut client = self.target.connect_for_records().await?;
        until_ended(&mut client, &self.job, self.timeout.map(Duration::from), self.format.output).await
    }
}
