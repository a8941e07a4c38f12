//! `phalanx task ls`: lists running tasks, and optionally those that ended recently.

use std::time::Duration;

use clap::Args;
use phalanx::{JobName, NodeId};
use phalanx_operator::api::Text;
use phalanx_operator::api::tasks::{ListTasks, TaskView};
use phalanx_operator::forms::Code;

use crate::exit::Failure;
use crate::output::owner::owner_text;
use crate::output::task::{program_cell, single_line};
use crate::output::{FormatArguments, Table, attempt_name, plural, print_table, split_attempt};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx task ls --node camera-7 --all")]
pub(crate) struct List {
    /// Only list the tasks on this worker
    #[arg(long)]
    node: Option<NodeId>,
    /// Only list the tasks of this job
    #[arg(long)]
    job: Option<JobName>,
    /// Include ended tasks that their workers still have a record of
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl List {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let request = ListTasks { node: self.node.clone().map(Text), all: self.all, ..ListTasks::default() };
        let cx = self.target.context().await?;
        let list = cx.invoke(request).await;
        if let (Err(error), Some(node)) = (&list, self.node)
            && error.code == Code::NotFound
        {
            // This request has a plainer error for an unknown node.
            cx.client().await?.node(node).await?;
        }
        let mut list = list?;
        if let Some(job) = self.job {
            list.tasks.retain(|task| is_of_job(task, &job));
            // Tasks can outlive their job, so an unknown job is an error only if it has none.
            if list.tasks.is_empty() && list.errors.is_empty() {
                cx.client().await?.job(job).await?;
            }
        }
        self.format.print(&list, |list| print_table(&table(&list.tasks, self.all)))?;
        let Some(first) = list.errors.first() else { return Ok(()) };
        Err(Failure::failed(format!(
            "the list is incomplete: {} did not respond; {first}",
            plural(list.errors.len(), "node")
        )))
    }
}

fn is_of_job(task: &TaskView, job: &JobName) -> bool {
    task.instance.as_deref().and_then(split_attempt).is_some_and(|(name, ..)| name == job.as_str())
}

fn table(tasks: &[TaskView], all: bool) -> Table {
    let table = match all {
        true => Table::new(&[
            "TASK", "NAME", "CLASS", "STATE", "INSTANCE", "CPU", "MEMORY", "OWNER", "ENDED", "PROGRAM",
            "RESULT",
        ]),
        false => {
            Table::new(&["TASK", "NAME", "CLASS", "STATE", "INSTANCE", "CPU", "MEMORY", "OWNER", "PROGRAM"])
        }
    };
    let mut table =
        table.key_columns(&["TASK", "NAME", "STATE", "INSTANCE"]).reason_columns(&["RESULT", "PROGRAM"]);
    for TaskView { task, name, class, state, instance, owner, program, end, ended_ms_ago, usage, .. } in
        tasks.iter().cloned()
    {
        let name = name.unwrap_or_default();
        let owner = owner_text(owner.as_deref(), false);
        let cpu =
            usage.and_then(|usage| usage.cpu_percent).map(|cpu| format!("{cpu:.0}%")).unwrap_or_default();
        let memory = usage.map(|usage| Size(usage.memory_bytes).to_string()).unwrap_or_default();
        let (instance, program) = (instance.map(attempt_name).unwrap_or_default(), program_cell(&program));
        let (ended, end) = (ended_ms_ago.map(ago).unwrap_or_default(), single_line(&end.unwrap_or_default()));
        match all {
            true => table.row([task, name, class, state, instance, cpu, memory, owner, ended, program, end]),
            false => table.row([task, name, class, state, instance, cpu, memory, owner, program]),
        }
    }
    table.without_empty("NAME").without_empty("OWNER")
}

/// Formats how long ago a task ended, rounded down to whole seconds.
fn ago(ms: u64) -> String {
    format!("{} ago", humantime::format_duration(Duration::from_secs(ms / 1_000)))
}

#[cfg(test)]
mod tests {
    use phalanx::{ClassId, EndSummary, EndedTask, ProgramExit, Reason, TaskInfo, TaskState};
    use phalanx_operator::api::tasks::TaskList;
    use phalanx_operator::forms::Row;
    use serde_json::json;

    use super::*;
    use crate::output::samples::{id, received, task_id};

    #[test]
    fn tasks_are_listed_with_their_exit_status() {
        let class = || ClassId { name: "process".into(), version: 1 };
        let running =
            TaskInfo { task: task_id(7), class: class(), instance: None, state: TaskState::Running };
        let ended = |number, end| EndedTask {
            task: task_id(number),
            class: class(),
            instance: None,
            ran_ms: 5_000,
            ended_ms_ago: 61_500,
            end,
        };
        let tasks: Vec<(NodeId, Row)> = vec![
            (id("worker-1"), running.into()),
            (id("worker-1"), ended(8, EndSummary::Done).into()),
            (
                id("worker-2"),
                ended(9, EndSummary::Aborted(Reason::Panicked("at \u{1b}[2J".to_owned()))).into(),
            ),
        ];
        let mut judged = tasks[1].1.clone();
        assert!(judged.is_unjudged() && !tasks[0].1.is_unjudged());
        judged.judge(ProgramExit::Code(4));
        assert_eq!((judged.state, judged.is_unjudged()), ("failed", false));
        let tasks = tasks.into_iter().map(|(worker, row)| TaskView::new(&worker, row)).collect();
        let list = received(&TaskList { tasks, silent: vec!["worker-3".to_owned()], errors: Vec::new() });
        let text = table(&list.tasks, true).render(false) + "\n" + &table(&list.tasks, false).render(false);
        insta::assert_snapshot!(format!("{text}\n{:#}", json!(list)));
        insta::assert_snapshot!(table(&list.tasks, true).at_widths());
    }
}
