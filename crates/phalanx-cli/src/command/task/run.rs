//! `phalanx task run`: runs a program on a worker as a task.

use clap::Args;
use phalanx::NodeId;
use phalanx_placement::Class;

use phalanx::JobClass;
use phalanx_drivers::process::Process;
use serde_json::json;

use super::super::placement::PlacementArguments;
use super::super::program::{ProgramOptions, propagate_exit, start, stream_until_exit, write_exit};
use super::super::remote::Writer;
use super::locality::Locality;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, print, print_json_line};
use crate::target::Target;
use phalanx_operator::forms::Workers;
use phalanx_operator::forms::shown;

#[derive(Debug, Args)]
#[command(after_help = "\
Prints the name of the task. With --follow, streams the program's output instead, and exits with its exit \
code.
Examples: phalanx task run camera-7 -- gzip --keep report.csv
          phalanx task run --where 'gpu && zone=a' --memory 2GiB -- train --epochs 9
          phalanx task run --near photos/2026/cat.jpg -- resize")]
pub(crate) struct Run {
    /// Name of the worker; omit it to select one with --where or --near
    #[arg(required_unless_present_any = ["selector", "near"], conflicts_with = "selector")]
    node: Option<NodeId>,
    /// Program to run, as listed in the worker's configuration, and its arguments, without shell expansion
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    command: Vec<String>,
    /// Stream the program's output until it exits, and exit with its exit code
    #[arg(short, long)]
    follow: bool,
    /// Keep the program's standard input open for `phalanx task write`
    #[arg(long)]
    stdin: bool,
    /// Keep the program running if the worker restarts; requires drivers.process.keep on the worker
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    options: ProgramOptions,
    #[command(flatten)]
    placement: PlacementArguments,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Run {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let near = match self.placement.object() {
            Some(object) => Some(Locality::locate(&calls, object).await?),
            None => None,
        };
        let nodes = match self.node {
            Some(node) => vec![node],
            None => {
                let class = Class { name: Process::NAME.to_owned(), version: Process::VERSION };
                let requirements = self.placement.requirements(Some(class))?;
                let workers = Workers::new(client.nodes().await?);
                let workers = near.iter().fold(workers, |workers, near| near.label(workers));
                workers.ranked(&requirements, &self.placement.preferences()?)?
            }
        };
        let worker = match near {
            Some(near) => near.first(&calls, nodes).await?,
            None => calls.worker(&nodes[0]),
        };
        let node = worker.id().clone();
        let mut request = self.options.into_run(self.command);
        request.stdin_open = self.stdin;
        request = if self.keep { request.keep() } else { request };
        let program = start(&worker, request).await?;
        let name = shown(&node, program.task().id());
        match (self.format.output, self.follow) {
            (Format::Json, _) => print_json_line(&json!({"task": name, "node": node.as_str()}))?,
            (Format::Table, false) => print(&format!("{name}\n"))?,
            (Format::Table, true) => errln!("phalanx: {name}"),
        }
        if !self.follow {
            return Ok(());
        }
        let mut writer = Writer::new(self.format.output, true);
        let exit = stream_until_exit(&worker, &program, &mut writer).await?;
        write_exit(&mut writer, exit)?;
        propagate_exit(exit)
    }
}
