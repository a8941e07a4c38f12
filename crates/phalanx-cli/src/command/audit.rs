//! `phalanx audit`: merges and shows the audit logs of all control nodes.

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::access::{AuditEntryView, ListAuditEntries};
use phalanx_operator::forms::{Since, since};

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, plural, print_table};
use crate::target::Target;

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
        if let Some(Since::Number(_)) = self.since {
            return Err(Failure::usage("--since: expected a duration such as 1d, or a time"));
        }
        let request =
            ListAuditEntries { since: self.since.map(Text), who: self.who, after: None, limit: None };
        let list = self.target.invoke(request).await?;
        self.format.print(&list.entries, |entries| print_table(&table(entries)))?;
        if list.silent.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "the audit logs of these control nodes are missing: {}",
            list.silent.join(", ")
        )))
    }
}

fn table(entries: &[AuditEntryView]) -> Table {
    let mut table = Table::new(&["TIME", "NODE", "OPERATOR", "SOURCE", "ACTION", "OBJECT", "RESULT"])
        .key_columns(&["OPERATOR", "ACTION", "RESULT"])
        .reason_columns(&["OBJECT"]);
    for AuditEntryView { time, node, who, from, action, object, count, result } in entries.iter().cloned() {
        table.row([time, node, who, from, action, object.unwrap_or_else(|| plural(count, "time")), result]);
    }
    table
}
