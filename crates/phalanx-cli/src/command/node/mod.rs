//! `phalanx node`: inspects and manages individual nodes.

mod drain;
mod label;

use clap::{Args, Subcommand};
use phalanx::{NodeId, NodeStatus, Usage};
use phalanx_operator::forms::leaving::DrainKind;
use phalanx_operator::forms::{Rows, rows};
use phalanx_operator::{MissingNode, Node, NodeDetails, Part};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::{
    Format, FormatArguments, Table, escape, json, print, print_json, print_table, terminal_width,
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
    /// Forget a missing worker that will not return
    Forget {
        /// Name of the worker
        node: NodeId,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArguments,
    },
}

/// The worker whose status `node ready` or `node standby` changes.
#[derive(Debug, Args)]
pub(crate) struct WorkerArguments {
    /// Name of the worker
    node: NodeId,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl WorkerArguments {
    async fn run(self, takes_tasks: bool) -> Result<(), Failure> {
        let worker = self.target.calls().await?.worker(&self.node);
        let status = if takes_tasks { worker.take_tasks().await? } else { worker.standby().await? };
        match self.format.output {
            Format::Json => print_json(&json!({"node": self.node.as_str(), "status": json::word(status)})),
            Format::Table if status == phalanx::NodeStatus::Standby => {
                print(&format!("{} is on standby\n", self.node))
            }
            Format::Table => print(&format!("{} is {status}\n", self.node)),
        }
    }
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Ls { target, format } => list(&target, format.output).await,
            Self::Describe { node, target, format } => {
                let mut client = target.connect().await?;
                let details = client.node(node).await?;
                let missing = match details.lost {
                    Some(_) => client.missing_node(details.node.clone()).await?,
                    None => None,
                };
                match format.output {
                    Format::Json => print_json(&json::details(&details, missing.as_ref())),
                    Format::Table => print(&description(&details, missing.as_ref(), terminal_width())),
                }
            }
            Self::Label(label) => label.run().await,
            Self::Ready(arguments) => arguments.run(true).await,
            Self::Standby(arguments) => arguments.run(false).await,
            Self::Stop(stop) => stop.run().await,
            Self::Drain(drain) => drain.run().await,
            Self::Forget { node, target, format } => {
                target.connect().await?.forget(node.clone()).await?;
                json::done(format.output, &json!({"node": node.as_str(), "forgotten": true}))
            }
        }
    }
}

async fn list(target: &Target, format: Format) -> Result<(), Failure> {
    let mut client = target.connect().await?;
    let nodes = client.nodes().await?;
    let status = client.status().await?;
    let members = match status.part {
        Part::Control(control) => control.members,
        Part::Worker(_) => Vec::new(),
    };
    let missing = client.missing().await?.unwrap_or_default();
    let rows = rows(&nodes, &members, &missing);
    rows.values().filter_map(json::Known::earlier_control).for_each(warn_outdated);
    match format {
        Format::Json => {
            let all: Vec<_> = rows.values().map(|known| json::node(*known)).collect();
            let unreachable: Vec<&str> = nodes.silent.iter().map(NodeId::as_str).collect();
            print_json(&json!({"nodes": all, "silent": unreachable}))?;
        }
        Format::Table => print_table(&table(&rows))?,
    }
    if nodes.silent.is_empty() {
        return Ok(());
    }
    let unreachable: Vec<&str> = nodes.silent.iter().map(NodeId::as_str).collect();
    Err(Failure::new(
        Exit::Failed,
        format!(
            "these control nodes did not respond, so their workers are not listed: {}",
            unreachable.join(", ")
        ),
    ))
}

/// Warns that a control node is too old to report its missing workers.
pub(super) fn warn_outdated(node: &NodeId) {
    errln!("phalanx: {node} runs an older version that does not report missing workers");
}

