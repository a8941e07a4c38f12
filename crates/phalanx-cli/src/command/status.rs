//! `phalanx status`: shows a node's state, and optionally waits until it is ready.

use std::time::Duration;

use clap::Args;
use phalanx_operator::api::cluster::{ControlView, DiscoveryView, GetStatus, StatusView};
use phalanx_operator::api::state::{CheckState, ClusterStateView};
use phalanx_operator::forms::TimeSpan;
use tokio::time::{Instant, sleep, timeout};

use crate::exit::{Exit, Failure};
use crate::output::{FormatArguments, Table, escape, plural, print, terminal_width};
use crate::target::Target;

/// Interval between polls of a node that is not ready yet: short enough to feel instant, long enough not to
/// load the node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Exit with 1 unless the node is ready
    #[arg(long)]
    ready: bool,
    /// Exit with 1 unless the cluster can commit a write; with --wait, wait for that too
    #[arg(long)]
    writable: bool,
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
        let started = Instant::now();
        let mut status = match self.wait {
            None => self.target.local().invoke(GetStatus {}).await?,
            Some(limit) => self.wait_for(limit).await?,
        };
        let mut outcome = self.check_ready(&status);
        if self.writable && outcome.is_ok() {
            // The leader can change while the write waits, so the earlier status is outdated.
            match self.check_writable(started).await {
                Ok(current) => status.cluster_state = status.cluster_state.and(Some(current)),
                Err(failure) => {
                    status = self.target.local().invoke(GetStatus {}).await.unwrap_or(status);
                    outcome = Err(failure);
                }
            }
        }
        self.format.print(&status, |status| print(&text(status, terminal_width())))?;
        outcome
    }

    fn check_ready(&self, status: &StatusView) -> Result<(), Failure> {
        if (self.ready || self.wait.is_some()) && !status.ready {
            return Err(Failure::new(
                Exit::Failed,
                format!("not ready: {}", status.explanation.trim_start_matches("ready: ")),
            ));
        }
        Ok(())
    }

    /// Tests a write. Repeats a failed test until the time limit of `--wait`, which began at `started`.
    async fn check_writable(&self, started: Instant) -> Result<ClusterStateView, Failure> {
        loop {
            let failure = match self.target.invoke(CheckState { compare: false }).await {
                Ok(state) => return Ok(state),
                Err(failure) => failure,
            };
            let is_final = failure.category == phalanx_operator::forms::Code::Unsupported;
            if is_final || self.wait.is_none_or(|limit| started.elapsed() >= limit.0) {
                return Err(failure);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls until the node is ready. If `limit` expires first, returns the last result.
    async fn wait_for(&self, limit: TimeSpan) -> Result<StatusView, Failure> {
        let mut last = Err(Failure::new(Exit::Unreachable, format!("no node responded within {limit}")));
        let polling = async {
            loop {
                last = self.target.local().invoke(GetStatus {}).await;
                match &last {
                    Ok(status) if status.ready => return,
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

fn text(status: &StatusView, width: Option<usize>) -> String {
    let state = if status.ready { "ready" } else { "not ready" };
    let mut lines = vec![
        format!("cluster  {}", status.cluster),
        format!("node     {}@{} ({}, {})", status.node, status.generation, status.role, status.version),
        format!("address  {}", status.listen),
        // Strip the leading `ready: `, because a worker's explanation begins with its own status, which is
        // usually `ready`. A control node's `serving: ` is redundant too.
        format!(
            "state    {state}: {}",
            status.explanation.trim_start_matches("ready: ").trim_start_matches("serving: ")
        ),
    ];
    if let Some(worker) = &status.worker {
        lines.push(format!("owner    {}", worker.owner.as_deref().unwrap_or("none")));
    }
    let Some(control) = status.control.clone() else { return escape::lines(lines) };
    lines.push(format!("id       {}", control.cluster_id));
    lines.push(format!("hosts    {}, counting control nodes", plural(control.hosted, "node")));
    if let Some(state) = &status.cluster_state {
        lines.push(format!("raft     {}", super::state::summary(state)));
    }
    if let Some(versions) = &status.versions {
        if let Some(feature) = &versions.feature {
            lines.push(format!("needs    version {} on every control node, for {feature}", versions.minimum));
        }
        lines.extend(versions.holding_back().map(|member| format!("upgrade  held back: {member}")));
    }
    if status.gossip_backend {
        lines.push(
            "records  read-only: a control node is older, or this node has not \
             finished its switch to Raft"
                .to_owned(),
        );
    }
    escape::lines(lines) + &tables(control, width)
}

fn tables(control: ControlView, width: Option<usize>) -> String {
    let mut members = Table::new(&["CONTROL NODE", "STATE", "LIVENESS", "WEIGHT", "ZONE", "ADDRESSES"])
        .key_columns(&["CONTROL NODE", "LIVENESS", "STATE"]);
    for member in control.members {
        let (state, weight) = (member.state.unwrap_or_default(), member.weight.to_string());
        members.row([member.node, state, member.liveness, weight, member.zone, member.addresses.join(" ")]);
    }
    let mut text = format!("\n{}", members.render_in(width, false));
    let DiscoveryView { discovery, sockets } = control.discovery;
    if !discovery.is_empty() {
        let mut table = Table::new(&["DISCOVERY", "FOUND", "ERROR"])
            .key_columns(&["DISCOVERY"])
            .reason_columns(&["ERROR"]);
        for strategy in discovery {
            table.row([strategy.name, strategy.found.to_string(), strategy.error.unwrap_or_default()]);
        }
        text.push_str(&format!("\n{}", table.render_in(width, false)));
    }
    if !sockets.is_empty() {
        let mut table = Table::new(&["ADDRESS", "NODE", "ERROR"])
            .key_columns(&["ADDRESS", "NODE"])
            .reason_columns(&["ERROR"]);
        for socket in sockets {
            table.row([socket.socket, socket.node.unwrap_or_default(), socket.error.unwrap_or_default()]);
        }
        text.push_str(&format!("\n{}", table.render_in(width, false)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples;

    /// Returns the view of a status as the CLI receives it from a node.
    fn view(status: &phalanx_operator::Status) -> StatusView {
        samples::received(&StatusView::new(status, &[]))
    }

    #[test]
    fn a_control_node_is_shown() {
        insta::assert_snapshot!(text(&view(&samples::control_status()), None));
        let shown = [40, 60, 80, 120].map(|width| text(&view(&samples::control_status()), Some(width)));
        insta::assert_snapshot!(shown.join("\n"));
    }

    #[test]
    fn a_worker_is_shown() {
        insta::assert_snapshot!(text(&view(&samples::worker_status()), None));
    }

    #[test]
    fn json_output_is_stable() {
        let all = [samples::control_status(), samples::worker_status()].map(|status| view(&status));
        insta::assert_snapshot!(format!("{:#}", serde_json::json!(all)));
    }
}
