//! `phalanx data ls`, `history` and `rm`: the object commands that transfer no contents.

use std::time::Duration;

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::data::{
    DataPath, DataRow, ListData, ListObjectVersions, ObjectView, RemoveDataSet, RemoveObjects, RemovedObjects,
};
use phalanx_operator::forms::TimeSpan;

use super::connect;
use crate::exit::Failure;
use crate::output::{
    Format, FormatArguments, Table, plural, print, print_json_lines_while_read, print_table,
};
use crate::size::Size;
use crate::target::Target;

/// Number of bytes of a JSON listing that are buffered before each write.
const OUTPUT_BATCH_BYTES: usize = 64 << 10;

#[derive(Debug, Args)]
#[command(after_help = "Without SET, lists all sets. With -o json, prints one object per line.
Example: phalanx data ls photos/2026")]
pub(super) struct List {
    /// Set to list, or a directory in it
    #[arg(value_name = "SET[/PATH]")]
    place: Option<DataPath>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    /// Streams the listing. Unlike [`ListData`], it also prints the objects that are left in a degraded set.
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Some(place) = &self.place else { return self.sets().await };
        let mut listing = connect(&self.target, place).await?.list(&place.path).await?;
        let mut table = Table::new(&["NAME", "SIZE", "MODIFIED"]).key_columns(&["NAME"]);
        let mut lines = String::new();
        while let Some(object) = listing.next().await {
            let object = ObjectView::new(object.name.as_str(), &object.entry);
            match self.format.output {
                Format::Json => {
                    // Building a JSON value for each object would take longer than listing it.
                    lines += &serde_json::to_string(&object).map_err(Failure::failed)?;
                    lines.push('\n');
                    if lines.len() >= OUTPUT_BATCH_BYTES {
                        print_json_lines_while_read(std::mem::take(&mut lines))?;
                    }
                }
                Format::Table => table.row([object.name, size(object.bytes), object.written]),
            }
        }
        match self.format.output {
            Format::Json => print_json_lines_while_read(lines)?,
            Format::Table => print_table(&table)?,
        }
        Ok(listing.check_complete()?)
    }

    async fn sets(&self) -> Result<(), Failure> {
        self.format.print(&self.target.invoke(ListData::default()).await?, |rows| {
            let mut table =
                Table::new(&["SET", "REPLICAS", "SPREAD", "RETENTION", "SELECTOR"]).key_columns(&["SET"]);
            for row in rows.iter().cloned() {
                let DataRow::Set(set) = row else { continue };
                let keep = set.keep_ms.map(|ms| TimeSpan(Duration::from_millis(ms)).to_string());
                let (replicas, spread) = (set.replicas.to_string(), set.spread.unwrap_or_default());
                table.row([set.set, replicas, spread, keep.unwrap_or_default(), set.r#where]);
            }
            print_table(&table)
        })
    }
}

/// Formats the size of an object's version as a table cell.
fn size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "removed".to_owned(), |bytes| Size(bytes).to_string())
}

#[derive(Debug, Args)]
#[command(
    after_help = "Overwritten and removed versions are kept for a day, if space allows. Download one with \
         `phalanx data get --version`."
)]
pub(super) struct History {
    /// Object whose versions to list
    #[arg(value_name = "SET/NAME")]
    place: DataPath,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl History {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let versions = self.target.invoke(ListObjectVersions { name: Text(self.place) }).await?;
        self.format.print(&versions, |versions| {
            let mut table = Table::new(&["MODIFIED", "SIZE", "VERSION"]).untruncated();
            for version in versions.iter().cloned() {
                table.row([version.written, size(version.bytes), version.blake3.unwrap_or_default()]);
            }
            print_table(&table)
        })
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples: phalanx data rm photos/2026/cat.jpg
          phalanx data rm -r photos/2026
          phalanx data rm photos --set")]
pub(super) struct Remove {
    /// Object to remove; with -r a directory, with --set a set
    #[arg(value_name = "SET/NAME")]
    place: DataPath,
    /// Remove every object under a directory
    #[arg(short, long)]
    recursive: bool,
    /// Remove the entire set, including its policy
    #[arg(long, conflicts_with = "recursive")]
    set: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Remove {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self { place, target, format, .. } = self;
        let cx = target.context().await?;
        match (self.set, self.recursive, place.path.is_empty()) {
            (true, _, true) => format.done(&cx.invoke(RemoveDataSet { set: Text(place.set) }).await?),
            (true, _, false) => {
                Err(Failure::usage("--set removes an entire set: specify only the set's name"))
            }
            (false, true, _) => {
                let objects = cx.invoke(RemoveObjects { place: Text(place) }).await?;
                format.print(&objects, |objects| {
                    print(&format!("{} removed\n", plural(objects.removed, "object")))
                })
            }
            (false, false, true) => Err(Failure::usage(format!(
                "{place} is a set: use --set to remove it, or -r to remove its objects"
            ))),
            (false, false, false) => {
                cx.calls().await?.data(place.set).remove(&place.path).await?;
                format.done(&RemovedObjects { removed: 1 })
            }
        }
    }
}
