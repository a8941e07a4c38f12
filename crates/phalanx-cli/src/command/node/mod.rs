//! `phalanx node`: inspects and manages individual nodes.

mod ending;
mod label;

use clap::{Args, Subcommand};
use phalanx::{NodeId, NodeStatus, Usage};
use phalanx_operator::forms::leaving::DrainKind;
use phalanx_operator::forms::{Rows, rows};
use phalanx_operator::{MissingNode, Node, NodeDetails, Part};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, json, print, print_json, print_table, room, visible};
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
    Ready(Turn),
    /// Make a worker refuse new tasks; running tasks continue
    #[command(after_help = "Example: phalanx node standby camera-7")]
    Standby(Turn),
    /// Stop a worker's tasks and make it refuse new ones
    Stop(ending::Stop),
    /// Drain a worker: move its job instances and replicas elsewhere, and let other tasks finish
    Drain(ending::Drain),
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
pub(crate) struct Turn {
    /// Name of the worker
    node: NodeId,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Turn {
    async fn run(self, takes_tasks: bool) -> Result<(), Failure> {
        let worker = self.target.calls().await?.worker(&self.node);
        let status = if takes_tasks { worker.take_tasks().await? } else { worker.standby().await? };
        match self.format.output {
            Format::Json => print_json(&json!({"node": self.node.as_str(), "status": json::word(status)})),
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
                    Format::Table => print(&description(&details, missing.as_ref(), room())),
                }
            }
            Self::Label(label) => label.run().await,
            Self::Ready(turn) => turn.run(true).await,
            Self::Standby(turn) => turn.run(false).await,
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
    rows.values().filter_map(json::Known::earlier_control).for_each(earlier);
    match format {
        Format::Json => {
            let all: Vec<_> = rows.values().map(|known| json::node(*known)).collect();
            let silent: Vec<&str> = nodes.silent.iter().map(NodeId::as_str).collect();
            print_json(&json!({"nodes": all, "silent": silent}))?;
        }
        Format::Table => print_table(&table(&rows))?,
    }
    if nodes.silent.is_empty() {
        return Ok(());
    }
    let silent: Vec<&str> = nodes.silent.iter().map(NodeId::as_str).collect();
    Err(Failure::new(
        Exit::Failed,
        format!(
            "these control nodes did not respond, so their workers are not listed: {}",
            silent.join(", ")
        ),
    ))
}

/// Warns that a control node is too old to report its missing workers.
pub(super) fn earlier(node: &NodeId) {
    say!("phalanx: {node} runs an older version that does not report missing workers");
}

fn table(rows: &Rows<'_>) -> Table {
    let mut columns = vec!["NODE", "ROLE", "STATUS", "OWNER", "TASKS", "LABELS"];
    let has_missing = rows.values().any(|known| known.missing.is_some());
    columns.extend(has_missing.then_some("MISSING SINCE"));
    let has_drains = rows.values().any(|known| known.worker.and_then(drain).is_some());
    columns.extend(has_drains.then_some("DRAIN"));
    let kept: &[&str] = if has_drains { &["NODE", "STATUS", "DRAIN"] } else { &["NODE", "STATUS"] };
    let mut table = Table::new(&columns).keeps(kept);
    for (name, known) in rows {
        let of_worker = |say: fn(&Node) -> String| known.worker.map(say);
        let of_missing = |say: fn(&MissingNode) -> String| known.missing.map(say);
        let mut row = vec![
            name.to_string(),
            json::role(known.member).to_owned(),
            known.state().unwrap_or_default(),
            of_worker(|worker| worker.owner.to_string()).unwrap_or_default(),
            of_worker(|worker| worker.tasks.to_string()).or(of_missing(tasks_then)).unwrap_or_default(),
            of_worker(|worker| crate::output::short_labels(&worker.labels))
                .or(of_missing(|missing| crate::output::short_labels(&missing.labels)))
                .unwrap_or_default(),
        ];
        if has_missing {
            row.push(of_missing(|missing| json::time(missing.since_unix_ms)).unwrap_or_default());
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
pub(super) fn tasks_then(missing: &MissingNode) -> String {
    missing.tasks.map_or_else(|| "(?)".to_owned(), |tasks| format!("({tasks})"))
}

/// Formats the usage metrics that a worker reports.
fn usage(usage: &Usage) -> String {
    let Usage { memory_percent, cpu_percent, load_percent, disk_percent } = usage;
    let parts =
        [("memory", memory_percent), ("cpu", cpu_percent), ("load", load_percent), ("disk", disk_percent)];
    let known = parts.iter().filter_map(|(name, percent)| Some(format!("{name} {} %", (**percent)?)));
    known.collect::<Vec<_>>().join(", ")
}

fn description(details: &NodeDetails, missing: Option<&MissingNode>, room: Option<usize>) -> String {
    let mut lines = vec![format!("node      {}", details.node)];
    let mut say = |name: &str, value: String| lines.push(format!("{name:<10}{value}"));
    say("role", json::role(details.member.as_ref()).to_owned());
    if let Some(worker) = &details.worker {
        say("boot", worker.generation.to_string());
        say("status", json::word(worker.status));
        say("owner", format!("{} (fence {})", worker.owner, worker.fence));
        say("labels", crate::output::short_labels(&worker.labels));
        say("classes", worker.classes.join(" "));
        say("usage", usage(&worker.usage));
    }
    match (details.lost, missing) {
        (_, Some(missing)) => {
            let (status, since) = (json::word(NodeStatus::NotConnected), json::time(missing.since_unix_ms));
            say("status", format!("{status} since {since}"));
            say("boot", missing.generation.to_string());
            say("was on", format!("{} (fence {})", missing.owner, missing.fence));
            say("labels", crate::output::short_labels(&missing.labels));
            say("classes", missing.classes.join(" "));
            let tasks =
                missing.tasks.map_or_else(|| "an unknown number".to_owned(), |tasks| tasks.to_string());
            say("tasks", format!("{tasks} when last seen"));
        }
        // The worker announced that it was stopping, so it is not lost.
        (Some(NodeStatus::Stopped), None) => say("status", json::word(NodeStatus::Stopped)),
        (Some(lost), None) => say("status", format!("{} (lost)", json::word(lost))),
        (None, None) => {}
    }
    if let Some(member) = &details.member {
        let state = member.state.map_or("unknown", |state| state.as_str());
        say("control", format!("{state}, {}", member.liveness.as_str()));
        say("weight", member.weight.to_string());
        say("zone", member.zone.clone());
        let addresses: Vec<String> = member.addresses.iter().map(ToString::to_string).collect();
        say("addresses", addresses.join(" "));
    }
    if let Some(version) = &details.version {
        say("version", version.clone());
    }
    if let Some(error) = &details.error {
        say("error", error.clone());
    }
    let mut text = visible::lines(lines.iter().map(|line| line.trim_end()));
    if !details.tasks.is_empty() {
        let mut tasks = Table::new(&["TASK", "CLASS"]).keeps(&["TASK"]);
        details.tasks.iter().for_each(|task| tasks.row([task.task.clone(), task.class.clone()]));
        text.push_str(&format!("\n{}", tasks.render_in(room, false)));
    }
    if let Some(missing) = missing.filter(|missing| !missing.running.is_empty()) {
        let mut tasks = Table::new(&["LAST KNOWN TASK", "CLASS", "JOB"]).keeps(&["LAST KNOWN TASK", "JOB"]);
        for task in &missing.running {
            let instance = task.instance.as_ref().map(crate::output::attempt_name).unwrap_or_default();
            tasks.row([task.task.clone().unwrap_or_default(), task.class.clone(), instance]);
        }
        text.push_str(&format!("\n{}", tasks.render_in(room, false)));
    }
    text
}

#[cfg(test)]
mod tests {
    use phalanx_operator::Nodes;

    use super::*;
    use crate::output::samples;

    #[test]
    fn nodes_are_listed_once_each() {
        let (nodes, member) =
            (samples::nodes(), [samples::member("control-1"), samples::member("control-2")]);
        insta::assert_snapshot!(table(&rows(&nodes, &member, &[])).render(false));
    }

    #[test]
    fn a_missing_worker_stays_in_the_list_until_it_is_back() {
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
    fn a_control_node_of_an_earlier_version_is_known_by_its_classes() {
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
            .map(|room| description(&details(NodeStatus::NotConnected), Some(&missing), Some(room)));
        insta::assert_snapshot!(shown.join("\n"));
    }

    #[test]
    fn the_json_forms_are_stable() {
        let member = samples::member("control-2");
        let forms = vec![
            json::details(&samples::details(), None),
            json::node(json::Known { member: Some(&member), ..json::Known::default() }),
        ];
        insta::assert_snapshot!(format!("{:#}", serde_json::Value::from(forms)));
    }
}
