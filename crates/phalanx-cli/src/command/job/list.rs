//! `phalanx job ls`: lists jobs.

use clap::Args;
use phalanx_operator::api::jobs::{JobSummary, ListJobs};

use crate::exit::Failure;
use crate::output::owner::owner_text;
use crate::output::{FormatArguments, Table, print_table};
use crate::target::Target;

#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let jobs = self.target.invoke(ListJobs::default()).await?;
        self.format.print(&jobs, |jobs| print_table(&table(jobs)))
    }
}

fn table(jobs: &[JobSummary]) -> Table {
    let mut table =
        Table::new(&["JOB", "STATUS", "RUNNING", "DESIRED", "CLASS", "VERSION", "OWNER", "REASON"])
            .key_columns(&["JOB", "STATUS"])
            .reason_columns(&["REASON"]);
    for JobSummary { name, ownership, status, running, desired, class, version, waits } in
        jobs.iter().cloned()
    {
        let desired = desired.map_or("per-node".to_owned(), |count| count.to_string());
        table.row([
            name,
            status,
            running.to_string(),
            desired,
            class,
            version.to_string(),
            owner_text(ownership.owner.as_deref(), ownership.shared),
            waits.unwrap_or_default(),
        ]);
    }
    table.without_empty("OWNER")
}

#[cfg(test)]
mod tests {
    use phalanx_operator::JobLine;
    use serde_json::json;

    use super::*;
    use crate::output::samples::received;

    #[test]
    fn jobs_are_listed() {
        let job = |name: &str, desired, status: &str| JobLine {
            name: name.parse().unwrap(),
            version: 2,
            class: "process/1".to_owned(),
            desired,
            running: 3,
            status: status.to_owned(),
        };
        let waits = "2 workers are full (64 of 64 tasks)".to_owned();
        let jobs = received(&[
            JobSummary::new(&job("shop/web", Some(4), "placing"), Some(waits)),
            JobSummary::new(&job("watch", None, "placed"), None),
        ]);
        insta::assert_snapshot!(format!("{}\n{:#}", table(&jobs).render(false), json!(jobs)));
        insta::assert_snapshot!(table(&jobs).at_widths());
    }
}
