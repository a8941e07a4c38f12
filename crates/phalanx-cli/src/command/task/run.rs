//! `phalanx task run`: runs a program on a worker as a task.

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::api::Text;
use phalanx_operator::api::tasks::program::{RunTask, StartedTask};

use super::super::placement::PlacementArguments;
use super::super::program::{ProgramOptions, propagate_exit, stream_until_exit, write_exit};
use super::super::remote::Writer;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, print, print_json_line};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Prints the name of the task. With --follow, streams the program's output instead, and exits with its exit \
code.
Examples: phalanx task run camera-7 -- gzip --keep report.csv
          phalanx task run --where 'gpu && zone=a' --memory 2GiB -- train --epochs 9
          phalanx task run --needs cores=4,gpu=1 -- train --epochs 9
          phalanx task run --near photos/2026/cat.jpg -- resize")]
pub(crate) struct Run {
    /// Name of the worker; omit it to select one with --where, --needs or --near
    #[arg(required_unless_present_any = ["selector", "near", "needs"], conflicts_with = "selector")]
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
        let request = RunTask {
            node: self.node.map(Text),
            placement: Some(self.placement.into()),
            stdin: self.stdin,
            keep: self.keep,
            ..self.options.into_request(self.command)
        };
        // `--follow` needs the program's handle, which the operation's response lacks.
        let (worker, program) = request.start(&self.target.context().await?).await?;
        let started = StartedTask::new(&worker, &program);
        match (self.format.output, self.follow) {
            (Format::Json, _) => print_json_line(&started)?,
            (Format::Table, false) => print(&format!("{}\n", started.task))?,
            (Format::Table, true) => errln!("phalanx: {}", started.task),
        }
        if !self.follow {
            return Ok(());
        }
        let mut writer = Writer::new(self.format.output, true);
        let exit = stream_until_exit(&worker, &program, self.keep, &mut writer).await?;
        write_exit(&mut writer, exit)?;
        propagate_exit(exit)
    }
}
