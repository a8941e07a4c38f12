//! `phalanx node stop` and `node drain`: empty a worker and report the progress.

use clap::Args;
use phalanx::NodeId;
use phalanx_operator::forms::leaving::{DrainKind, Leaving, Listener};
use phalanx_operator::forms::{TimeSpan, Trouble};
use serde_json::Value;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, errors, print_json_line};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
The worker asks all of its tasks to stop immediately, and kills those that are still running at the \
deadline. Run `phalanx node ready` to make it accept tasks again.
Example: phalanx node stop camera-7 --deadline 2m")]
pub(crate) struct Stop {
    /// Name of the worker
    node: NodeId,
    /// Time that tasks have to stop before they are killed [default: the stop-grace of a task's job, or 30s]
    #[arg(long, value_name = "DURATION")]
    deadline: Option<TimeSpan>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The worker refuses new tasks. Job instances and replicas move to other workers, other tasks run to \
completion, and tasks of per-node jobs are stopped last. Exit code 0 means that the machine can be removed. \
At the deadline, the command lists what is left and exits with 1. With --force it stops the remaining tasks \
instead, but still exits with 1 if replicas are left. The drain ends with `phalanx node ready` or, without \
--persist, when the worker restarts.
Example: phalanx node drain camera-7 --deadline 10m --force")]
pub(crate) struct Drain {
    /// Name of the worker
    node: NodeId,
    /// Time to wait for tasks to finish or move
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    deadline: TimeSpan,
    /// Stop the tasks that are still running at the deadline, and kill them after --grace
    #[arg(long)]
    force: bool,
    /// Time that tasks have to stop before they are killed
    #[arg(long, value_name = "DURATION", default_value = "30s", requires = "force")]
    grace: TimeSpan,
    /// Keep the worker drained across restarts, until `phalanx node ready`
    #[arg(long)]
    persist: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Stop {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let printer = ProgressPrinter { format: self.format.output, last_report: String::new() };
        let mut worker = Leaving::new(self.target.connect().await?, &self.node, printer).await?;
        match self.deadline {
            Some(deadline) => Ok(worker.stop(*deadline).await?),
            None => Ok(worker.stop_gracefully(phalanx::JobSpec::STOP_GRACE).await?),
        }
    }
}

impl Drain {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let printer = ProgressPrinter { format: self.format.output, last_report: String::new() };
        let kind = if self.persist { DrainKind::PersistRequested } else { DrainKind::UntilRestart };
        let mut worker =
            Leaving::new(self.target.connect().await?, &self.node, printer).await?.with_kind(kind);
        Ok(worker.drain(*self.deadline, self.force.then_some(*self.grace)).await?)
    }
}

/// Prints the progress of a stop or a drain.
struct ProgressPrinter {
    format: Format,
    /// The last report that was printed, to suppress duplicates.
    last_report: String,
}

impl Listener for ProgressPrinter {
    fn hear(&mut self, view: &Value, lines: &[String], is_last: bool) -> Result<(), Trouble> {
        let text = match self.format {
            Format::Json => view.to_string(),
            Format::Table => lines.join("\n"),
        };
        if std::mem::replace(&mut self.last_report, text.clone()) == text {
            return Ok(());
        }
        match self.format {
            Format::Json => Ok(print_json_line(view)?),
            Format::Table => {
                lines.iter().for_each(|line| errors::print_progress(line, is_last));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use phalanx::{ClassId, EndSummary, NodeStatus, StopProgress, StoppingTask, TaskId};
    use phalanx_operator::forms::Ending;
    use phalanx_operator::forms::leaving::{Account, form, words};

    use crate::output::samples::{id, task_id};

    #[test]
    fn blocking_tasks_are_listed_with_their_reasons() {
        let task = |number, ends_in_ms| StoppingTask {
            task: task_id(number),
            class: ClassId { name: "process".into(), version: 1 },
            ends_in_ms,
        };
        let named = vec![task(1, None), task(2, Some(4_100)), task(3, Some(0))];
        let progress =
            |tasks| StopProgress { status: NodeStatus::Stopping, tasks, told: 2, named: named.clone() };
        let (node, done) = (
            id("worker-1"),
            StopProgress { status: NodeStatus::Stopped, tasks: 0, told: 0, named: Vec::new() },
        );
        let reports = [words(&node, &progress(3)), words(&node, &progress(90)), words(&node, &done)];
        insta::assert_snapshot!(format!("{}\n{:#}", reports.join("\n"), form(&node, &progress(3))));
    }

    #[test]
    fn every_task_is_accounted_for() {
        let seen: BTreeSet<TaskId> = (1..=4).map(task_id).collect();
        let ended = [
            (task_id(1), EndSummary::Done),
            (task_id(2), EndSummary::Done),
            (task_id(3), EndSummary::Stopped),
        ];
        let ended = ended.map(|(task, end)| (task, Ending::told("camera", end.state(), &end.to_string())));
        let account = Account::new(seen, &BTreeSet::from([task_id(4)]), &ended.into());
        assert_eq!(account.words(), "4 tasks (1 killed, 1 left, 2 succeeded)");
        insta::assert_snapshot!(format!("{:#}", account.form(&id("worker-1"))));
        let none = Account::new(BTreeSet::from([task_id(9)]), &BTreeSet::new(), &BTreeMap::new());
        assert_eq!(none.words(), "1 task (1 forgotten)");
    }
}
