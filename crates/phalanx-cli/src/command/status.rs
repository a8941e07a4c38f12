//! `phalanx status`: shows a node's state, and optionally waits until it is ready.

use std::time::Duration;

use clap::Args;
use phalanx_operator::forms::TimeSpan;
use phalanx_operator::{ControlStatus, NodeNotice, Part, Status};
use tokio::time::{sleep, timeout};

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, escape, json, print, print_json, terminal_width};
use crate::target::Target;

/// Interval between polls of a node that is not ready yet: short enough to feel instant, long enough not to
/// load the node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Exit with 1 unless the node is ready
    #[arg(long)]
    ready: bool,
    /// Wait up to this time for the node to become ready, such as 30s; implies --ready
    #[arg(long, value_name = "DURATION")]
    wait: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let last = match self.wait {
            None => self.query().await,
            Some(limit) => self.wait_for(limit).await,
        };
        let (status, notices) = last?;
        match self.format.output {
            Format::Json => print_json(&json::status(&status, &notices))?,
            Format::Table => print(&text(&status, terminal_width()))?,
        }
        if (self.ready || self.wait.is_some()) && !status.ready {
            return Err(Failure::new(
                Exit::Failed,
                format!("not ready: {}", status.explanation.trim_start_matches("ready: ")),
            ));
        }
        Ok(())
    }

    async fn query(&self) -> Result<(Status, Vec<NodeNotice>), Failure> {
        let mut client = self.target.connect().await?;
        let status = client.status().await?;
        Ok((status, client.notices().await?))
    }

    /// Polls until the node is ready. If `limit` expires first, returns the last result.
    async fn wait_for(&self, limit: TimeSpan) -> Result<(Status, Vec<NodeNotice>), Failure> {
        let mut last = Err(Failure::new(Exit::Unreachable, format!("no node responded within {limit}")));
        let polling = async {
            loop {
                last = self.query().await;
                match &last {
                    Ok((status, _)) if status.ready => return,
                    Err(failure) if !failure.is_unreachable() => return,
                    _ => sleep(POLL_INTERVAL).await,
                }
            }
        };
        // The last result is returned whether or not the timeout expired.
        let _ = timeout(limit.into(), polling).await;
        last
    }
}

fn text(status: &Status, width: Option<usize>) -> String {
    let state = if status.ready { "ready" } else { "not ready" };
    let role = match status.part {
        Part::Control(_) => "control",
        Part::Worker(_) => "worker",
    };
    let mut lines = vec![
        format!("cluster  {}", status.cluster),
        format!("node     {} ({role}, {})", status.node, status.version),
        format!("address  {}", status.listen),
        // Strip the leading `ready: `, because a worker's explanation begins with its own status, which is
        // usually `ready`. A control node's `serving: ` is redundant too.
        format!(
            "state    {state}: {}",
            status.explanation.trim_start_matches("ready: ").trim_start_matches("serving: ")
        ),
    ];
    let tables = match &status.part {
        Part::Worker(worker) => {
            let owner = worker.owner.as_ref().map_or("none", |owner| owner.as_str());
            lines.push(format!("owner    {owner}"));
            String::new()
        }
        Part::Control(control) => {
            lines.push(format!("id       {}", control.cluster_id));
            lines.push(format!("workers  {} hosted here", control.hosted));
            tables(control, width)
        }
    };
    let lines = escape::lines(lines);
    lines + &tables
}

fn tables(control: &ControlStatus, width: Option<usize>) -> String {
    let mut members = Table::new(&["CONTROL NODE", "STATE", "LIVENESS", "WEIGHT", "ZONE", "ADDRESSES"])
        .key_columns(&["CONTROL NODE", "LIVENESS", "STATE"]);
    for member in &control.members {
        let addresses: Vec<String> = member.addresses.iter().map(ToString::to_string).collect();
        members.row([
            member.node.node.to_string(),
            member.state.map(|state| state.as_str().to_owned()).unwrap_or_default(),
            member.liveness.as_str().to_owned(),
            member.weight.to_string(),
            member.zone.clone(),
            addresses.join(" "),
        ]);
    }
    let mut text = format!("\n{}", members.render_in(width, false));
    let mut discovery =
        Table::new(&["DISCOVERY", "FOUND", "ERROR"]).key_columns(&["DISCOVERY"]).reason_columns(&["ERROR"]);
    for strategy in &control.discovery {
        let error = strategy.error.clone().unwrap_or_default();
        discovery.row([strategy.name.clone(), strategy.found.to_string(), error]);
    }
    if !control.discovery.is_empty() {
        text.push_str(&format!("\n{}", discovery.render_in(width, false)));
    }
    let mut sockets = Table::new(&["ADDRESS", "NODE", "ERROR"])
        .key_columns(&["ADDRESS", "NODE"])
        .reason_columns(&["ERROR"]);
    for socket in &control.sockets {
        let node = socket.node.as_ref().map(ToString::to_string).unwrap_or_default();
        sockets.row([socket.socket.to_string(), node, socket.error.clone().unwrap_or_default()]);
    }
    if !control.sockets.is_empty() {
        text.push_str(&format!("\n{}", sockets.render_in(width, false)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples;

    #[test]
    fn a_control_node_is_shown() {
        insta::assert_snapshot!(text(&samples::control_status(), None));
        let shown = [40, 60, 80, 120].map(|width| text(&samples::control_status(), Some(width)));
        insta::assert_snapshot!(shown.join("\n"));
    }

    #[test]
    fn a_worker_is_shown() {
        insta::assert_snapshot!(text(&samples::worker_status(), None));
    }

    #[test]
    fn json_output_is_stable() {
        let all =
            [samples::control_status(), samples::worker_status()].map(|status| json::status(&status, &[]));
        insta::assert_snapshot!(format!("{:#}", serde_json::Value::from(all.to_vec())));
    }
}
