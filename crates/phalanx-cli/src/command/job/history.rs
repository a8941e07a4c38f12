//! `phalanx job history` and `rollback`.

use clap::Args;
use phalanx::JobName;
use phalanx_operator::api::Text;
use phalanx_operator::api::jobs::{GetJobHistory, JobHistoryEntry, RollBackJob};

use super::apply::{Wait, print_version};
use crate::exit::Failure;
use crate::output::task::program_cell;
use crate::output::{FormatArguments, Table, print_table};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "The JSON output includes each version's job file. Example: phalanx job history shop/web"
)]
pub(crate) struct History {
    /// Name of the job
    job: JobName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl History {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let versions = self.target.invoke(GetJobHistory { name: Text(self.job) }).await?;
        self.format.print(&versions, |versions| print_table(&table(versions)))
    }
}

fn table(versions: &[JobHistoryEntry]) -> Table {
    let mut table =
        Table::new(&["VERSION", "APPLIED", "CHANGE", "COUNT", "PROGRAM"]).key_columns(&["VERSION", "CHANGE"]);
    for JobHistoryEntry { version, applied, change, count, program, .. } in versions.iter().cloned() {
        let (applied, change) = (applied.unwrap_or_default(), change.unwrap_or_default());
        table.row([version.to_string(), applied, change, count.to_string(), program_cell(&program)]);
    }
    table
}

#[derive(Debug, Args)]
#[command(after_help = "\
Restores the whole definition, including the count, as a new version.
Example: phalanx job rollback shop/web --to 3 --wait")]
pub(crate) struct Rollback {
    /// Name of the job
    job: JobName,
    /// Version to restore [default: the latest one whose definition differs from the current one]
    #[arg(long, value_name = "VERSION")]
    to: Option<u64>,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Rollback {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let cx = self.target.context().await?;
        let job = cx.invoke(RollBackJob { name: Text(self.job.clone()), to: self.to }).await?;
        print_version(&job, self.format.output)?;
        if self.wait.wait.is_none() {
            return Ok(());
        }
        let spec = cx.client().await?.job(self.job).await?.spec;
        if spec.task_version != job.task_version {
            return Err(Failure::failed(format!("job {} was changed again by another command", job.name)));
        }
        self.wait.until_settled(&cx, &spec, self.format.output).await
    }
}
