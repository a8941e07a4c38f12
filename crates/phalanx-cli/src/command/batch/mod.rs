//! `phalanx batch`: runs a command for each of many items, and collects the results.

mod add;
mod advice;
mod bridge;
mod cache;
mod call_files;
mod call_output;
mod connection;
mod dry_run;
mod earlier_batches;
mod earlier_files;
mod earlier_steps;
mod flags;
mod follow;
mod forecast;
mod held_items;
mod interpreters;
mod items;
mod live;
mod local;
mod login_node;
mod meter;
mod mistakes;
mod name_list;
mod order;
mod printer;
mod progress;
mod requirements;
mod results;
mod retry;
mod run;
mod single_command;
mod source;
mod stalls;
mod submit;
mod template;
mod views;
mod warnings;

use clap::{Args, Subcommand};
use phalanx_operator::api::batches::{
    BatchDefinition, CancelBatch, CancelBatchItems, DescribeBatch, ListBatches, PauseBatch, RemoveBatch,
    ResumeBatch, ShowBatch,
};

pub(crate) use self::flags::{ScheduleArguments, read_definition};
use self::name_list::NameList;
pub(crate) use self::run::Run;
pub(crate) use self::single_command::Submit;
pub(crate) use self::template::apply_schedule;
pub(crate) use self::views::{command_line, dependencies, rounded, usage_cells};
pub(crate) use self::warnings::Warnings;
use super::common::Common;
use crate::exit::Failure;
use crate::output::{print, print_table};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Like `phalanx run`, but with the defaults of earlier versions, unless an edition is given
    Run(Box<run::BatchRun>),
    /// Show a batch's progress until it has finished; exit with 1 unless all items succeeded
    Wait(results::Wait),
    /// List batches, and pipelines with their steps
    Ls(List),
    /// Show a batch's settings, its failures by cause, and why its items wait
    Describe(Named),
    /// Print a batch's definition as a batch file
    Show(Named),
    /// List a batch's items with their values, state, worker, run time, CPU time and memory
    Items(items::Items),
    /// Print the standard output and standard error of items
    Logs(results::Logs),
    /// Download the files that a batch's items have written
    Get(results::Get),
    /// Run the items that have failed or lost their files again, or continue a cancelled batch
    Retry(Box<retry::Retry>),
    /// Change a batch's priority, concurrency or other settings; running items are not affected
    Set(Box<retry::Set>),
    /// Start no further items; running items finish
    Pause(NameList),
    /// Continue paused batches
    Resume(NameList),
    /// Stop the running items and start no further ones; results are kept
    Cancel(Selection),
    /// Add items to a batch that was started with --open, or close it
    Add(add::Add),
    /// Remove finished batches, with their results and files
    Rm(NameList),
    /// Show or clear the results that `phalanx run --cache` reuses
    #[command(subcommand)]
    Cache(cache::Command),
    /// Serve the Python package, which starts this command
    #[command(hide = true)]
    Bridge(bridge::Arguments),
    /// Print pinned requirements, for the Python package
    #[command(hide = true)]
    Pin(requirements::PinArguments),
}

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Only those whose names start with this text
    #[arg(long)]
    prefix: Option<String>,
    /// Only those of this user
    #[arg(long, value_name = "USER")]
    owner: Option<String>,
    /// Only those that have not finished
    #[arg(long)]
    active: bool,
    /// Only those that have failed, or have a failed item; with --active, both kinds
    #[arg(long)]
    failed: bool,
    #[command(flatten)]
    common: Common,
}

impl List {
    async fn run(self) -> Result<(), Failure> {
        let Self { prefix, owner, active, failed, common: Common { target, format } } = self;
        let batches =
            target.invoke(ListBatches { prefix, owner, active, failed, ..ListBatches::default() }).await?;
        format.print(&batches, |batches| print_table(&views::table(batches)))
    }
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name or ID of the batch or pipeline, or PIPELINE:STEP
    batch: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Only the items with these numbers, such as 3,17
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    item: Vec<u64>,
    #[command(flatten)]
    names: NameList,
}

impl Command {
    pub(crate) fn has_hosts(&self) -> bool {
        matches!(self, Self::Run(run) if run.run.has_hosts())
    }

    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Run(run) => Box::pin(run.run()).await,
            Self::Wait(wait) => Box::pin(wait.run()).await,
            Self::Items(items) => Box::pin(items.run()).await,
            Self::Logs(logs) => Box::pin(logs.run()).await,
            Self::Get(get) => Box::pin(get.run()).await,
            Self::Add(add) => Box::pin(add.run()).await,
            Self::Cache(cache) => Box::pin(cache.run()).await,
            Self::Pin(pin) => pin.run(),
            Self::Bridge(bridge) => Box::pin(bridge.run()).await,
            Self::Ls(list) => list.run().await,
            Self::Describe(Named { batch, common }) => {
                let batch = common.target.invoke(DescribeBatch { name: batch }).await?;
                common.format.print(&batch, |batch| {
                    print(&views::description(batch))?;
                    match batch.steps.is_empty() {
                        true => Ok(()),
                        false => print("\n").and_then(|()| print_table(&views::step_table(batch))),
                    }
                })
            }
            Self::Show(Named { batch, common }) => {
                common.show(ShowBatch { name: batch }, print_definition).await
            }
            Self::Retry(retry) => Box::pin(retry.run()).await,
            Self::Set(set) => Box::pin(set.run(None)).await,
            Self::Pause(names) => names.select(&["running"]).await?.change(|name| PauseBatch { name }).await,
            Self::Resume(names) => names.select(&["paused"]).await?.change(|name| ResumeBatch { name }).await,
            Self::Cancel(Selection { item, names }) => match (item.is_empty(), names.batches.len()) {
                (true, _) => {
                    names.select(&["running", "paused"]).await?.change(|name| CancelBatch { name }).await
                }
                (false, 1) => names.change(|name| CancelBatchItems { name, item: item.clone() }).await,
                (false, _) => Err(Failure::usage("--item selects the items of one batch: name only one")),
            },
            Self::Rm(names) => {
                names
                    .select(&["succeeded", "failed", "cancelled"])
                    .await?
                    .invoke(|name| RemoveBatch { name }, |_| Ok(()))
                    .await
            }
        }
    }
}

pub(crate) fn print_definition(definition: &BatchDefinition) -> Result<(), Failure> {
    if definition.amended {
        errln!("phalanx: this is the submitted definition; `phalanx batch describe` shows the later changes");
    }
    print(&definition.file)
}