fn table(rows: &Rows<'_>) -> Table {
    let mut columns = vec!["NODE", "ROLE", "STATUS", "OWNER", "TASKS", "LABELS"];
    let has_missing = rows.values().any(|known| known.missing.is_some());
    columns.extend(has_missing.then_some("MISSING SINCE"));
    let has_drains = rows.values().any(|known| known.worker.and_then(drain).is_some());
    columns.extend(has_drains.then_some("DRAIN"));
    let kept: &[&str] = if has_drains { &["NODE", "STATUS", "DRAIN"] } else { &["NODE", "STATUS"] };
    let mut table = Table::new(&columns).key_columns(kept);
    for (name, known) in rows {
        let worker_cell = |format: fn(&Node) -> String| known.worker.map(format);
        let missing_cell = |format: fn(&MissingNode) -> String| known.missing.map(format);
        let mut row = vec![
            name.to_string(),
            json::role(known.member).to_owned(),
            known.state().unwrap_or_default(),
            worker_cell(|worker| worker.owner.to_string()).unwrap_or_default(),
            worker_cell(|worker| worker.tasks.to_string())
                .or(missing_cell(last_task_count))
                .unwrap_or_default(),
            worker_cell(|worker| crate::output::short_labels(&worker.labels))
                .or(missing_cell(|missing| crate::output::short_labels(&missing.labels)))
                .unwrap_or_default(),
        ];
        if has_missing {
            row.push(missing_cell(|missing| json::time(missing.since_unix_ms)).unwrap_or_default());
        }
        if has_drains {
            row.push(known.worker.and_then(drain).unwrap_or_default().to_owned());
        }
        table.row(row);
    }
    table
}

/// Returns the kind of a worker's drain, or `None` if it is not drained.
fn drain(worker: &Node) -> Option<&'static str> {
    let kind = DrainKind::of(&worker.labels).filter(|_| !worker.status.takes_tasks())?;
    Some(match kind {
        DrainKind::Persistent => "persistent",
        DrainKind::ScaleDown => "scale-down",
        _ => "until-restart",
    })
}

/// Formats the number of tasks that a missing worker had when it was last seen, in parentheses.
pub(super) fn last_task_count(missing: &MissingNode) -> String {
    missing.tasks.map_or_else(|| "(?)".to_owned(), |tasks| format!("({tasks})"))
}

/// Formats the usage metrics that a worker reports.
fn usage(usage: &Usage) -> String {
    let Usage { memory_percent, cpu_percent, load_percent, disk_percent } = usage;
    let metrics =
        [("memory", memory_percent), ("cpu", cpu_percent), ("load", load_percent), ("disk", disk_percent)];
    let known = metrics.iter().filter_map(|(name, percent)| Some(format!("{name} {} %", (**percent)?)));
    known.collect::<Vec<_>>().join(", ")
}

fn description(details: &NodeDetails, missing: Option<&MissingNode>, width: Option<usize>) -> String {
    let mut lines = vec![format!("node      {}", details.node)];
    let mut field = |name: &str, value: String| lines.push(format!("{name:<10}{value}"));
    field("role", json::role(details.member.as_ref()).to_owned());
    if let Some(worker) = &details.worker {
        field("boot", worker.generation.to_string());
        field("status", json::word(worker.status));
        field("owner", format!("{} (fence {})", worker.owner, worker.fence));
        field("labels", crate::output::short_labels(&worker.labels));
        field("classes", worker.classes.join(" "));
        field("usage", usage(&worker.usage));
    }
    match (details.lost, missing) {
        (_, Some(missing)) => {
            let (status, since) = (json::word(NodeStatus::NotConnected), json::time(missing.since_unix_ms));
            field("status", format!("{status} since {since}"));
            field("boot", missing.generation.to_string());
            field("was on", format!("{} (fence {})", missing.owner, missing.fence));
            field("labels", crate::output::short_labels(&missing.labels));
            field("classes", missing.classes.join(" "));
            let tasks =
                missing.tasks.map_or_else(|| "an unknown number".to_owned(), |tasks| tasks.to_string());
            field("tasks", format!("{tasks} when last seen"));
        }
        // The worker announced that it was stopping, so it is not lost.
        (Some(NodeStatus::Stopped), None) => field("status", json::word(NodeStatus::Stopped)),
        (Some(lost), None) => field("status", format!("{} (lost)", json::word(lost))),
        (None, None) => {}
    }
    if let Some(member) = &details.member {
        let state = member.state.map_or("unknown", |state| state.as_str());
        field("control", format!("{state}, {}", member.liveness.as_str()));
        field("weight", member.weight.to_string());
        field("zone", member.zone.clone());
        let addresses: Vec<String> = member.addresses.iter().map(ToString::to_string).collect();
        field("addresses", addresses.join(" "));
    }
    if let Some(version) = &details.version {
        field("version", version.clone());
    }
    if let Some(error) = &details.error {
        field("error", error.clone());
    }
    let mut text = escape::lines(lines.iter().map(|line| line.trim_end()));
    if !details.tasks.is_empty() {
        let mut tasks = Table::new(&["TASK", "CLASS"]).key_columns(&["TASK"]);
        details.tasks.iter().for_each(|task| tasks.row([task.task.clone(), task.class.clone()]));
        text.push_str(&format!("\n{}", tasks.render_in(width, false)));
    }
    if let Some(missing) = missing.filter(|missing| !missing.running.is_empty()) {
        let mut tasks =
            Table::new(&["LAST KNOWN TASK", "CLASS", "JOB"]).key_columns(&["LAST KNOWN TASK", "JOB"]);
        for task in &missing.running {
            let instance = task.instance.as_ref().map(crate::output::attempt_name).unwrap_or_default();
            tasks.row([task.task.clone().unwrap_or_default(), task.class.clone(), instance]);
        }
        text.push_str(&format!("\n{}", tasks.render_in(width, false)));
    }
    text
}

