//! `phalanx batch add`: appends items to an open batch.

use std::ffi::OsString;

use clap::Args;
use phalanx::{Entropy, SystemEntropy};
use phalanx_batch::internal::{Change, Items, Request, Spec};
use phalanx_jobs::items::{Command, Piece};
use phalanx_operator::api::batches::find;
use serde_json::json;

use super::connection::Connection;
use super::progress::Progress;
use super::source::{LIST, Source, SourceArguments};
use super::submit::Submission;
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
    /// Idempotency key: repeating the command with the same key and input adds only what is missing
    #[arg(long)]
    key: Option<String>,
    /// Afterwards refuse further items, so that the batch can finish
    #[arg(long)]
    close: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    source: SourceArguments,
}

impl Add {
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        if self.values.first().is_some_and(|first| first != LIST) {
            self.values.insert(0, LIST.into());
        }
        let source = self.source.open(&self.values, self.close)?;
        let connection = Connection::open(&self.target).await?;
        let status = find(&connection.cx, &self.batch).await?;
        let mut submission = Submission::new(&connection, status.id);
        let first = self.add(&mut submission, &status.spec, source).await.map_err(|failure| {
            let added = plural(submission.items, "item");
            match (submission.items, &self.key) {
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
        let (name, added, first) = (&status.spec.name, submission.items, first.map(|index| index + 1));
        self.format.print(&json!({"name": name, "first": first, "added": added}), |_| {
            let numbers = first.map(|first| format!(", starting with item {first}")).unwrap_or_default();
            let closed = if self.close { "; the batch is closed" } else { "" };
            print(&format!("added {} to {name}{numbers}{closed}\n", plural(added, "item")))
        })
    }

    /// Adds all items, and returns the index of the first one.
    async fn add(
        &self,
        submission: &mut Submission<'_>,
        spec: &Spec,
        mut source: Source,
    ) -> Result<Option<u64>, Failure> {
        let hash = |key: &String| blake3::hash(key.as_bytes()).as_bytes().first_chunk().copied();
        let mut key = self
            .key
            .as_ref()
            .and_then(hash)
            .map_or_else(|| SystemEntropy::new().bits128(), u128::from_le_bytes);
        let (progress, mut first) = (Progress::new(self.format.output), None);
        while let Some(mut page) = source.pages.next().await? {
            if let (Some(positions), Items::List(items)) = (positions(spec, &source)?, &mut page) {
                for item in items {
                    item.values = positions.iter().filter_map(|at| item.values.get(*at).cloned()).collect();
                }
            }
            first = first.or(Some(submission.add(key, page, source.root.as_deref(), &progress).await?));
            key = key.wrapping_add(1);
        }
        Ok(first)
    }
}

/// Checks that a source has the values that a batch uses. If both name their columns, returns the
/// position in the source of each of the batch's columns.
fn positions(spec: &Spec, source: &Source) -> Result<Option<Vec<usize>>, Failure> {
    let class = &*spec.class.name;
    if !matches!(class, "process" | "docker") {
        return Err(Failure::usage(format!(
            "the items of the class {class} are not text: add them from Rust"
        )));
    }
    if !spec.columns.is_empty() && !source.columns.is_empty() && spec.columns != source.columns {
        let position = |name| {
            let missing = || Failure::usage(format!("the input lacks the batch's column {name:?}"));
            source.columns.iter().position(|column| column == name).ok_or_else(missing)
        };
        return spec.columns.iter().map(position).collect::<Result<_, _>>().map(Some);
    }
    let command: Command = postcard::from_bytes(&spec.template).unwrap_or_default();
    let words = command.words.iter().chain(command.environment.values()).chain(&command.stdout_file);
    let used = |piece: &Piece| if let Piece::Value(at, _) = piece { *at as usize + 1 } else { 0 };
    match words.flat_map(|word| &word.0).map(used).fold(spec.columns.len(), usize::max) {
        needed if needed <= source.width => Ok(None),
        needed => Err(Failure::usage(format!(
            "each item has {}, but the batch uses {needed}",
            plural(source.width, "value")
        ))),
    }
}
