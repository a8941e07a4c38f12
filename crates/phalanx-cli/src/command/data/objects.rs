//! The commands about objects that move no bytes: listed, removed, looked up.

use clap::Args;
use futures_util::{StreamExt, stream};
use phalanx_data::{Entry, ObjectInfo, What};
use serde_json::json;

use super::connect;
use super::place::Place;
use crate::exit::Failure;
use crate::output::{
    Format, FormatArguments, Table, json as forms, print, print_json, print_json_lines_while_read,
    print_table,
};
use crate::size::Size;
use crate::target::Target;
use phalanx_operator::forms::data as form;

/// How many bytes of a list are written at one time.
const OUTPUT_BATCH_BYTES: usize = 64 << 10;

/// How many objects are removed at one time.
const REMOVED_AT_ONCE: usize = 32;

#[derive(Debug, Args)]
#[command(after_help = "Without a set all sets are listed. With -o json each object is a line.
Example: phalanx data ls photos/2026")]
pub(super) struct List {
    /// A set, or a folder in it
    #[arg(value_name = "SET[/PATH]")]
    place: Option<Place>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Some(place) = &self.place else { return self.sets().await };
        let (_, set) = connect(&self.target, place).await?;
        let mut listing = set.list(&place.path).await?;
        let mut table = Table::new(&["NAME", "SIZE", "WRITTEN"]).keeps(&["NAME"]);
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
                let mut table = Table::new(&["SET", "COPIES", "SPREAD", "KEEP", "WHERE"]).keeps(&["SET"]);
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

/// [`form::object`] as a line. Building a JSON value for each object would take longer than listing it.
fn json_line(ObjectInfo { name, entry, .. }: &ObjectInfo) -> String {
    let What::Object { bytes, digest } = entry.what else {
        return format!("{}\n", form::object(name, entry));
    };
    let (name, written) =
        (serde_json::to_string(name.as_str()).unwrap_or_default(), forms::time(entry.stamp.ms));
    format!("{{\"blake3\":\"{digest}\",\"bytes\":{bytes},\"name\":{name},\"written\":\"{written}\"}}\n")
}

/// The size of an object, and when it was written.
fn columns(entry: &Entry) -> (String, String) {
    let size = match entry.what {
        What::Object { bytes, .. } => Size(bytes).to_string(),
        _ => "removed".to_owned(),
    };
    (size, forms::time(entry.stamp.ms))
}

#[derive(Debug, Args)]
#[command(
    after_help = "What was overwritten or removed stays for a day where there is room: `phalanx data get --version` reads it."
)]
pub(super) struct History {
    /// The object
    #[arg(value_name = "SET/NAME")]
    place: Place,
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
                let mut table = Table::new(&["WRITTEN", "SIZE", "VERSION"]).stays_whole();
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
    /// The object, or the folder or set with -r or --set
    #[arg(value_name = "SET/NAME")]
    place: Place,
    /// Remove every object below a folder
    #[arg(short, long)]
    recursive: bool,
    /// Remove the whole set, with its policy
    #[arg(long, conflicts_with = "recursive")]
    set: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Remove {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let place = &self.place;
        let (calls, set) = connect(&self.target, place).await?;
        let removed = match (self.set, self.recursive, place.path.is_empty()) {
            (true, _, true) => {
                calls.remove_data_set(&place.set).await?;
                return forms::done(self.format.output, &json!({"set": place.set.as_str(), "removed": true}));
            }
            (true, _, false) => {
                return Err(Failure::usage("--set removes a whole set: name no object in it"));
            }
            (false, true, _) => {
                let mut names = Vec::new();
                let mut listing = set.list(&place.prefix()).await?;
                while let Some(object) = listing.next().await {
                    names.push(object.name);
                }
                let removals = stream::iter(&names).map(|name| set.remove(name.as_str()));
                let removed: Vec<_> = removals.buffer_unordered(REMOVED_AT_ONCE).collect().await;
                let removed = removed.into_iter().collect::<Result<Vec<_>, _>>()?.len();
                listing.check_complete()?;
                removed
            }
            (false, false, true) => {
                return Err(Failure::usage(format!(
                    "{place} is a whole set: remove it by --set, or what is in it by -r"
                )));
            }
            (false, false, false) => {
                set.remove(&place.path).await?;
                1
            }
        };
        match self.format.output {
            Format::Json => print_json(&json!({"removed": removed})),
            Format::Table if self.recursive => print(&format!("{removed} objects removed\n")),
            Format::Table => Ok(()),
        }
    }
}
