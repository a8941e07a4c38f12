//! `phalanx audit`: merges and shows the audit logs of all control nodes.

use std::time::Duration;

use clap::Args;
use phalanx::{NodeId, SystemWallClock, WallClock};
use phalanx_operator::{AuditEntry, Denied, FailureKind};
use serde_json::{Value, json};

use super::controls::Controls;
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, json as forms, print_json, print_table};
use crate::target::Target;
use phalanx_operator::forms::{Since, since};

/// The default for `--since`.
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Args)]
#[command(after_help = "\
Each control node logs the actions that went through it, and keeps the last 64 MiB in the audit \
subdirectory of its data directory.
Example: phalanx audit --since 7d --who night-shift")]
pub(crate) struct Arguments {
    /// Only show entries newer than a duration such as 1d, or a time such as 2026-05-01T12:00:00Z [default:
    /// 1d]
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<Since>,
    /// Only show this operator's entries: a name, "secret" for holders of the cluster's secret, or uid:NUMBER
    /// for a local user
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let since = self.since.unwrap_or(Since::Span(DAY));
        let Some(since_unix_ms) = since.unix_ms(SystemWallClock.unix_ms()) else {
            return Err(Failure::usage("--since: expected a duration such as 1d, or a time"));
        };
        let controls = Controls::connect(&self.target).await?;
        let who = self.who.as_deref();
        let responses =
            controls.query_each(async |calls, node| calls.audit_of(node, since_unix_ms, who).await).await;
        let (mut entries, mut unreachable) = (Vec::new(), Vec::new());
        for (node, response) in responses {
            match response {
                Ok(logged) => entries.extend(logged.into_iter().map(|entry| (node.clone(), entry))),
                Err(refusal) if refusal.kind == FailureKind::NotUnderstood => {
                    errln!("phalanx: {node} runs version 0.1.5 or older, which has no audit log");
                }
                Err(refusal) if Denied::is_told_by(&refusal.message) => {
                    return Err(Failure::new(Exit::Denied, refusal));
                }
                Err(refusal) => {
                    errln!("phalanx: cannot read the audit log of {node}: {refusal}");
                    unreachable.push(node.to_string());
                }
            }
        }
        entries.sort_by_key(|(_, entry)| entry.unix_ms);
        match self.format.output {
            Format::Json => print_json(&entries.iter().map(to_json).collect())?,
            Format::Table => print_table(&table(&entries))?,
        }
        match unreachable.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(
                Exit::Failed,
                format!("the audit logs of these control nodes are missing: {}", unreachable.join(", ")),
            )),
        }
    }
}

fn to_json((node, entry): &(NodeId, AuditEntry)) -> Value {
    json!({
        "time": forms::time(entry.unix_ms),
        "node": node.as_str(),
        "who": entry.who,
        "from": entry.from,
        "action": entry.action,
        "object": entry.object,
        "count": entry.count,
        "result": entry.result.as_str(),
    })
}

fn table(entries: &[(NodeId, AuditEntry)]) -> Table {
    let mut table = Table::new(&["TIME", "NODE", "OPERATOR", "SOURCE", "ACTION", "OBJECT", "RESULT"])
        .key_columns(&["OPERATOR", "ACTION", "RESULT"])
        .reason_columns(&["OBJECT"]);
    for (node, entry) in entries {
        let object = match (&entry.object, entry.count) {
            (Some(object), _) => object.clone(),
            (None, count) => crate::output::plural(count, "time"),
        };
        let AuditEntry { who, from, action, .. } = entry.clone();
        let (time, result) = (forms::time(entry.unix_ms), entry.result.as_str().to_owned());
        table.row([time, node.to_string(), who, from, action, object, result]);
    }
    table
}
