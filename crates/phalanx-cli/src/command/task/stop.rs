//! `phalanx task stop` and `kill`, and the arguments shared by the commands that act on one task.

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::tasks::{KillTask, StopTask, StoppedTask};
use phalanx_operator::forms::{TaskName, TimeSpan};

use crate::exit::Failure;
use crate::output::{FormatArguments, escape, print};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "Waits until the task has ended. Example: phalanx task stop camera-7/control-1@18c2a#7 --grace 1m"
)]
pub(crate) struct Stop {
    #[command(flatten)]
    task: TaskArguments,
    /// Time that the task has to stop before it is killed
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    grace: TimeSpan,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Waits until the task has ended. Example: phalanx task kill camera-7/control-1@18c2a#7"
)]
pub(crate) struct Kill {
    #[command(flatten)]
    task: TaskArguments,
}

/// The task to operate on
#[derive(Debug, Args)]
pub(super) struct TaskArguments {
    /// Task: its full name, a prefix of it, the number after its #, or the name of a named task
    pub(super) task: TaskName,
    #[command(flatten)]
    pub(super) target: Target,
    #[command(flatten)]
    pub(super) format: FormatArguments,
}

impl Stop {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let TaskArguments { task, target, format } = self.task;
        let request = StopTask { task: Text(task), grace: Some(Text(self.grace)) };
        format.print(&target.invoke(request).await?, print_end)
    }
}

impl Kill {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let TaskArguments { task, target, format } = self.task;
        format.print(&target.invoke(KillTask { task: Text(task) }).await?, print_end)
    }
}

fn print_end(StoppedTask { task, end, .. }: &StoppedTask) -> Result<(), Failure> {
    print(&format!("{task}: {}\n", escape::line(end)))
}
