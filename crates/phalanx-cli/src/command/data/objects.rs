//! `phalanx data ls`, `history` and `rm`: the object commands that transfer no contents.

use clap::Args;
use futures_util::{StreamExt, stream};
use phalanx_data::{Entry, ObjectInfo, What};
use serde_json::json;

use super::connect;
use super::location::Location;
use crate::exit::Failure;
use crate::output::{
    Format, FormatArguments, Table, json as forms, print, print_json, print_json_lines_while_read,
    print_table,
};
use crate::size::Size;
use crate::target::Target;
use phalanx_operator::forms::data as form;

/// Number of bytes of a JSON listing that are buffered before each write.
const OUTPUT_BATCH_BYTES: usize = 64 << 10;

/// Maximum number of concurrent object removals.
const REMOVE_CONCURRENCY: usize = 32;

#[derive(Debug, Args)]
#[command(after_help = "Without SET, lists all sets. With -o json, prints one object per line.
Example: phalanx data ls photos/2026")]
pub(super) struct List {
    /// Set to list, or a directory in it
    #[arg(value_name = "SET[/PATH]")]
    place: Option<Location>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Some(location) = &self.place else { return self.sets().await };
        let (_, set) = connect(&self.target, location).await?;
        let mut listing = set.list(&location.path).await?;
        let mut table = Table::new(&["NAME", "SIZE", "MODIFIED"]).key_columns(&["NAME"]);
        let mut lines = String::new();
        while let Some(object) = listing.next().await {
            match self.format.output {
                Format::Json => {
                    lines += &json_line(&object);
                    if lines.len() >= OUTPUT_BATCH_BYTES {
                        print_json_lines_while_read(std::mem::take(&mut lines))?;
                    }
                }
                Format::Table => {
                    let (size, written) = columns(&object.entry);
                    table.row([object.name.to_string(), size, written]);
                }
            }
        }
        match self.format.output {
            Format::Json => print_json_lines_while_read(lines)?,
            Format::Table => print_table(&table)?,
        }
        Ok(listing.check_complete()?)
    }

    async fn sets(&self) -> Result<(), Failure> {
        let sets = self.target.calls().await?.data_sets().await?;
        match self.format.output {
            Format::Json => print_json(&sets.iter().map(|(name, policy)| form::set(name, policy)).collect()),
            Format::Table => {
                let mut table =
                    Table::new(&["SET", "REPLICAS", "SPREAD", "RETENTION", "SELECTOR"]).key_columns(&["SET"]);
                for (name, policy) in &sets {
                    let keep = policy.keep_ms.map(std::time::Duration::from_millis);
                    table.row([
                        name.to_string(),
                        policy.copies.to_string(),
                        policy.spread.as_ref().map(ToString::to_string).unwrap_or_default(),
                        keep.map(|keep| humantime::format_duration(keep).to_string()).unwrap_or_default(),
                        policy.selector.to_string(),
                    ]);
                }
                print_table(&table)
            }
        }
    }
}

/// Formats [`form::object`] directly as a line. Building a JSON value for each object would take longer than
/// listing it.
fn json_line(ObjectInfo { name, entry, .. }: &ObjectInfo) -> String {
    let What::Object { bytes, digest } = entry.what else {
        return format!("{}\n", form::object(name, entry));
    };
    let (name, written) =
        (serde_json::to_string(name.as_str()).unwrap_or_default(), forms::time(entry.stamp.ms));
    format!("{{\"blake3\":\"{digest}\",\"bytes\":{bytes},\"name\":{name},\"written\":\"{written}\"}}\n")
}

/// Returns the size and modification time of an object as table cells.
fn columns(entry: &Entry) -> (String, String) {
    let size = match entry.what {
        What::Object { bytes, .. } => Size(bytes).to_string(),
        _ => "removed".to_owned(),
    };
    (size, forms::time(entry.stamp.ms))
}

#[derive(Debug, Args)]
#[command(
    after_help = "Overwritten and removed versions are kept for a day, if space allows. Download one with \
         `phalanx data get --version`."
)]
pub(super) struct History {
    /// Object whose versions to list
    #[arg(value_name = "SET/NAME")]
    place: Location,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl History {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (_, set) = connect(&self.target, &self.place).await?;
        let versions = set.history(&self.place.path).await?;
        match self.format.output {
            Format::Json => print_json(&versions.iter().map(|version| form::entry(&version.entry)).collect()),
            Format::Table => {
                let mut table = Table::new(&["MODIFIED", "SIZE", "VERSION"]).untruncated();
                for version in &versions {
                    let (size, written) = columns(&version.entry);
                    let digest = version.entry.digest().map(|digest| digest.to_string());
                    table.row([written, size, digest.unwrap_or_default()]);
                }
                print_table(&table)
            }
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples: phalanx data rm photos/2026/cat.jpg
          phalanx data rm -r photos/2026
          phalanx data rm photos --set")]
pub(super) struct Remove {
    /// Object to remove; with -r a directory, with --set a set
    #[arg(value_name = "SET/NAME")]
    place: Location,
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
        let location = &self.place;
        let (calls, set) = connect(&self.target, location).await?;
        let removed = match (self.set, self.recursive, location.path.is_empty()) {
            (true, _, true) => {
                calls.remove_data_set(&location.set).await?;
                return forms::done(
                    self.format.output,
                    &json!({"set": location.set.as_str(), "removed": true}),
                );
            }
            (true, _, false) => {
                return Err(Failure::usage("--set removes an entire set: specify only the set's name"));
            }
            (false, true, _) => {
                let mut names = Vec::new();
                let mut listing = set.list(&location.prefix()).await?;
                while let Some(object) = listing.next().await {
                    names.push(object.name);
                }
                let requests = stream::iter(&names).map(|name| set.remove(name.as_str()));
                let removed: Vec<_> = requests.buffer_unordered(REMOVE_CONCURRENCY).collect().await;
                let removed = removed.into_iter().collect::<Result<Vec<_>, _>>()?.len();
                listing.check_complete()?;
                removed
            }
            (false, false, true) => {
                return Err(Failure::usage(format!(
                    "{location} is a set: use --set to remove it, or -r to remove its objects"
                )));
            }
            (false, false, false) => {
                set.remove(&location.path).await?;
                1
            }
        };
        match self.format.output {
            Format::Json => print_json(&json!({"removed": removed})),
            Format::Table if self.recursive => {
                print(&format!("{} removed\n", crate::output::plural(removed, "object")))
            }
            Format::Table => Ok(()),
        }
    }
}
