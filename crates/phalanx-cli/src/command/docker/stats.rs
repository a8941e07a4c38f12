//! `phalanx docker stats`: shows the resource usage of containers.

use clap::Args;
use futures_util::{StreamExt, stream};
use phalanx::{CallError, NodeId, TaskId};
use phalanx_drivers::docker::{Container, ContainerError, Docker, DockerError, Stats as ContainerStats};
use phalanx_operator::{Calls, Client};
use serde_json::{Value, json};

use super::list::{ContainerList, with_query_timeout};
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, Table, print_json, print_table};
use crate::size::Size;
use crate::target::Target;
use phalanx_operator::forms::{TaskName, find, shown};

/// Maximum number of containers that are queried concurrently. Each query is a request to a Docker daemon.
const QUERY_CONCURRENCY: usize = 16;

const NANOSECONDS_PER_SECOND: f64 = 1e9;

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

/// A container's task name and its resource usage.
type Row = (String, ContainerStats);

impl Stats {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let (tasks, found) = tasks(&mut client, &calls, &self.task).await?;
        let queries = tasks.into_iter().map(|(node, task)| {
            let calls = &calls;
            async move { (shown(&node, &task), used(calls, &node, &task).await) }
        });
        let mut responses = stream::iter(queries).buffered(QUERY_CONCURRENCY);
        let mut rows: Vec<Row> = Vec::new();
        while let Some((name, response)) = responses.next().await {
            match response {
                Ok(used) => rows.push((name, used)),
                // When showing all containers, skip one that has exited since the listing.
                Err(CallError::Failed(DockerError::NotRunning)) if self.task.is_empty() => {}
                Err(error) => return Err(Failure::from(error)),
            }
        }
        match self.format.output {
            Format::Json => print_json(&rows.iter().map(to_json).collect())?,
            Format::Table => print_table(&table(&rows))?,
        }
        found.map_or(Ok(()), |found| found.check_complete())
    }
}

/// Resolves each of `names` to a worker and a task ID. If `names` is empty, returns the tasks of all
/// containers instead. It then also returns the container list, which records the workers that did not
/// respond.
async fn tasks(
    client: &mut Client,
    calls: &Calls,
    names: &[TaskName],
) -> Result<(Vec<(NodeId, TaskId)>, Option<ContainerList>), Failure> {
    if names.is_empty() {
        let found = ContainerList::query(client, calls, Vec::new()).await?;
        let running = found.containers.iter().filter(|(_, listed)| listed.has_task);
        let tasks =
            running.filter_map(|(node, listed)| Some((node.clone(), listed.container.task.parse().ok()?)));
        return Ok((tasks.collect(), Some(found)));
    }
    let mut tasks = Vec::new();
    for name in names {
        tasks.push(find(client, calls, name).await?);
    }
    Ok((tasks, None))
}

async fn used(calls: &Calls, node: &NodeId, task: &TaskId) -> Result<ContainerStats, ContainerError> {
    let worker = with_query_timeout(calls.worker(node));
    let handle = worker.task::<Docker>(task).await.map_err(|_| CallError::Failed(DockerError::NotRunning))?;
    Container::of(&worker, handle).stats().await
}

fn seconds(used: &ContainerStats) -> f64 {
    used.cpu_ns as f64 / NANOSECONDS_PER_SECOND
}

fn to_json((task, used): &Row) -> Value {
    json!({
        "task": task,
        "cpu_seconds": seconds(used),
        "memory_bytes": used.memory_bytes,
        "memory_bytes_max": used.memory_bytes_max,
        "processes": used.processes,
        "received_bytes": used.received_bytes,
        "sent_bytes": used.sent_bytes,
    })
}

fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(&["TASK", "CPU", "MEMORY", "MEMORY LIMIT", "PROCESSES", "RECEIVED", "SENT"])
        .key_columns(&["TASK"]);
    for (task, used) in rows {
        table.row([
            task.clone(),
            format!("{:.1}s", seconds(used)),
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
    use super::*;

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
        let rows = [("worker-1/control-1@1a2b#7".to_owned(), used)];
        insta::assert_snapshot!(format!("{}\n{:#}", table(&rows).render(false), to_json(&rows[0])));
        insta::assert_snapshot!(table(&rows).at_widths());
    }
}
