//! `phalanx batch add`: appends items to an open batch.

use std::ffi::OsString;

use clap::Args;
use phalanx_batch::internal::{Change, Written};
use phalanx_commands::staging::source::{LIST, SourceOptions, check_separators};
use phalanx_commands::staging::submission::Appender;
use phalanx_operator::api::batches::find;
use serde_json::json;

use super::connection::Connection;
use super::progress::Progress;
use super::source::SourceArguments;
use super::warnings::{self, Warnings};
use crate::exit::Failure;
use crate::output::{FormatArguments, plural, print};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples: phalanx batch add crawl --lines urls.txt --key urls-2026-05-01
          phalanx batch add crawl --close")]
pub(crate) struct Add {
    /// Name or ID of the batch
    batch: String,
    /// The items themselves; ::: separates lists whose combinations are added
    values: Vec<OsString>,
    /// Idempotency key: repeating the command with the same key and input adds only what is missing;
    /// other input is refused
    #[arg(long)]
    key: Option<String>,
    /// Afterwards refuse further items, so that the batch can finish; reads standard input only with --lines -
    #[arg(long)]
    close: bool,
    #[command(flatten)]
    warnings: Warnings,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    source: SourceArguments,
}

impl Add {
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        check_separators(&self.values)?;
        if self.values.first().is_some_and(|first| first != LIST) {
            self.values.insert(0, LIST.into());
        }

        // With a key, only full pages are sent.
        let is_streamed = self.key.is_none();
        let warnings = warnings::sink().strict(self.warnings.strict);
        let options = SourceOptions { is_streamed, warnings, ..self.source.clone().into() };
        let source = options.open(&self.values, self.close)?;

        let connection = Connection::open(&self.target).await?;
        let status = find(&connection.cx, &self.batch).await?;
        if status.spec.columns.is_empty() {
            source.check_header(&options.warnings).map_err(Failure::usage)?;
        }

        let progress = Progress::new(self.format.output);
        let mut appender =
            Appender::new(connection.uplink(&progress), &options.warnings, &status, self.key.as_deref());
        let is_finite = options.is_finite() || !self.values.is_empty();
        let outcome =
            progress.transfer("uploaded", Box::pin(appender.append(source, Some(&options), is_finite))).await;
        let Written { items, repeated: already, first } = appender.written();
        drop(appender);
        drop(progress);

        outcome.map_err(Failure::from).map_err(|failure| {
            let added = plural(items, "item");
            match (items - already, &self.key) {
                (0, _) => failure,
                (_, Some(_)) => failure
                    .with_hint(&format!("the first {added} were added; repeat the command to add the rest")),
                (_, None) => failure.with_hint(&format!(
                    "the first {added} were added; repeating the command would add them again"
                )),
            }
        })?;
        if self.close {
            connection.batches.change(status.id, Change::Close).await?;
        }

        let name = &status.spec.name;
        let first = first.map(|index| index + 1);
        let added = items - already;
        self.format.print(
            &json!({"name": name, "first": first, "added": added, "already_added": already}),
            |_| {
                let numbers = first.map(|first| format!(", starting with item {first}")).unwrap_or_default();
                let closed = if self.close { "; the batch is closed" } else { "" };
                print(&match (added, already) {
                    (_, 0) => format!("added {} to {name}{numbers}{closed}\n", plural(added, "item")),
                    (0, _) => {
                        format!("already added {} to {name}{numbers}{closed}\n", plural(already, "item"))
                    }
                    _ => format!(
                        "added {} to {name}, and {already} were already added{closed}\n",
                        plural(added, "item")
                    ),
                })
            },
        )
    }
}
