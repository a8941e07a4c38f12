//! `phalanx exec`: runs a program on a worker as if it were local.

use std::time::Duration;

use clap::Args;
use phalanx::{NodeId, WorkerHandle};
use phalanx_drivers::process::{Exit as ProgramExit, Program};
use tokio::time::timeout;

use super::program::{Attached, ProgramOptions, attach, forward_stdin, propagate_exit, read, write_exit};
use super::remote::{Interrupts, Writer, abandon, forward_signals, interrupted, into_cli_failure};
use super::terminal::Terminal;
use crate::exit::Failure;
use crate::output::FormatArguments;
use crate::target::Target;
use phalanx_operator::forms::shown;

/// How long `exec` waits for the task to end after the program has exited and all of its output has arrived.
const TASK_END_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "\
Exits with the program's exit code, or with 128 plus the number of the signal that killed it. Exits with \
255 if the program did not start, the connection was lost, or output is missing. The program blocks while \
this command's output is not being read. Ctrl-C is forwarded to the program, and a second Ctrl-C kills it. \
With -t, all keys are forwarded.
Examples: tar c photos | phalanx exec camera-7 -- tar xf -
          phalanx exec -t camera-7 -- sh")]
pub(crate) struct Arguments {
    /// Name of the worker
    node: NodeId,
    /// Program to run, as listed in the worker's configuration, and its arguments, without shell expansion
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    command: Vec<String>,
    /// Do not forward standard input; the program reads an empty input
    #[arg(short = 'n', long)]
    no_stdin: bool,
    /// Allocate a pseudo-terminal, for shells and full-screen programs
    #[arg(short, long, conflicts_with = "no_stdin")]
    terminal: bool,
    #[command(flatten)]
    options: ProgramOptions,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        propagate_exit(self.execute().await.map_err(into_cli_failure)?)
    }

    async fn execute(self) -> Result<ProgramExit, Failure> {
        let mut interrupts = Interrupts::listen()?;
        let worker = self.target.calls().await?.worker(&self.node);
        let mut request = self.options.into_request(self.command).into_run();
        request.stdin_open = !self.no_stdin;
        let mut terminal =
            if self.terminal { Some(Terminal::enter_raw_mode(self.format.output)?) } else { None };
        if let Some(terminal) = &terminal {
            request = terminal.apply_to(request)?;
        }
        let mut attached = tokio::select! {
            biased;
            _ = interrupts.next() => return Err(interrupted("interrupted; the program may have started")),
            attached = attach(&worker, request) => attached?,
        };
        let program = attached.program.clone();
        let mut writer = Writer::new(self.format.output, true);
        let until_end = until_exit(&worker, &mut attached, !self.no_stdin, &mut writer, &mut interrupts);
        let exit = tokio::select! {
            biased;
            exit = until_end => exit?,
            never = follow_size(terminal.as_mut(), &program) => match never {},
        };
        write_exit(&mut writer, exit)?;
        // Wait for the task to end. The task holds its slot until the worker receives the acknowledgement of
        // the output, which is lost if this process exits too early. Errors are ignored, because the exit
        // status is already known.
        tokio::select! {
            biased;
            _ = timeout(TASK_END_TIMEOUT, program.finished()) => {}
            _ = interrupts.next() => {}
        }
        Ok(exit)
    }
}

/// Resizes the program's terminal whenever the local terminal is resized.
async fn follow_size(terminal: Option<&mut Terminal>, program: &Program) -> ! {
    let Some(terminal) = terminal else { std::future::pending::<!>().await };
    loop {
        let size = terminal.resized().await;
        // The next resize corrects one that failed.
        if let Err(error) = program.resize(size.rows, size.columns).await {
            tracing::debug!(%error, "cannot resize the program's terminal");
        }
    }
}

/// Forwards input, output and signals until the program exits.
async fn until_exit(
    worker: &WorkerHandle,
    attached: &mut Attached,
    has_stdin: bool,
    writer: &mut Writer,
    interrupts: &mut Interrupts,
) -> Result<ProgramExit, Failure> {
    let program = &attached.program.clone();
    let name = shown(worker.id(), program.task().id());
    let hint = format!("the program may still be running: see `phalanx task describe {name}`");
    let input = async {
        if has_stdin && let Err(error) = forward_stdin(program, true).await {
            return Failure::from(error);
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        exit = read(worker, attached, writer) => match exit {
            Ok(exit) => Ok(exit),
            Err(failure) => Err(abandon(program, failure, &hint).await),
        },
        failure = forward_signals(program, interrupts) => Err(failure),
        failure = input => Err(failure.wrap(|why| format!("the program did not receive all of its input: {why}; {hint}"))),
    }
}
