//! `phalanx docker`: runs containers on workers, shows their logs and resource usage, and manages images.

mod attach;
mod container;
mod image;
mod list;
mod logs;
mod run;
mod stats;

use clap::{Args, Subcommand};

use super::task::stop::Stop;
use crate::exit::Failure;

#[derive(Debug, Args)]
#[command(after_help = "\
The worker's configuration must allow the images: drivers.docker.images = [\"busybox\"].
Example: phalanx docker pull camera-7 busybox && phalanx docker run camera-7 busybox -- uname -a")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a container on a worker, stream its output and exit with its exit code
    Run(Box<run::Run>),
    /// List the containers on workers
    Ps(list::List),
    /// Show the output of a container
    Logs(logs::Logs),
    /// Stop a container, and kill it after a grace period
    Stop(Stop),
    /// Run a command in a running container
    Exec(container::Exec),
    /// Show the resource usage of containers
    Stats(stats::Stats),
    /// Remove a container that does not belong to a task
    Rm(container::Remove),
    /// List the images on a worker that its configuration allows
    Images(image::Images),
    /// Pull an image from its registry onto a worker
    Pull(image::Pull),
    /// Upload images to a worker from a `docker save` archive
    Load(image::Load),
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Run(run) => run.run().await,
            Command::Ps(list) => list.run().await,
            Command::Logs(logs) => logs.run().await,
            Command::Stop(stop) => stop.run().await,
            Command::Exec(exec) => exec.run().await,
            Command::Stats(stats) => stats.run().await,
            Command::Rm(remove) => remove.run().await,
            Command::Images(images) => images.run().await,
            Command::Pull(pull) => pull.run().await,
            Command::Load(load) => load.run().await,
        }
    }
}
