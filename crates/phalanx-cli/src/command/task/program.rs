//! `phalanx task signal` and `write`: send a signal or input to a task's program.

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::tasks::program::{SignalTask, WriteTaskInput, find_program};
use phalanx_operator::forms::signal_number;

use super::super::program::forward_stdin;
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

impl Signal {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let TaskArguments { task, target, format } = self.task;
        format.done(&target.invoke(SignalTask { task: Text(task), signal: self.signal.to_string() }).await?)
    }
}

impl Write {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let TaskArguments { task, target, format } = self.task;
        let cx = target.context().await?;
        if self.text.as_deref() == Some("-") {
            let (program, task) = find_program(&cx, &task).await?;
            forward_stdin(&program, self.close).await?;
            return format.done(&task);
        }
        let cx = cx.with_body(self.text.map(|text| text + "\n").unwrap_or_default().into());
        format.done(&cx.invoke(WriteTaskInput { task: Text(task), close: self.close }).await?)
    }
}
