//! `phalanx task signal` and `write`: send a signal or input to a task's program.

use bytes::Bytes;
use clap::Args;
use phalanx::{NodeId, TaskId};
use phalanx_drivers::process::{Process, Program, WRITE_BYTES_MAX};
use phalanx_operator::Calls;

use super::super::program::{forward_stdin, write};
use super::super::remote::signal_number;
use super::stop::TaskArguments;
use crate::exit::Failure;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx task signal camera-7/control-1@18c2a#7 HUP")]
pub(crate) struct Signal {
    #[command(flatten)]
    task: TaskArguments,
    /// Signal name or number; it is sent to the program's whole process group
    #[arg(value_parser = signal_number)]
    signal: i32,
}

#[derive(Debug, Args)]
#[command(after_help = "The program must have been started with `phalanx task run --stdin`.
Example: phalanx task write camera-7/control-1@18c2a#7 'reload'")]
pub(crate) struct Write {
    #[command(flatten)]
    task: TaskArguments,
    /// Text to write, followed by a newline, or - to forward standard input unchanged
    text: Option<String>,
    /// Close the program's standard input, after writing the text if there is any
    #[arg(long, required_unless_present = "text")]
    close: bool,
}

async fn program(calls: &Calls, node: &NodeId, task: &TaskId) -> Result<Program, Failure> {
    let worker = calls.worker(node);
    let handle = worker.task::<Process>(task).await?;
    Ok(Program::of(&worker, handle))
}

impl Signal {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (calls, node, task) = self.task.find().await?;
        program(&calls, &node, &task).await?.signal(self.signal).await?;
        self.task.done(&node, &task)
    }
}

impl Write {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (calls, node, task) = self.task.find().await?;
        let program = program(&calls, &node, &task).await?;
        match self.text.as_deref() {
            Some("-") => forward_stdin(&program, self.close).await?,
            Some(text) => {
                let line = Bytes::from(format!("{text}\n"));
                for start in (0..line.len()).step_by(WRITE_BYTES_MAX) {
                    let end = line.len().min(start + WRITE_BYTES_MAX);
                    write(&program, line.slice(start..end)).await?;
                }
                if self.close {
                    program.close_stdin().await?;
                }
            }
            None => program.close_stdin().await?,
        }
        self.task.done(&node, &task)
    }
}
