//! `phalanx node`: inspects and manages individual nodes.

mod drain;
mod label;
mod store;

use clap::{Args, Subcommand};
use phalanx::{NodeId, Selector};
use phalanx_operator::api::Text;
use phalanx_operator::api::nodes::{
    DescribeNode, ForgetNode, InstanceView, ListNodes, NodeDescription, NodeStatusChange, NodeView,
    ReadyNode, StandbyNode, UsageView, WorkerView,
};
use phalanx_operator::forms::leaving::DrainKind;

use crate::exit::Failure;
use crate::output::{
    FormatArguments, Table, escape, instance_name, print, print_table, short_labels, terminal_width,
};
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List all nodes of the cluster, including missing workers
    #[command(
        after_help = "A missing worker is listed as not-connected for a day, or until you run `phalanx node \
             forget`; its last known task count is shown in parentheses. In JSON, its `worker` is null \
             and `last_seen` holds its last state, so count nodes by `state`."
    )]
    Ls {
        /// Only list the nodes whose labels match a selector, such as 'gpu && zone in (a, b)'
        #[arg(long = "where", value_name = "SELECTOR")]
        selector: Option<Selector>,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Show the details of a node
    Describe {
        /// Name of the node
        node: NodeId,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArguments,
    },
    /// Change a node's labels, permanently or until it restarts
    Label(label::Label),
    /// Make a worker accept tasks again
    #[command(after_help = "Example: phalanx node ready camera-7")]
    Ready(WorkerArguments),
    /// Make a worker refuse new tasks; running tasks continue
    #[command(after_help = "Example: phalanx node standby camera-7")]
    Standby(WorkerArguments),
    /// Stop a worker's tasks and make it refuse new ones
    Stop(drain::Stop),
    /// Drain a worker: move its job instances and replicas elsewhere, and let other tasks finish
    Drain(drain::Drain),
    /// Let a worker store the files of batches, or list the workers that do
    Store(store::Store),
    /// Forget a missing worker that will not return
    Forget(WorkerArguments),
}

/// The worker that a command changes.
#[derive(Debug, Args)]
pub(crate) struct WorkerArguments {
    /// Name of the worker
    node: NodeId,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Ls { selector, target, format } => list(selector, &target, format).await,
            Self::Describe { node, target, format } => {
                let node = target.invoke(DescribeNode { name: Text(node) }).await?;
                format.print(&node, |node| print(&description(node, terminal_width())))
            }
            Self::Label(label) => label.run().await,
            Self::Ready(WorkerArguments { node, target, format }) => {
                format.print(&target.invoke(ReadyNode { name: Text(node) }).await?, print_status)
            }
            Self::Standby(WorkerArguments { node, target, format }) => {
                format.print(&target.invoke(StandbyNode { name: Text(node) }).await?, print_status)
            }
            Self::Stop(stop) => stop.run().await,
            Self::Drain(drain) => drain.run().await,
            Self::Store(store) => store.run().await,
            Self::Forget(WorkerArguments { node, target, format }) => {
                format.done(&target.invoke(ForgetNode { name: Text(node) }).await?)
            }
        }
    }
}

fn print_status(NodeStatusChange { node, status }: &NodeStatusChange) -> Result<(), Failure> {
    let on = if status == "standby" { "on " } else { "" };
    print(&format!("{node} is {on}{}\n", status.replace('-', " ")))
}

