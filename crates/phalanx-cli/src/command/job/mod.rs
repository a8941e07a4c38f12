//! `phalanx job`: manages jobs, which keep a desired number of tasks running.

mod apply;
mod artifact;
mod change;
mod describe;
mod diff;
mod history;
mod init;
mod list;
#[cfg(any(feature = "process", feature = "docker"))]
mod logs;
mod read;
mod show;
mod validate;
mod wait;

use clap::Subcommand;

use crate::exit::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write a commented example job file
    Init(init::Init),
    /// Check a job file without a cluster
    Validate(validate::Validate),
    /// Create or update a job from a job file
    Apply(apply::Apply),
    /// List jobs
    Ls(list::List),
    /// Show the details of a job: its instances, their workers and their last exit status
    Describe(describe::Describe),
    /// Show or follow the output of a job's tasks
    #[cfg(any(feature = "process", feature = "docker"))]
    Logs(logs::Logs),
    /// Print a job's definition as a job file
    Show(show::Show),
    /// List the last ten versions of a job
    History(history::History),
    /// Restore an earlier version of a job
    Rollback(history::Rollback),
    /// Change the number of instances of a job
    Scale(change::Scale),
    /// Stop a job's tasks without removing the job
    Stop(change::Stop),
    /// Start a stopped job, or retry its failed instances and resume a paused update
    Start(change::Start),
    /// Restart every instance of a job with a rolling update
    Restart(change::Restart),
    /// Wait for all of a job's tasks to end; exit with 1 unless all succeeded
    Wait(wait::Wait),
    /// Stop a job's tasks and remove the job
    Rm(change::Remove),
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Init(init) => init.run(),
            Self::Validate(validate) => validate.run(),
            Self::Apply(apply) => apply.run().await,
            Self::Ls(list) => list.run().await,
            Self::Describe(describe) => describe.run().await,
            #[cfg(any(feature = "process", feature = "docker"))]
            Self::Logs(logs) => logs.run().await,
            Self::Show(show) => show.run().await,
            Self::History(history) => history.run().await,
            Self::Rollback(rollback) => rollback.run().await,
            Self::Scale(scale) => scale.run().await,
            Self::Stop(stop) => stop.run().await,
            Self::Start(start) => start.run().await,
            Self::Restart(restart) => restart.run().await,
            Self::Wait(wait) => wait.run().await,
            Self::Rm(remove) => remove.run().await,
        }
    }
}
