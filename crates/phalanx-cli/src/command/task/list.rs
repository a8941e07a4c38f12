//! `phalanx task ls`: lists running tasks, and optionally those that ended recently.

use std::time::Duration;

use clap::Args;
use phalanx::NodeId;

use crate::exit::Failure;
use crate::output::task::{exit_status_cell, program_cell};
use crate::output::{Format, FormatArguments, Table, json as forms, print_json, print_table};
use crate::target::Target;
use phalanx_operator::forms::{Listed, Row, Which, list, shown, tasks as form};

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx task ls --node camera-7 --all")]
pub(crate) struct List {
    /// Only list the tasks on this worker
    #[arg(long)]
    node: Option<NodeId>,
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
        let (mut client, calls) = self.target.client_and_calls().await?;
        let which = if self.all { Which::All } else { Which::Running };
        let listed = list(&mut client, &calls, self.node.as_ref(), which).await?;
        match self.format.output {
            Format::Json => print_json(&form(&listed))?,
            Format::Table => print_table(&table(&listed, self.all))?,
        }
        let [(first, reason), rest @ ..] = &listed.silent[..] else { return Ok(()) };
        Err(Failure::failed(format!(
            "the list is incomplete: {} did not respond; {first}: {reason}",
            crate::output::plural(rest.len() + 1, "node")
        )))
    }
}

fn table(listed: &Listed, all: bool) -> Table {
    let table = match all {
        true => Table::new(&["TASK", "CLASS", "STATE", "INSTANCE", "ENDED", "PROGRAM", "RESULT"]),
        false => Table::new(&["TASK", "CLASS", "STATE", "INSTANCE", "PROGRAM"]),
    };
    let mut table = table.key_columns(&["TASK", "STATE", "INSTANCE"]).reason_columns(&["RESULT", "PROGRAM"]);
    for (worker, row) in &listed.tasks {
        let [name, class] = [shown(worker, &row.task), forms::class(&row.class)];
        let [state, instance] = [
            row.state.to_owned(),
            row.instance.as_ref().map(crate::output::attempt_name).unwrap_or_default(),
        ];
        let program = program_cell(&row.program);
        let end =
            row.ended.as_ref().map(|(exit_status, _)| exit_status_cell(exit_status)).unwrap_or_default();
        match all {
            true => table.row([name, class, state, instance, ago(row), program, end]),
            false => table.row([name, class, state, instance, program]),
        }
    }
    table
}

/// Formats how long ago a task ended, rounded down to whole seconds.
fn ago(row: &Row) -> String {
    let Some((_, ms)) = row.ended else { return String::new() };
    format!("{} ago", humantime::format_duration(Duration::from_secs(ms / 1_000)))
}

#[cfg(test)]
mod tests {
    use phalanx::{ClassId, EndSummary, EndedTask, ProgramExit, Reason, TaskInfo, TaskState};

    use super::*;
    use crate::output::samples::{id, task_id};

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
        let listed = Listed { tasks, silent: vec![(id("worker-3"), "the deadline passed".to_owned())] };
        let text = table(&listed, true).render(false) + "\n" + &table(&listed, false).render(false);
        insta::assert_snapshot!(format!("{text}\n{:#}", form(&listed)));
        insta::assert_snapshot!(table(&listed, true).at_widths());
    }
}
