//! `phalanx docker ps`: lists the containers on workers.

use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use phalanx::{CallOptions, JobClass, NodeId, WorkerHandle};
use phalanx_drivers::docker::{Docker, Listed, containers};
use phalanx_operator::{Calls, Client};
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, json as forms, print_json, print_table};
use crate::target::Target;

/// Maximum number of workers that are queried concurrently. Each of them queries its Docker daemon.
const QUERY_CONCURRENCY: usize = 32;

/// Timeout for each worker's response. An unreachable worker is reported instead of waited for.
const WORKER_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of leading digits shown of a container or image ID, which is enough to be unique.
const ID_DIGITS: usize = 12;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx docker ps camera-7")]
pub(super) struct List {
    /// Workers to query [default: all workers that can run containers]
    node: Vec<NodeId>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// The result of listing the containers on several workers.
pub(super) struct ContainerList {
    /// The containers, grouped by worker, oldest first.
    pub(super) containers: Vec<(NodeId, Listed)>,
    /// The nodes that did not respond, each with its error.
    pub(super) unreachable: Vec<(NodeId, String)>,
    /// The exit code to use if any node did not respond.
    exit: Exit,
}

/// Returns whether a worker's job classes include the Docker driver.
fn has_class(classes: &[String]) -> bool {
    classes.iter().any(|class| *class == format!("{}/{}", Docker::NAME, Docker::VERSION))
}

/// Returns a handle to the same worker for idempotent queries with a short timeout.
pub(super) fn with_query_timeout(worker: WorkerHandle) -> WorkerHandle {
    worker.with(CallOptions { deadline: WORKER_TIMEOUT, idempotent: true, ..CallOptions::default() })
}

impl ContainerList {
    /// Lists the containers on the workers in `only`, or on all workers with the Docker driver if `only` is
    /// empty.
    pub(super) async fn query(
        client: &mut Client,
        calls: &Calls,
        only: Vec<NodeId>,
    ) -> Result<Self, Failure> {
        let mut found = Self { containers: Vec::new(), unreachable: Vec::new(), exit: Exit::NotFound };
        let workers = if only.is_empty() {
            let nodes = client.nodes().await?;
            let message = "cannot list its workers";
            found.exit = Exit::Failed;
            found.unreachable.extend(nodes.silent.into_iter().map(|node| (node, message.to_owned())));
            nodes.nodes.into_iter().filter(|node| has_class(&node.classes)).map(|node| node.node).collect()
        } else {
            only
        };
        let queries = workers.into_iter().map(|node| {
            let worker = with_query_timeout(calls.worker(&node));
            async move { (node, containers(&worker).await) }
        });
        let mut responses = stream::iter(queries).buffered(QUERY_CONCURRENCY);
        while let Some((node, response)) = responses.next().await {
            match response {
                Ok(listed) => {
                    found.containers.extend(listed.into_iter().map(|listed| (node.clone(), listed)))
                }
                Err(error) => {
                    let failure = Failure::from(error);
                    if failure.exit() != Exit::NotFound {
                        found.exit = Exit::Failed;
                    }
                    found.unreachable.push((node, failure.to_string()));
                }
            }
        }
        Ok(found)
    }

    /// Returns an error if any node did not respond, because the list is then incomplete.
    pub(super) fn check_complete(&self) -> Result<(), Failure> {
        let messages: Vec<String> = self
            .unreachable
            .iter()
            .map(|(node, reason)| {
                format!("{node} did not respond, so its containers are not listed: {reason}")
            })
            .collect();
        if messages.is_empty() { Ok(()) } else { Err(Failure::new(self.exit, messages.join("\n"))) }
    }
}

impl List {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let found = ContainerList::query(&mut client, &calls, self.node).await?;
        match self.format.output {
            Format::Json => print_json(&to_json(&found))?,
            Format::Table => print_table(&table(&found))?,
        }
        found.check_complete()
    }
}

/// Returns the name of a container's task in the CLI's `NODE/TASK` format.
pub(super) fn task(node: &NodeId, listed: &Listed) -> String {
    format!("{node}/{}", listed.container.task)
}

/// Returns a container's state as shown in tables and JSON.
fn state(listed: &Listed) -> &'static str {
    match (listed.has_task, listed.container.is_running, listed.container.is_kept) {
        (true, true, _) => "running",
        (true, false, _) => "ending",
        (false, true, _) => "orphan",
        (false, false, true) => "kept",
        (false, false, false) => "left",
    }
}

/// Shortens a container or image ID to its first `ID_DIGITS` digits.
pub(super) fn short(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(ID_DIGITS).collect()
}

fn to_json(found: &ContainerList) -> Value {
    let unreachable: Vec<&str> = found.unreachable.iter().map(|(node, _)| node.as_str()).collect();
    let containers = found.containers.iter().map(|(node, listed)| {
        json!({
            "task": task(node, listed),
            "node": node.as_str(),
            "image": listed.container.image,
            "state": state(listed),
            "running": listed.container.is_running,
            "kept": listed.container.is_kept,
            "created": created(listed.container.created_s),
            "container": listed.container.container,
        })
    });
    json!({"containers": containers.collect::<Vec<_>>(), "silent": unreachable})
}

/// Formats a creation time that the Docker daemon reports in Unix seconds.
pub(super) fn created(created_s: u64) -> String {
    forms::time(created_s.saturating_mul(1_000))
}

fn table(found: &ContainerList) -> Table {
    let mut table = Table::new(&["TASK", "IMAGE", "STATE", "CREATED", "CONTAINER"]).key_columns(&[
        "TASK",
        "STATE",
        "CONTAINER",
    ]);
    for (node, listed) in &found.containers {
        table.row([
            task(node, listed),
            listed.container.image.clone(),
            state(listed).to_owned(),
            created(listed.container.created_s),
            short(&listed.container.container),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use phalanx_drivers::docker::Orphan;

    use super::*;
    use crate::output::samples::id;

    #[test]
    fn containers_are_listed_with_their_tasks() {
        let listed = |has_task, is_running, is_kept| Listed {
            container: Orphan {
                container: "0123456789abcdef".repeat(4),
                image: "docker.io/library/busybox:1".to_owned(),
                task: "control-1@1a2b#7".to_owned(),
                is_running,
                is_kept,
                created_s: 1_700_000_000,
            },
            has_task,
        };
        let containers = [
            listed(true, true, false),
            listed(true, false, false),
            listed(false, true, false),
            listed(false, false, true),
            listed(false, false, false),
        ];
        let containers = containers.into_iter().map(|listed| (id("worker-1"), listed)).collect();
        let unreachable = vec![(id("worker-2"), "the deadline passed".to_owned())];
        let found = ContainerList { containers, unreachable, exit: Exit::Failed };
        insta::assert_snapshot!(format!("{}\n{:#}", table(&found).render(false), to_json(&found)));
        assert!(found.check_complete().unwrap_err().to_string().contains("worker-2 did not respond"));
        insta::assert_snapshot!(table(&found).at_widths());
    }

    #[test]
    fn docker_class_must_match_name_and_version() {
        assert!(has_class(&["kv/1".to_owned(), "docker/1".to_owned()]));
        assert!(!has_class(&["docker/2".to_owned(), "docker".to_owned()]));
    }
}
