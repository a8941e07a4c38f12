//! `phalanx batch cache`: shows and clears the result cache.

use clap::{Args, Subcommand};
use phalanx_commands::local_files::CacheDirectory;
use phalanx_operator::api::batches::{CacheView, ClearBatchCache, ListBatchCache};
use serde_json::json;

use super::{Common, warnings};
use crate::exit::Failure;
use crate::output::{FormatArguments, Table, plural, print, print_table};
use crate::size::Size;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the number and the size of your cached results
    Ls(Arguments),
    /// Remove your cached results; batches keep their own
    Clear(Arguments),
}

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Select the cache of `batch run --local` on this machine
    #[arg(long)]
    local: bool,
    /// Select the caches of all users; needs the role admin
    #[arg(long, conflicts_with = "local")]
    all: bool,
    #[command(flatten)]
    common: Common,
}

impl Command {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let clears = matches!(self, Self::Clear(_));
        let (Self::Ls(arguments) | Self::Clear(arguments)) = self;
        let Arguments { local, all, common: Common { target, format } } = arguments;
        match target.flag() {
            Some(flag) if local => {
                Err(Failure::usage(format!("--local and {flag} select different caches: remove one of them")))
            }
            None if local => run_locally(clears, format),
            _ if clears => format.print(&target.invoke(ClearBatchCache { all }).await?, |users| {
                print_removed(users.iter().map(|user| user.entries).sum())
            }),
            _ => format.print(&target.invoke(ListBatchCache { all }).await?, |users| print_users(users)),
        }
    }
}

fn print_removed(entries: u64) -> Result<(), Failure> {
    print(&format!("removed {}\n", plural(entries, "cached result")))
}

fn print_users(users: &[CacheView]) -> Result<(), Failure> {
    let mut table = Table::new(&["OWNER", "ENTRIES", "SIZE"]);
    users
        .iter()
        .for_each(|it| table.row([it.owner.clone(), it.entries.to_string(), Size(it.bytes).to_string()]));
    if users.iter().any(|user| user.partial) {
        warnings::print("some nodes have not answered, so the cache may be larger");
    }
    print_table(&table)
}

fn run_locally(clears: bool, format: FormatArguments) -> Result<(), Failure> {
    let mut cache = CacheDirectory::open(crate::output::warn)?;
    let directory = cache.root.display().to_string();
    let failed = |error| Failure::failed(format!("cannot access the cache in {directory}: {error}"));
    let (entries, bytes) = cache.measure().map_err(failed)?;
    let view =
        json!([{"directory": directory, "entries": entries, "bytes": bytes, "bytes_max": cache.bytes_max}]);
    if clears {
        cache.clear().map_err(failed)?;
        return format.print(&view, |_| print_removed(entries));
    }
    let mut table = Table::new(&["DIRECTORY", "ENTRIES", "SIZE", "LIMIT"]).untruncated();
    table.row([directory, entries.to_string(), Size(bytes).to_string(), Size(cache.bytes_max).to_string()]);
    format.print(&view, |_| print_table(&table))
}
