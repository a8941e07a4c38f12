//! `phalanx batch add`: appends items to an open batch.

use std::ffi::OsString;

use clap::Args;
use futures_util::TryStreamExt;
use phalanx::{Entropy, SystemEntropy};
use phalanx_batch::internal::{Change, Items, Request, Spec, Status};
use phalanx_operator::api::batches::{check_names, find};
use phalanx_operator::staging::content::send_pages;
use phalanx_operator::staging::source::{LIST, Source, SourceOptions, check_separators};
use phalanx_operator::staging::submission::{Submission, Uplink};
use serde_json::json;

use super::connection::Connection;
use super::progress::Progress;
use super::source::SourceArguments;
use super::submit::MeteredUplink;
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
        // With a key, the same input must yield the same pages.
        let (is_streamed, warnings) = (self.key.is_none(), warnings::sink().strict(self.warnings.strict));
        let options = SourceOptions { is_streamed, warnings, ..self.source.clone().into() };
        let source = options.open(&self.values, self.close)?;
        let connection = Connection::open(&self.target).await?;
        let status = find(&connection.cx, &self.batch).await?;
        if status.spec.columns.is_empty() {
            source.check_header(&options.warnings).map_err(Failure::usage)?;
        }
        let progress = Progress::new(self.format.output);
        let uplink = MeteredUplink { connection: &connection, progress: &progress };
        let mut submission = Submission::new(&uplink, &options.warnings, status.id);
        let adding = Box::pin(self.add(&mut submission, &status, (source, &options), &uplink));
        let first = progress.transfer("uploaded", adding).await;
        let (items, already) = (submission.items, self.already_added(&submission));
        drop(progress);
        let first = first.map_err(|failure| {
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
            connection.call(Request::Change(status.id, Change::Close)).await?;
        }
        let (name, first) = (&status.spec.name, first.map(|index| index + 1));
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

    /// Returns the number of items that an earlier command had added. Without a key, a repetition is a retry.
    fn already_added(&self, submission: &Submission<'_>) -> u64 {
        if self.key.is_some() { submission.repeated } else { 0 }
    }

    /// Adds all items, and returns the index of the first one.
    async fn add(
        &self,
        submission: &mut Submission<'_>,
        Status { id, spec, .. }: &Status,
        (mut source, options): (Source, &SourceOptions),
        uplink: &dyn Uplink,
    ) -> Result<Option<u64>, Failure> {
        let hash = |key: &String| blake3::hash(key.as_bytes()).as_bytes().first_chunk().copied();
        let mut key = self
            .key
            .as_ref()
            .and_then(hash)
            .map_or_else(|| SystemEntropy::new().bits128(), u128::from_le_bytes);
        let (positions, chunks) = (positions(spec, &source.columns)?, uplink.store(*id));
        uplink.expect(0, source.root.as_deref().filter(|_| source.bytes.is_none()));
        let order = |mut page| {
            if let (Some(positions), Items::List(items)) = (&positions, &mut page) {
                for item in items {
                    item.values = positions.iter().filter_map(|at| item.values.get(*at).cloned()).collect();
                }
            }
            page
        };
        let columns = options.file_columns(spec, source.root.as_deref().unwrap_or("".as_ref()));
        if (columns.is_some() || spec.layout().out_name.is_some())
            && (options.is_finite() || !self.values.is_empty())
        {
            let pages: Vec<_> = source.read_ahead().await?.into_iter().map(order).collect();
            let label = |index| source.label(index);
            columns
                .as_ref()
                .map_or(Ok(0), |it| it.check(&pages, label, &options.warnings))
                .map_err(Failure::usage)?;
            check_names(spec, &pages, label).map_err(Failure::usage)?;
        }
        let ordered = source.pages.into_stream().map_ok(order);
        let mut pages = send_pages(&*chunks, (source.root.as_deref(), columns.as_ref()), ordered);
        let (mut first, mut next) = (None, pages.try_next().await?);
        while let Some(page) = next.take() {
            // A key covers the end of the input. A stream must not wait for its next page.
            if self.key.is_some() {
                next = pages.try_next().await?;
            }
            first = first.or(Some(submission.add(key, page, next.is_none()).await?));
            key = key.wrapping_add(1);
            if self.key.is_none() {
                next = pages.try_next().await?;
            }
        }
        Ok(first)
    }
}

/// If the input has the batch's columns in another order, returns the position of each of them in the input.
fn positions(spec: &Spec, columns: &[String]) -> Result<Option<Vec<usize>>, Failure> {
    let class = &*spec.class.name;
    if !matches!(class, "process" | "docker") {
        return Err(Failure::usage(format!(
            "the items of the class {class} are not text: add them from Rust"
        )));
    }
    if spec.columns.is_empty() || columns.is_empty() || spec.columns == columns {
        return Ok(None);
    }
    let position = |name| columns.iter().position(|column| column == name);
    let positions: Vec<usize> = spec.columns.iter().filter_map(position).collect();
    if spec.columns.len() == columns.len() && (0..columns.len()).all(|at| positions.contains(&at)) {
        return Ok(Some(positions));
    }
    Err(Failure::usage(format!(
        "the input has the columns {columns:?}, but the batch has {:?}",
        spec.columns
    )))
}
