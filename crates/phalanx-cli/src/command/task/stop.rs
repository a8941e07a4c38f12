//! `phalanx task stop` and `kill`, and the arguments shared by the commands that act on one task.

use std::time::Duration;

use clap::Args;
use phalanx::{NodeId, TaskId};
use phalanx_operator::Calls;
#[cfg(feature = "process")]
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, escape, print, print_json};
use crate::target::Target;
use phalanx_operator::forms::{TaskName, TimeSpan, ended_form, find, shown, until_ended};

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
    /// Task: its full name, a prefix of it, or the number after its #
    task: TaskName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl TaskArguments {
    /// Connects to the cluster, and resolves the task's name to its worker and ID.
    pub(super) async fn find(&self) -> Result<(Calls, NodeId, TaskId), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let (node, task) = find(&mut client, &calls, &self.task).await?;
        Ok((calls, node, task))
    }

    /// Prints the task's full name if the output format is JSON. Table output prints nothing on success.
    #[cfg(feature = "process")]
    pub(super) fn done(&self, node: &NodeId, task: &TaskId) -> Result<(), Failure> {
        match self.format.output {
            Format::Json => print_json(&json!({"task": shown(node, task)})),
            Format::Table => Ok(()),
        }
    }

    /// Waits until the task has ended, and prints its exit status.
    async fn wait_until_ended(
        &self,
        calls: &Calls,
        node: &NodeId,
        task: &TaskId,
        grace: Duration,
    ) -> Result<(), Failure> {
        let exit_status = until_ended(calls, node, task, grace).await?;
        let (name, view) = (shown(node, task), ended_form(node, task, exit_status.as_ref()));
        match self.format.output {
            Format::Json => print_json(&view),
            Format::Table => {
                let end = view["end"].as_str().unwrap_or_default();
                print(&format!("{name}: {}\n", escape::line(end)))
            }
        }
    }
}

impl Stop {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (calls, node, task) = self.task.find().await?;
        calls.worker(&node).stop_task(&task, *self.grace).await?;
        self.task.wait_until_ended(&calls, &node, &task, *self.grace).await
    }
}

impl Kill {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (calls, node, task) = self.task.find().await?;
        calls.worker(&node).kill_task(&task).await?;
        self.task.wait_until_ended(&calls, &node, &task, Duration::ZERO).await
    }
}
