//! `phalanx docker run`: runs a container, attached or detached.

use clap::Args;
use phalanx::{NodeId, WorkerHandle};
use phalanx_drivers::docker::{Container, Finished, Run as RunSpec};
use phalanx_operator::api::Text;
use phalanx_operator::api::docker::{RunContainer, start};

use super::super::remote::{
    Interrupts, Writer, abandon, exit_with, forward_signals, interrupted, into_cli_failure, variable,
};
use super::attach::{code, stream_until_exit};
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, print, print_json_line};
use crate::size::MemoryLimit;
use crate::target::Target;
use phalanx_operator::forms::shown;
use phalanx_operator::forms::{MountWord, PortWord, PullWord};

#[derive(Debug, Args)]
#[command(after_help = "\
Exits with the container's exit code, or with 255 if the container did not start or the connection was \
lost. Ctrl-C is forwarded to the container's main process, which must handle it unless you use --init; a \
second Ctrl-C kills the container. The container has no standard input.
Examples: phalanx docker run camera-7 busybox -- uname -a
          phalanx docker run camera-7 registry.example/team/app:3 --detach --port 8080:80 --memory 512MiB")]
pub(super) struct Run {
    /// Name of the worker
    node: NodeId,
    /// Image reference, such as busybox:1
    image: String,
    /// Arguments for the entrypoint, or the command to run if the image has none [default: the image's
    /// command]
    #[arg(last = true, value_name = "ARG")]
    command: Vec<String>,
    /// Run in the background: print the task's name once the container has started, and exit
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    options: ContainerOptions,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

/// Options of a container, which the worker's configuration may restrict
#[derive(Debug, Args)]
struct ContainerOptions {
    /// When to pull the image: never, missing or always
    #[arg(long, value_name = "WHEN", default_value = "missing")]
    pull: PullWord,
    /// Override the image's entrypoint. Repeat to add arguments
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    entrypoint: Vec<String>,
    /// Set an environment variable. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// Working directory in the container
    #[arg(long, value_name = "PATH")]
    dir: Option<String>,
    /// User to run as: a user name from the image or a UID, optionally followed by :GROUP
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Network to connect to: none, or one that the worker allows
    #[arg(long, value_name = "NAME", default_value = "none")]
    network: String,
    /// Publish a port, as HOST:CONTAINER or HOST:CONTAINER/udp. Can be repeated
    #[arg(long, value_name = "PORT")]
    port: Vec<PortWord>,
    /// Add a mount, as SOURCE:TARGET or SOURCE:TARGET:ro. SOURCE is a path on the worker, a volume, or
    /// memory=SIZE. Can be repeated
    #[arg(long, value_name = "MOUNT")]
    mount: Vec<MountWord>,
    /// Mount the container's root file system read-only
    #[arg(long)]
    read_only: bool,
    /// Run a minimal init as the main process, to forward signals
    #[arg(long)]
    init: bool,
    /// Give the container full privileges on the worker's machine
    #[arg(long)]
    privileged: bool,
    /// Keep the container after it exits
    #[arg(long)]
    keep: bool,
    /// Memory limit, such as 512MiB
    #[arg(long, value_name = "BYTES", help_heading = "Limits")]
    memory: Option<MemoryLimit>,
    /// Maximum number of processes
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    processes: Option<u32>,
    /// CPU limit in percent; 100 is one core
    #[arg(long, value_name = "NUMBER", help_heading = "Limits")]
    cpu_percent: Option<u32>,
}

impl ContainerOptions {
    fn into_request(self, node: NodeId, image: String, command: Vec<String>) -> RunContainer {
        RunContainer {
            node: Text(node),
            image,
            command,
            pull: Some(Text(self.pull)),
            entrypoint: self.entrypoint,
            env: self.env.into_iter().collect(),
            dir: self.dir,
            user: self.user,
            network: Some(self.network),
            ports: self.port.into_iter().map(Text).collect(),
            mounts: self.mount.into_iter().map(Text).collect(),
            read_only: self.read_only,
            init: self.init,
            privileged: self.privileged,
            keep: self.keep,
            memory_bytes: self.memory.map(|size| size.0),
            processes: self.processes,
            cpu_percent: self.cpu_percent,
        }
    }
}

impl Run {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if self.detach {
            return self.run_detached().await;
        }
        let finished = self.execute().await.map_err(into_cli_failure)?;
        if let Some(container) = &finished.kept {
            errln!("phalanx: kept container {container}");
        }
        if finished.oom_killed {
            errln!("phalanx: a process in the container was killed because it ran out of memory");
        }
        exit_with(code(finished.exit_code))
    }

    /// Starts the container detached, and prints the name of its task.
    async fn run_detached(self) -> Result<(), Failure> {
        let started =
            self.target.invoke(self.options.into_request(self.node, self.image, self.command)).await?;
        match self.format.output {
            Format::Json => print_json_line(&started),
            Format::Table => print(&format!("{}\n", started.task)),
        }
    }

    async fn execute(self) -> Result<Finished, Failure> {
        let mut interrupts = Interrupts::listen()?;
        let worker = self.target.calls().await?.worker(&self.node);
        let request =
            RunSpec::from(self.options.into_request(self.node, self.image, self.command)).attached();
        let container = tokio::select! {
            biased;
            _ = interrupts.next() => return Err(interrupted("interrupted; the container may have started: see `phalanx docker ps`")),
            container = start(&worker, request) => container?,
        };
        let mut writer = Writer::new(self.format.output, true);
        let finished = until_exit(&worker, &container, &mut writer, &mut interrupts).await?;
        writer.end(Some(finished.exit_code), None)?;
        Ok(finished)
    }
}

/// Streams the container's output and forwards signals to it until it exits.
async fn until_exit(
    worker: &WorkerHandle,
    container: &Container,
    writer: &mut Writer,
    interrupts: &mut Interrupts,
) -> Result<Finished, Failure> {
    let name = shown(worker.id(), container.task().id());
    tokio::select! {
        biased;
        finished = stream_until_exit(worker, container, writer) => match finished {
            Ok(finished) => Ok(finished),
            Err(failure) => {
                let hint = format!("the container may still be running: see `phalanx task describe {name}`");
                Err(abandon(container, failure, &hint).await)
            }
        },
        failure = forward_signals(container, interrupts) => Err(failure),
    }
}