#[cfg(test)]
mod tests {
    use phalanx_operator::Nodes;

    use super::*;
    use crate::output::samples;

    #[test]
    fn each_node_is_listed_once() {
        let (nodes, member) =
            (samples::nodes(), [samples::member("control-1"), samples::member("control-2")]);
        insta::assert_snapshot!(table(&rows(&nodes, &member, &[])).render(false));
    }

    #[test]
    fn missing_worker_is_listed_until_it_returns() {
        let (nodes, member) = (samples::nodes(), [samples::member("control-2")]);
        let missing = ["control-2", "worker-0", "worker-1"].map(samples::missing);
        let rows = rows(&nodes, &member, &missing);
        let missing: Vec<_> = rows.iter().filter(|(_, known)| known.missing.is_some()).collect();
        assert_eq!(missing.len(), 1, "the others have returned, or are not workers");
        insta::assert_snapshot!(format!("{}{:#}", table(&rows).render(false), json::node(*missing[0].1)));
        insta::assert_snapshot!(table(&rows).at_widths());
    }

    #[test]
    fn a_node_is_described() {
        insta::assert_snapshot!(description(&samples::details(), None, None));
    }

    #[test]
    fn older_control_node_is_detected_by_its_classes() {
        let (mut nodes, member) = (samples::nodes(), [samples::member("control-1")]);
        let earlier = |nodes: &Nodes| {
            let rows = rows(nodes, &member, &[]);
            rows.values().filter_map(json::Known::earlier_control).cloned().collect::<Vec<_>>()
        };
        assert_eq!(earlier(&nodes), [samples::id("control-1")], "only control nodes need the operator class");
        nodes.nodes[0].classes.push("phalanx.operator/1".into());
        assert_eq!(earlier(&nodes), []);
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
        let missing = samples::missing("worker-0");
        insta::assert_snapshot!(description(&details(NodeStatus::NotConnected), Some(&missing), None));
        let stopped = details(NodeStatus::Stopped);
        assert!(!description(&stopped, None, None).contains("lost"));
        assert_eq!(json::details(&stopped, None)["state"], "stopped");
        let shown = [40, 60, 80, 120]
            .map(|width| description(&details(NodeStatus::NotConnected), Some(&missing), Some(width)));
        insta::assert_snapshot!(shown.join("\n"));
    }

    #[test]
    fn json_output_is_stable() {
        let member = samples::member("control-2");
        let views = vec![
            json::details(&samples::details(), None),
            json::node(json::Known { member: Some(&member), ..json::Known::default() }),
        ];
        insta::assert_snapshot!(format!("{:#}", serde_json::Value::from(views)));
    }
}