async fn list(selector: Option<Selector>, target: &Target, format: FormatArguments) -> Result<(), Failure> {
    let list = target.invoke(ListNodes { r#where: selector.map(Text), ..ListNodes::default() }).await?;
    format.print(&list, |list| print_table(&table(&list.nodes)))?;
    match list.silent.join(", ").as_str() {
        "" => Ok(()),
        names => Err(Failure::failed(format!(
            "these control nodes did not respond, so their workers are not listed: {names}"
        ))),
    }
}

fn table(nodes: &[NodeView]) -> Table {
    let mut columns = vec!["NODE", "ROLE", "STATUS", "OWNER", "TASKS", "LABELS"];
    let has_missing = nodes.iter().any(|node| node.since.is_some());
    columns.extend(has_missing.then_some("MISSING SINCE"));
    let has_drains = nodes.iter().any(|node| node.worker.as_ref().and_then(drain).is_some());
    columns.extend(has_drains.then_some("DRAIN"));
    let mut table = Table::new(&columns).key_columns(&["NODE", "STATUS", "DRAIN"]);
    for node in nodes {
        let mut row = vec![node.node.clone(), node.role.clone(), node.state.clone().unwrap_or_default()];
        row.extend(match (&node.worker, &node.last_seen) {
            (Some(worker), _) => {
                [worker.owner.clone(), worker.tasks.to_string(), short_labels(&worker.labels)]
            }
            (None, Some(seen)) => [String::new(), last_task_count(seen.tasks), short_labels(&seen.labels)],
            (None, None) => Default::default(),
        });
        row.extend(has_missing.then(|| node.since.clone().unwrap_or_default()));
        row.extend(has_drains.then(|| node.worker.as_ref().and_then(drain).unwrap_or_default().to_owned()));
        table.row(row);
    }
    table
}

/// Returns the kind of a worker's drain, or `None` if it is not drained.
fn drain(worker: &WorkerView) -> Option<&'static str> {
    let kind = DrainKind::of(&worker.labels).filter(|_| worker.status != "ready")?;
    Some(match kind {
        DrainKind::Persistent => "persistent",
        DrainKind::ScaleDown => "scale-down",
        _ => "until-restart",
    })
}

/// Formats the number of tasks that a missing worker had when it was last seen, in parentheses.
pub(super) fn last_task_count(tasks: Option<u32>) -> String {
    tasks.map_or_else(|| "(?)".to_owned(), |tasks| format!("({tasks})"))
}

/// Formats the usage metrics that a worker reports.
fn usage(usage: &UsageView) -> String {
    let UsageView { memory_percent, cpu_percent, load_percent, disk_percent } = usage;
    let metrics =
        [("memory", memory_percent), ("cpu", cpu_percent), ("load", load_percent), ("disk", disk_percent)];
    let known = metrics.iter().filter_map(|(name, percent)| Some(format!("{name} {} %", (**percent)?)));
    known.collect::<Vec<_>>().join(", ")
}

fn fields(
    NodeDescription { node, lost, version, error, resources, items, programs, .. }: &NodeDescription,
) -> Vec<String> {
    let mut lines = Vec::new();
    let mut field = |name: &str, value: &str| lines.push(format!("{name:<10}{value}").trim_end().to_owned());
    field("node", &node.node);
    field("role", &node.role);
    if let Some(worker) = &node.worker {
        field("boot", &worker.generation);
        field("status", &worker.status);
        field("owner", &format!("{} (fence {})", worker.owner, worker.fence));
        field("labels", &short_labels(&worker.labels));
        field("classes", &worker.classes.join(" "));
        field("usage", &usage(&worker.usage));
    }
    if let Some(programs) = programs {
        field("programs", &programs.join(" "));
    }
    if !resources.is_empty() {
        field("reserved", &resources.to_string());
        if items.is_none() {
            field("items", "unknown: the node does not respond, or is too old to list them");
        }
    }
    match (lost.as_deref(), node.last_seen.as_ref().zip(node.since.as_ref())) {
        (_, Some((seen, since))) => {
            field("status", &format!("not-connected since {since}"));
            field("boot", &seen.generation);
            field("was on", &format!("{} (fence {})", seen.owner, seen.fence));
            field("labels", &short_labels(&seen.labels));
            field("classes", &seen.classes.join(" "));
            let tasks = seen.tasks.map_or_else(|| "an unknown number".to_owned(), |tasks| tasks.to_string());
            field("tasks", &format!("{tasks} when last seen"));
        }
        // The worker announced that it was stopping, so it is not lost.
        (Some("stopped"), None) => field("status", "stopped"),
        (Some(lost), None) => field("status", &format!("{lost} (lost)")),
        (None, None) => {}
    }
    if let Some(member) = &node.control {
        field("control", &format!("{}, {}", member.state.as_deref().unwrap_or("unknown"), member.liveness));
        field("weight", &member.weight.to_string());
        field("zone", &member.zone);
        field("addresses", &member.addresses.join(" "));
    }
    version.iter().for_each(|version| field("version", version));
    error.iter().for_each(|error| field("error", error));
    lines
}

fn description(description: &NodeDescription, width: Option<usize>) -> String {
    let mut text = escape::lines(fields(description));
    if !description.tasks.is_empty() {
        let mut tasks = Table::new(&["TASK", "CLASS"]).key_columns(&["TASK"]);
        description.tasks.iter().for_each(|task| tasks.row([task.task.clone(), task.class.clone()]));
        text.push_str(&format!("\n{}", tasks.render_in(width, false)));
    }
    if let Some(items) = description.items.as_ref().filter(|items| !items.is_empty()) {
        let mut table = Table::new(&["BATCH", "ITEM", "ATTEMPT", "TIME", "CPU", "MEMORY"])
            .key_columns(&["BATCH", "ITEM"]);
        for it in items {
            let usage = super::batch::usage_cells(Some(it.seconds), it.cpu_seconds, it.peak_memory);
            table.row(
                [it.batch.clone(), it.item.to_string(), it.attempt.to_string()].into_iter().chain(usage),
            );
        }
        text.push_str(&format!("\n{}", table.render_in(width, false)));
    }
    if let Some(seen) = description.node.last_seen.as_ref().filter(|seen| !seen.running.is_empty()) {
        let mut tasks =
            Table::new(&["LAST KNOWN TASK", "CLASS", "JOB"]).key_columns(&["LAST KNOWN TASK", "JOB"]);
        let attempt =
            |InstanceView { job, name, attempt }| format!("{} attempt {attempt}", instance_name(job, name));
        for task in seen.running.iter().cloned() {
            tasks.row([
                task.task.unwrap_or_default(),
                task.class,
                task.instance.map(attempt).unwrap_or_default(),
            ]);
        }
        text.push_str(&format!("\n{}", tasks.render_in(width, false)));
    }
    text
}

#[cfg(test)]
mod tests {
    use phalanx::NodeStatus;
    use phalanx_operator::api::NodeRecords;
    use phalanx_operator::api::Snapshot;
    use phalanx_operator::{MissingNode, NodeDetails, Part};
    use serde_json::json;

    use super::*;
    use crate::output::samples;

    fn listed(members: &[&str], missing: &[&str]) -> Vec<NodeView> {
        let mut status = samples::control_status();
        if let Part::Control(control) = &mut status.part {
            control.members = members.iter().copied().map(samples::member).collect();
        }
        let missing = missing.iter().copied().map(samples::missing).collect();
        let (list, _) = ListNodes::default().select(&Snapshot { status, nodes: samples::nodes(), missing });
        samples::received(&list).nodes
    }

    fn described(details: NodeDetails, missing: Option<&MissingNode>) -> NodeDescription {
        samples::received(&NodeDescription::new(details, missing))
    }

    #[test]
    fn each_node_is_listed_once() {
        insta::assert_snapshot!(table(&listed(&["control-1", "control-2"], &[])).render(false));
    }

    #[test]
    fn missing_worker_is_listed_until_it_returns() {
        let nodes = listed(&["control-2"], &["control-2", "worker-0", "worker-1"]);
        let missing: Vec<_> = nodes.iter().filter(|node| node.last_seen.is_some()).collect();
        assert_eq!(missing.len(), 1, "the others have returned, or are not workers");
        insta::assert_snapshot!(format!("{}{:#}", table(&nodes).render(false), json!(missing[0])));
        insta::assert_snapshot!(table(&nodes).at_widths());
    }

    #[test]
    fn a_node_is_described() {
        insta::assert_snapshot!(description(&described(samples::details(), None), None));
    }

    #[test]
    fn a_missing_worker_is_described() {
        let details = |lost| NodeDetails {
            node: samples::id("worker-0"),
            worker: None,
            member: None,
            lost: Some(lost),
            tasks: Vec::new(),
            error: None,
            version: None,
        };
        let missing = described(details(NodeStatus::NotConnected), Some(&samples::missing("worker-0")));
        insta::assert_snapshot!(description(&missing, None));
        let stopped = described(details(NodeStatus::Stopped), None);
        assert!(!description(&stopped, None).contains("lost"));
        assert_eq!(json!(stopped)["state"], "stopped");
        insta::assert_snapshot!([40, 60, 80, 120].map(|width| description(&missing, Some(width))).join("\n"));
    }

    #[test]
    fn json_output_is_stable() {
        let member = samples::member("control-2");
        let control = NodeView::from(NodeRecords { member: Some(&member), ..NodeRecords::default() });
        insta::assert_snapshot!(format!("{:#}", json!([described(samples::details(), None), control])));
    }
}
