//! `phalanx docker stats`: shows the resource usage of containers.

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::docker::{ContainerUsage, GetContainerStats};
use phalanx_operator::forms::TaskName;

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx docker stats camera-7/control-1@18c2a#7")]
pub(super) struct Stats {
    /// Tasks of the containers to show [default: all containers on all workers]
    task: Vec<TaskName>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Stats {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let task = self.task.into_iter().map(Text).collect();
        let list = self.target.invoke(GetContainerStats { task }).await?;
        self.format.print(&list.containers, |rows| print_table(&table(rows)))?;
        list.error.map_or(Ok(()), |error| Err(error.into()))
    }
}

fn table(rows: &[ContainerUsage]) -> Table {
    let mut table = Table::new(&["TASK", "CPU", "MEMORY", "MEMORY LIMIT", "PROCESSES", "RECEIVED", "SENT"])
        .key_columns(&["TASK"]);
    for used in rows {
        table.row([
            used.task.clone(),
            format!("{:.1}s", used.cpu_seconds),
            Size(used.memory_bytes).to_string(),
            Size(used.memory_bytes_max).to_string(),
            used.processes.to_string(),
            Size(used.received_bytes).to_string(),
            Size(used.sent_bytes).to_string(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_drivers::docker::Stats as ContainerStats;
    use serde_json::json;

    use super::*;
    use crate::output::samples::received;

    #[test]
    fn resource_usage_is_shown() {
        let used = ContainerStats {
            cpu_ns: 1_250_000_000,
            memory_bytes: 3 << 20,
            memory_bytes_max: 1 << 30,
            processes: 2,
            received_bytes: 512,
            sent_bytes: 0,
        };
        let rows = received(&[ContainerUsage::new("worker-1/control-1@1a2b#7".to_owned(), used)]);
        insta::assert_snapshot!(format!("{}\n{:#}", table(&rows).render(false), json!(rows[0])));
        insta::assert_snapshot!(table(&rows).at_widths());
    }
}
