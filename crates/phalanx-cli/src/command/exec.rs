//! The command that runs a program elsewhere as if it ran here.

use std::convert::Infallible;
use std::time::Duration;

use clap::Args;
use phalanx::{NodeId, WorkerHandle};
use phalanx_drivers::process::{Exit as ProgramExit, Program};
use tokio::time::timeout;

use super::program::{Attached, Surroundings, attach, end_like, feed, read, tell_end};
use super::remote::{Interrupts, Writer, ended_by_user, given_up, of_this_program, pass_on};
use super::terminal::Terminal;
use crate::exit::Failure;
use crate::output::FormatArguments;
use crate::target::Target;
use phalanx_operator::forms::shown;

/// How long `exec` waits for the task to end once the program has exited and all of its output is here.
const TASK_END_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(
    after_help = "The exit code is that of the program; 128 plus the number of the signal that ended it; 255 when it did not start, \
the link to it was lost, or a part of its output is missing. The program waits while this command's output is not read. Ctrl-C goes \
to the program, and a second Ctrl-C kills it. With -t every key goes to the program.
Examples: tar c photos | phalanx exec camera-7 -- tar xf -
          phalanx exec -t camera-7 -- sh"
)]
pub(crate) struct Arguments {
    /// The worker
    node: NodeId,
    /// The program, as the worker's configuration names it, and its arguments; no shell expands them
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    command: Vec<String>,
    /// Give the program an empty standard input
    #[arg(short = 'n', long)]
    no_stdin: bool,
    /// Give the program a terminal like this one, for shells and full-screen programs
    #[arg(short, long, conflicts_with = "no_stdin")]
    terminal: bool,
    #[command(flatten)]
    surroundings: Surroundings,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        end_like(self.execute().await.map_err(of_this_program)?)
    }

    async fn execute(self) -> Result<ProgramExit, Failure> {
        let mut interrupts = Interrupts::listen()?;
        let worker = self.target.calls().await?.worker(&self.node);
        let mut what = self.surroundings.run(self.command);
        what.stdin_open = !self.no_stdin;
        let mut terminal = if self.terminal { Some(Terminal::take(self.format.output)?) } else { None };
        if let Some(terminal) = &terminal {
            what = terminal.give(what)?;
        }
        let mut attached = tokio::select! {
            biased;
            _ = interrupts.next() => return Err(ended_by_user("it may have been started")),
            attached = attach(&worker, what) => attached?,
        };
        let program = attached.program.clone();
        let mut writer = Writer::new(self.format.output, true);
        let until_end = until_end(&worker, &mut attached, !self.no_stdin, &mut writer, &mut interrupts);
        let exit = tokio::select! {
            biased;
            exit = until_end => exit?,
            never = follow_size(terminal.as_mut(), &program) => match never {},
        };
        tell_end(&mut writer, exit)?;
        // The task holds its slot until the worker has the receipt for the output, which is lost if this process exits too early.
        // The exit status is already known, so an error here changes nothing.
        tokio::select! {
            biased;
            _ = timeout(TASK_END_TIMEOUT, program.finished()) => {}
            _ = interrupts.next() => {}
        }
        Ok(exit)
    }
}

/// Gives the program's terminal the size of this one, whenever that changes.
async fn follow_size(terminal: Option<&mut Terminal>, program: &Program) -> Infallible {
    let Some(terminal) = terminal else { return std::future::pending().await };
    loop {
        let size = terminal.resized().await;
        // A size that does not arrive is put right by the next one.
        if let Err(error) = program.resize(size.rows, size.columns).await {
            tracing::debug!(%error, "the program's terminal keeps its size");
        }
    }
}

/// Passes everything on, both ways, until the program has ended.
async fn until_end(
    worker: &WorkerHandle,
    attached: &mut Attached,
    has_stdin: bool,
    writer: &mut Writer,
    interrupts: &mut Interrupts,
) -> Result<ProgramExit, Failure> {
    let program = &attached.program.clone();
    let name = shown(worker.id(), program.task().id());
    let and_now = format!("the program may still run: see `phalanx task describe {name}`");
    let input = async {
        if has_stdin && let Err(error) = feed(program, true).await {
            return Failure::from(error);
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        exit = read(worker, attached, writer) => match exit {
            Ok(exit) => Ok(exit),
            Err(failure) => Err(given_up(program, failure, &and_now).await),
        },
        failure = pass_on(program, interrupts) => Err(failure),
        failure = input => Err(Failure::failed(format!("the program did not get all of its input: {failure}; {and_now}"))),
    }
}
