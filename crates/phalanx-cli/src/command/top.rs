//! `phalanx top`: shows the resource usage of all nodes, and refreshes it periodically.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};
use std::time::Duration;

use clap::Args;
use phalanx::{NodeId, NodeStatus, Usage};
use phalanx_base::sorted::SortedMap;
use phalanx_operator::api::nodes::{LastSeen, UsageView};
use phalanx_operator::forms::{self, ResourcesView, TimeSpan};
use phalanx_operator::{AskError, MissingNode, Node, Nodes};
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};

use super::node::last_task_count;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, Table, print_json_while_read, print_page};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "If the output is not a terminal, prints the table once. Example: phalanx top --interval 5s"
)]
pub(crate) struct Arguments {
    /// Time between refreshes, from 100ms to 30s
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = refresh_interval)]
    interval: Duration,
    /// Exit after N refreshes
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

type Reserved = BTreeMap<NodeId, ResourcesView>;

/// Parses the refresh interval. The interval has an upper bound, because a node disconnects a client that is
/// idle for a minute.
fn refresh_interval(text: &str) -> Result<Duration, String> {
    let refresh_interval: Duration = text.parse::<TimeSpan>().map_err(|error| error.to_string())?.into();
    let range = Duration::from_millis(100)..=Duration::from_secs(30);
    if range.contains(&refresh_interval) { Ok(refresh_interval) } else { Err("use 100ms to 30s".to_owned()) }
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let is_live = stdout().is_terminal() && self.format.output == Format::Table;
        let mut remaining = self.limit.unwrap_or(if is_live { u64::MAX } else { 1 });
        let mut client = self.target.connect().await?;
        let mut calls = None;
        let mut ticks = interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while remaining > 0 {
            remaining -= 1;
            ticks.tick().await;
            let nodes = client.nodes().await?;
            let missing = still_missing(&nodes, client.missing().await?.ok_or(AskError::Unexpected)?);
            if calls.is_none() {
                calls = client.calls().await.ok();
            }
            let reserved = ResourcesView::query(calls.as_ref(), &nodes.nodes).await;
            match self.format.output {
                Format::Json => print_json_while_read(&to_json(&nodes, &missing, &reserved))?,
                Format::Table => {
                    print_page(&summary(&nodes, &missing), &table(&nodes, &missing, &reserved), is_live)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the missing workers that have not reconnected since.
fn still_missing(nodes: &Nodes, mut missing: Vec<MissingNode>) -> Vec<MissingNode> {
    // Both lists are sorted by name.
    missing.retain(|missing| nodes.nodes.binary_search_by(|node| node.node.cmp(&missing.node)).is_err());
    missing
}

fn summary(nodes: &Nodes, missing: &[MissingNode]) -> String {
    let ready = nodes.nodes.iter().filter(|node| node.status.takes_tasks()).count();
    let tasks: u64 = nodes.nodes.iter().map(|node| u64::from(node.tasks)).sum();
    let missing_note = match missing.len() {
        0 => String::new(),
        count => format!(", {count} missing"),
    };
    let unreachable_note = match nodes.silent.len() {
        0 => String::new(),
        count => {
            format!("; workers of {} not listed", crate::output::plural(count, "unreachable control node"))
        }
    };
    format!(
        "{}, {ready} ready, {}{missing_note}{unreachable_note}\n\n",
        crate::output::plural(nodes.nodes.len(), "node"),
        crate::output::plural(tasks, "task")
    )
}

fn table(nodes: &Nodes, missing: &[MissingNode], reserved: &Reserved) -> Table {
    let mut columns = vec!["NODE", "STATUS", "OWNER", "TASKS", "CPU", "MEMORY", "LOAD", "DISK"];
    columns.extend((!missing.is_empty()).then_some("MISSING SINCE"));
    let width = columns.len();
    columns.extend((!reserved.is_empty()).then_some("RESERVED"));
    let mut table = Table::new(&columns).key_columns(&["NODE", "STATUS", "TASKS", "CPU", "MEMORY"]);
    let hosted = nodes.nodes.iter().map(|node| (&node.node, row(node)));
    let status = forms::word(NodeStatus::NotConnected);
    let missing_rows = missing.iter().map(|missing| {
        let mut row =
            vec![missing.node.to_string(), status.clone(), String::new(), last_task_count(missing.tasks)];
        row.resize(8, String::new());
        row.push(forms::time(missing.since_unix_ms));
        (&missing.node, row)
    });
    let rows: SortedMap<&NodeId, Vec<String>> = hosted.chain(missing_rows).collect();
    for (node, mut row) in rows {
        row.resize(width, String::new());
        row.extend(reserved.get(node).map(ToString::to_string));
        row.resize(columns.len(), String::new());
        table.row(row);
    }
    table
}

fn row(node: &Node) -> Vec<String> {
    let percent = |usage: Option<u8>| usage.map(|percent| format!("{percent} %")).unwrap_or_default();
    vec![
        node.node.to_string(),
        forms::word(node.status),
        node.owner.to_string(),
        node.tasks.to_string(),
        percent(node.usage.cpu_percent),
        percent(node.usage.memory_percent),
        percent(node.usage.load_percent),
        percent(node.usage.disk_percent),
    ]
}

fn to_json(nodes: &Nodes, missing: &[MissingNode], reserved: &Reserved) -> Value {
    let node = |node: &Node| {
        let mut view = json!({
            "node": node.node.as_str(),
            "status": forms::word(node.status),
            "owner": node.owner.as_str(),
            "tasks": node.tasks,
            "usage": UsageView::from(&node.usage),
        });
        if let Some(resources) = reserved.get(&node.node) {
            view["resources"] = json!(resources);
        }
        view
    };
    let missing_view = |missing: &MissingNode| {
        json!({
            "node": missing.node.as_str(),
            "status": forms::word(NodeStatus::NotConnected),
            "owner": missing.owner.as_str(),
            // No task is known to be running on a missing worker, so report 0 to keep sums correct.
            "tasks": 0,
            "usage": UsageView::from(&Usage::default()),
            "since": forms::time(missing.since_unix_ms),
            "last_seen": LastSeen::from(missing),
        })
    };
    let hosted = nodes.nodes.iter().map(|listed| (&listed.node, node(listed)));
    let missing = missing.iter().map(|listed| (&listed.node, missing_view(listed)));
    let rows: SortedMap<&NodeId, Value> = hosted.chain(missing).collect();
    let unreachable: Vec<&str> = nodes.silent.iter().map(|node| node.as_str()).collect();
    json!({"nodes": rows.into_values().collect::<Vec<_>>(), "silent": unreachable})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples;

    #[test]
    fn nodes_are_shown_with_their_load() {
        let nodes = samples::nodes();
        let missing = still_missing(&nodes, ["worker-0", "worker-1"].map(samples::missing).to_vec());
        insta::assert_snapshot!(format!(
            "{}{}\n{:#}",
            summary(&nodes, &missing),
            table(&nodes, &missing, &Reserved::new()).render(false),
            to_json(&nodes, &missing, &Reserved::new())
        ));
        insta::assert_snapshot!(table(&nodes, &missing, &Reserved::new()).at_widths());
    }

    #[test]
    fn refresh_interval_is_bounded() {
        assert_eq!(refresh_interval("2s"), Ok(Duration::from_secs(2)));
        assert!(
            refresh_interval("1ms").is_err()
                && refresh_interval("1m").is_err()
                && refresh_interval("soon").is_err()
        );
    }
}
