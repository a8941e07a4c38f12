//! The commands about jobs: tasks that the cluster keeps at the number that was asked for.

mod apply;
mod change;
mod comparing;
mod describe;
mod list;
#[cfg(any(feature = "process", feature = "docker"))]
mod logs;
mod read;
mod show;
mod wait;
mod waiting;

use clap::Subcommand;

use crate::exit::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a job from a file, or update the job of that name
    Apply(apply::Apply),
    /// List the jobs of a cluster
    Ls(list::List),
    /// Show a job in detail: its instances, where they run, and how they ended
    Describe(describe::Describe),
    /// Show what the tasks of a job have written, and follow it
    #[cfg(any(feature = "process", feature = "docker"))]
    Logs(logs::Logs),
    /// Print a job as the file that makes it
    Show(show::Show),
    /// Change the number of tasks of a job
    Scale(change::Scale),
    /// Stop the tasks of a job, and keep the job
    Stop(change::Stop),
    /// Start a stopped job, or retry its failed instances and resume a paused update
    Start(change::Start),
    /// Run every instance of a job again, as a rolling update
    Restart(change::Restart),
    /// Wait until every task of a job has ended; exit with 1 unless all have succeeded
    Wait(wait::Wait),
    /// Stop the tasks of a job, and remove the job
    Rm(change::Remove),
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Apply(apply) => apply.run().await,
            Self::Ls(list) => list.run().await,
            Self::Describe(describe) => describe.run().await,
            #[cfg(any(feature = "process", feature = "docker"))]
            Self::Logs(logs) => logs.run().await,
            Self::Show(show) => show.run().await,
            Self::Scale(scale) => scale.run().await,
            Self::Stop(stop) => stop.run().await,
            Self::Start(start) => start.run().await,
            Self::Restart(restart) => restart.run().await,
            Self::Wait(wait) => wait.run().await,
            Self::Rm(remove) => remove.run().await,
        }
    }
}
