//! `phalanx debug`: collects cluster diagnostics into one archive for a bug report.
//!
//! The archive omits everything that could be secret: environments, configurations, and the input and output
//! of tasks.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

use clap::Args;
use phalanx::{MetricsFormat, SystemWallClock, WallClock};
use phalanx_operator::api::NodeRecords;
use phalanx_operator::api::cluster::{FindingView, StatusView, gather};
use phalanx_operator::api::jobs::JobSummary;
use phalanx_operator::api::nodes::NodeView;
use phalanx_operator::{Client, Facts, MissingNode, Node, Part};
use serde_json::{Value, json};

use super::events::newest;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{json_text, print};
use crate::target::Target;

/// Size limit of the archive, chosen to fit an issue tracker's attachment limit.
const BYTES_MAX: usize = 32 << 20;

/// Maximum number of events in the archive.
const EVENTS_MAX: u64 = 10_000;

/// The event fields that the archive includes. Other fields may contain text from programs or users.
const EVENT_KEYS: &[&str] = &[
    "number",
    "time",
    "event",
    "node",
    "told_by",
    "generation",
    "address",
    "version",
    "status",
    "hosted",
    "count",
    "lost",
    "known",
    "from",
    "after",
    "away",
    "job",
    "attempt",
    "what",
    "task",
    "class",
    "instance",
    "state",
];

#[derive(Debug, Args)]
#[command(
    after_help = "The archive contains findings, nodes, jobs, events and metrics as text. It contains no \
         secrets, configuration, environment variables, command lines, task input or task output."
)]
pub(crate) struct Arguments {
    /// File to write the archive to; must not exist yet
    #[arg(value_name = "FILE", default_value = "phalanx-debug.tar")]
    file: LocalPath,
    #[command(flatten)]
    target: Target,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let failed = |error: std::io::Error| Failure::failed(format!("{}: {error}", self.file.display()));
        // Create the file first, so that a bad path fails before the slow collection.
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.file).map_err(failed)?;
        let facts = gather(&self.target.local().context().await?).await?;
        let mut client = self.target.local().connect().await?;
        let archive = bundle(&mut client, &facts).await?;
        file.write_all(&archive).map_err(failed)?;
        print(&format!("{}\n", self.file.display()))
    }
}

async fn bundle(client: &mut Client, facts: &Facts) -> Result<Vec<u8>, Failure> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |name: &str, value: &Value| append(&mut archive, name, &(json_text(value) + "\n"));
    add("findings.json", &json!(FindingView::all(facts)))?;
    if let Some(status) = &facts.status {
        add("status.json", &json!(StatusView::new(status, &facts.notices)))?;
        if let Part::Control(_) = status.part {
            let nodes = client.nodes().await?;
            let nodes = nodes.nodes.iter().map(node).chain(facts.missing.iter().map(missing));
            add("nodes.json", &nodes.collect())?;
        }
    }
    let jobs = facts.jobs.iter().map(|facts| json!(JobSummary::new(&facts.job, facts.waits.clone())));
    add("jobs.json", &jobs.collect())?;

    let events = newest(client, EVENTS_MAX).await?;
    let events: Vec<String> = events.into_iter().map(|event| redact(event).to_string() + "\n").collect();
    append(&mut archive, "events.jsonl", &events.concat())?;

    let mut omitted = 0;
    for (node, families) in &facts.metrics {
        let text = MetricsFormat::Prometheus.write(families);
        if archive.get_ref().len() + text.len() < BYTES_MAX {
            append(&mut archive, &format!("metrics/{:.80}.txt", node.as_str()), &text)?;
        } else {
            omitted += 1;
        }
    }
    if omitted > 0 {
        errln!(
            "phalanx: omitted the metrics of {} to stay within the archive's size limit",
            crate::output::plural(omitted, "node")
        );
    }
    Ok(archive.into_inner()?)
}

fn append(archive: &mut tar::Builder<Vec<u8>>, name: &str, text: &str) -> std::io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(text.len() as u64);
    header.set_mtime(SystemWallClock.unix_ms() / 1_000);
    archive.append_data(&mut header, name, text.as_bytes())
}

fn node(node: &Node) -> Value {
    json!(NodeView::from(NodeRecords { worker: Some(node), ..NodeRecords::default() }))
}

fn missing(missing: &MissingNode) -> Value {
    json!(NodeView::from(NodeRecords { missing: Some(missing), ..NodeRecords::default() }))
}

/// Removes the fields of an event that may contain text from programs or users.
fn redact(event: Value) -> Value {
    let Value::Object(event) = event else { return json!({}) };
    event.into_iter().filter(|(key, _)| EVENT_KEYS.contains(&key.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples;

    #[test]
    fn events_are_redacted() {
        for event in samples::events() {
            let redacted = redact(phalanx_operator::forms::event(&event));
            assert!(redacted["time"].is_string() && redacted["event"].is_string());
            assert!(
                ["payload", "payload_hex", "reason", "name"].iter().all(|key| redacted.get(key).is_none())
            );
        }
    }
}
