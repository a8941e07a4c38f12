//! `phalanx job ls`: lists jobs.

use clap::Args;
use phalanx_operator::JobLine;
use phalanx_operator::forms::{Waits, jobs as forms, reasons};

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, Table, print_json, print_table};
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
        let mut client = self.target.connect().await?;
        let jobs = client.jobs().await?;
        let waits = reasons(&mut client, &jobs).await?;
        match self.format.output {
            Format::Json => print_json(&forms(&jobs, &waits)),
            Format::Table => print_table(&table(&jobs, &waits)),
        }
    }
}

fn table(jobs: &[JobLine], waits: &Waits) -> Table {
    let mut table = Table::new(&["JOB", "STATUS", "RUNNING", "DESIRED", "CLASS", "VERSION", "REASON"])
        .key_columns(&["JOB", "STATUS"])
        .reason_columns(&["REASON"]);
    for job in jobs {
        let desired = job.desired.map_or("per-node".to_owned(), |count| count.to_string());
        let (running, version) = (job.running.to_string(), job.version.to_string());
        let (name, status, class) = (job.name.to_string(), job.status.clone(), job.class.clone());
        let waits = waits.get(&job.name).cloned().unwrap_or_default();
        table.row([name, status, running, desired, class, version, waits]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let jobs = [job("shop/web", Some(4), "placing"), job("watch", None, "placed")];
        let waits = Waits::from([(jobs[0].name.clone(), "2 workers are full (64 of 64 tasks)".to_owned())]);
        let views = forms(&jobs, &waits);
        insta::assert_snapshot!(format!("{}\n{views:#}", table(&jobs, &waits).render(false)));
        insta::assert_snapshot!(table(&jobs, &waits).at_widths());
    }
}
