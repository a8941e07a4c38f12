//! `phalanx backup`: save the cluster state with its files to a directory, and restore both.

use std::num::NonZeroUsize;
use std::pin::pin;

use clap::{Args, Subcommand};
use futures_util::FutureExt;
use phalanx_operator::forms::{ApiError, TimeSpan};
use phalanx_operator::{Backup, BackupError, BackupVerdict, Backups, Client};
use tokio::sync::oneshot;

use super::interrupts::Interrupts;
use crate::exit::{Exit, Failure};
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
        /// After saving, remove all but this many backups; the newest complete one always stays
        #[arg(long, value_name = "COUNT", default_value = "7")]
        keep: NonZeroUsize,
        /// Make `phalanx doctor` report the next backup as overdue after this time; 0s disables the report
        #[arg(long, value_name = "DURATION", default_value = "8d")]
        max_age: TimeSpan,
        /// Verify the files that the directory already has, and replace damaged ones
        #[arg(long)]
        recheck: bool,
        /// Save even if the cluster was recreated and has none of the newest backup's batches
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
        /// Accept a backup of a cluster with another name
        #[arg(long)]
        force: bool,
        /// Skip files that are damaged in the backup; the items that need them fail
        #[arg(long)]
        skip_damaged: bool,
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

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        ApiError::from(error).into()
    }
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Save { common, keep, max_age, recheck, force, target } => {
                let backups = common.backups().keep(keep).max_age(*max_age).recheck(recheck).force(force);
                common.save(&backups, &target.connect().await?).await
            }
            Command::Ls(common) => common.list(),
            Command::Verify { common, backup } => common.verify(backup),
            Command::Restore { common, backup, force, skip_damaged, forget_workers, target } => {
                let backups =
                    common.backups().force(force).skip_damaged(skip_damaged).forget_workers(forget_workers);
                common.report("restored", backups.restore(&target.connect().await?, backup).await)
            }
            Command::Prune { common, keep } => {
                let pruned = common.backups().keep(keep).prune()?;
                common.format.print(&pruned, |pruned| print(&format!("{pruned}\n")))
            }
        }
    }
}

impl Common {
    fn backups(&self) -> Backups {
        Backups::new(self.directory.to_path_buf()).on_message(|message| errln!("{message}"))
    }

    async fn save(&self, backups: &Backups, client: &Client) -> Result<(), Failure> {
        let mut interrupts = Interrupts::listen()?;
        let (interrupt, interrupted) = oneshot::channel::<()>();
        let mut saving = pin!(backups.save_until(client, interrupted.map(drop).boxed()));
        let signal = tokio::select! {
            biased;
            saved = &mut saving => return self.report("saved", saved),
            signal = interrupts.next() => signal,
        };

        // Interrupt the save, but wait for it to return, because it still has to release its hold on the cluster's files.
        drop(interrupt);
        match saving.await {
            Err(error) if error.backup().is_none() => {
                Err(Failure::new(Exit::Program(128 + signal as u8), error))
            }
            saved => self.report("saved", saved),
        }
    }

    /// Prints the backup that was saved or restored, even if a later step failed, and then returns any error.
    fn report(&self, verb: &str, outcome: Result<Backup, BackupError>) -> Result<(), Failure> {
        if let Some(backup) = outcome.as_ref().map_or_else(BackupError::backup, Some) {
            self.format.print(backup, |backup| print(&format!("{verb} {backup}\n")))?;
        }
        Ok(outcome.map(drop)?)
    }

    fn list(&self) -> Result<(), Failure> {
        let mut backups = Vec::new();
        let mut outcome = Ok(());
        for backup in self.backups().list()? {
            outcome = outcome.and(backup.map(|backup| backups.push(backup)));
        }

        self.format.print(&backups, |backups| {
            let mut table = Table::new(&["BACKUP", "CLUSTER", "TAKEN", "FILES", "STATE"]);
            for backup in backups {
                table.row([
                    backup.number().to_string(),
                    backup.cluster().to_owned(),
                    backup.taken().to_owned(),
                    Size(backup.bytes()).to_string(),
                    if backup.is_complete() { "complete" } else { "incomplete" }.to_owned(),
                ]);
            }
            print_table(&table)
        })?;
        Ok(outcome?)
    }

    fn verify(&self, backup: Option<u64>) -> Result<(), Failure> {
        let verdicts = self.backups().verify(backup)?;
        let line = |it: &BackupVerdict| {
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
