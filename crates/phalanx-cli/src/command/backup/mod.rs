//! `phalanx backup`: save the cluster state with its files to a directory, and restore both.

mod maintenance;
pub(crate) mod manifest;
mod repository;
mod restore;
mod save;
mod session;
mod workers;

use std::fs::File;
use std::num::NonZeroUsize;

use clap::{Args, Subcommand};

use self::maintenance::{Pruned, Verdict, prune};
use self::manifest::{Summary, list_names};
use self::repository::Repository;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{FormatArguments, Table, plural, print, print_table};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct Common {
    /// The directory of backups
    directory: LocalPath,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a backup of the cluster state and its files to a directory
    #[command(after_help = "\
Saves the files of batches, pipelines, schedules and artifacts while the cluster runs, and transfers only what the \
directory lacks. The backup is not encrypted, and lacks the cluster's secret.
Example: phalanx backup save /mnt/backups --keep 14")]
    Save {
        #[command(flatten)]
        common: Common,
        /// Then remove all but this many backups; the newest complete one always stays
        #[arg(long, value_name = "COUNT", default_value = "7")]
        keep: NonZeroUsize,
        /// Verify the files that the directory already has, and replace damaged ones
        #[arg(long)]
        recheck: bool,
        /// Save even if the cluster was created again, and has no batch of the newest backup
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: Target,
    },
    /// List the backups in a directory
    #[command(after_help = "Example: phalanx backup ls /mnt/backups")]
    Ls(Common),
    /// Check every byte of the backups in a directory, without a cluster
    #[command(after_help = "Example: phalanx backup verify /mnt/backups")]
    Verify {
        #[command(flatten)]
        common: Common,
        /// Check only this backup
        #[arg(long, value_name = "NUMBER")]
        backup: Option<u64>,
    },
    /// Upload the files of a backup, and then replace the cluster state
    #[command(after_help = "\
Start the new nodes with the old cluster's name and secret first. The state changes as with `phalanx snapshot \
restore`, once all files are back. Repeat an interrupted restore to continue it.
Example: phalanx backup restore /mnt/backups --forget-workers")]
    Restore {
        #[command(flatten)]
        common: Common,
        /// Restore this backup instead of the newest
        #[arg(long, value_name = "NUMBER")]
        backup: Option<u64>,
        #[command(flatten)]
        options: restore::RestoreOptions,
        /// Declare that the workers which are not connected are gone, so that their tasks and items run again
        #[arg(long)]
        forget_workers: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Remove old backups and unused files from a directory, without a cluster
    #[command(after_help = "Example: phalanx backup prune /mnt/backups --keep 2")]
    Prune {
        #[command(flatten)]
        common: Common,
        /// The number of backups to keep; the newest complete one always stays
        #[arg(long, value_name = "COUNT")]
        keep: NonZeroUsize,
    },
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Save { common, keep, recheck, force, target } => {
                let cx = target.context().await?;
                let (repository, saved) =
                    Box::pin(save::save(&cx, &common.directory, recheck, force)).await?;
                common.format.print(&saved, |saved| print(&format!("saved {saved}\n")))?;
                let pruned = prune(&repository, keep.get(), Some(saved.backup))?;
                if !pruned.removed.is_empty() {
                    errln!("{}", describe(&pruned));
                }
                check_complete(&saved).map_err(|error| {
                    error.with_hint("the cluster has lost or cannot reach them; see `phalanx doctor`, and restore or remove each")
                })
            }
            Command::Ls(common) => common.list(),
            Command::Verify { common, backup } => common.verify(backup),
            Command::Restore { common, backup, options, forget_workers, target } => {
                let repository = common.open_shared()?;
                let number = repository.select(backup)?.pop().unwrap_or_default();
                let cx = target.context().await?;
                let restored = Box::pin(restore::restore(&cx, &repository, number, options)).await?;
                common.format.print(&restored, |restored| print(&format!("restored {restored}\n")))?;
                let cx = cx.after_failover().await;
                restore::warn_of_wrong_secret(&cx).await;
                if forget_workers {
                    let hint = "the backup is restored; see `phalanx doctor`, and run `phalanx node forget`";
                    workers::forget(&cx).await.map_err(|error| error.with_hint(hint))?;
                } else {
                    workers::warn(&cx).await;
                }
                check_complete(&restored).map_err(|error| error.with_hint("everything else is restored"))
            }
            Command::Prune { common, keep } => {
                let pruned = prune(
                    &Repository::open(&common.directory, true)?.lock(File::try_lock)?,
                    keep.get(),
                    None,
                )?;
                common.format.print(&pruned, |pruned| print(&format!("{}\n", describe(pruned))))
            }
        }
    }
}

impl Common {
    fn open_shared(&self) -> Result<Repository, Failure> {
        Repository::open(&self.directory, false)?.lock(File::try_lock_shared)
    }

    fn list(&self) -> Result<(), Failure> {
        let (repository, mut backups, mut outcome) =
            (Repository::open(&self.directory, false)?, Vec::new(), Ok(()));
        for number in repository.numbers()? {
            outcome = outcome.and(repository.load(number).map(|(it, _)| backups.push(it.summary(number))));
        }
        self.format.print(&backups, |backups| {
            let mut table = Table::new(&["BACKUP", "CLUSTER", "TAKEN", "FILES", "STATE"]);
            for Summary { backup, snapshot, bytes, incomplete, .. } in backups {
                let state = if incomplete.is_empty() { "complete" } else { "incomplete" };
                let (cluster, taken) = (snapshot.cluster.clone(), snapshot.taken.clone());
                table.row([backup.to_string(), cluster, taken, Size(*bytes).to_string(), state.to_owned()]);
            }
            print_table(&table)
        })?;
        outcome
    }

    fn verify(&self, backup: Option<u64>) -> Result<(), Failure> {
        let repository = self.open_shared()?;
        let verdicts = maintenance::verify(&repository, &repository.select(backup)?);
        let line = |it: &Verdict| {
            print(&format!("backup {}: {}\n", it.backup, it.problem.as_deref().unwrap_or("ok")))
        };
        self.format.print(&verdicts, |verdicts| verdicts.iter().try_for_each(line))?;
        match verdicts.iter().filter(|verdict| verdict.problem.is_some()).count() {
            0 => Ok(()),
            count => Err(Failure::failed(format!(
                "{} cannot be restored completely; `phalanx backup save --recheck` adds a new one, and repairs only \
                 the damaged chunks that the cluster still has",
                plural(count, "backup")
            ))),
        }
    }
}

fn describe(pruned: &Pruned) -> String {
    format!(
        "removed {} and {} of files",
        plural(pruned.removed.len(), "old backup"),
        Size(pruned.freed_bytes)
    )
}

fn check_complete(Summary { backup, incomplete, .. }: &Summary) -> Result<(), Failure> {
    if incomplete.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "backup {backup} is incomplete: it lacks files of {}",
        list_names(incomplete)
    )))
}
