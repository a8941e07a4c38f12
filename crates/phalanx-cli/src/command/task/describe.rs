//! `phalanx task describe`: shows the details of a task.

use std::time::Duration;

use clap::Args;
use phalanx::{NodeId, TaskDetails};

use crate::exit::{Exit, Failure};
use crate::output::task::{Ending, command_line};
use crate::output::{Format, FormatArguments, escape, json as forms, print, print_json};
use crate::target::Target;
use phalanx_operator::forms::{TaskName, find, more, shown, state, task as form};

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx task describe camera-7/control-1@18c2a#7")]
pub(crate) struct Describe {
    /// Task: its full name, a prefix of it, or the number after its #
    task: TaskName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Describe {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let (node, task) = find(&mut client, &calls, &self.task).await?;
        let worker = calls.worker(&node);
        let details = worker.task_details(&task).await?;
        let details = details.ok_or_else(|| {
            Failure::new(
                Exit::NotFound,
                format!("{node} has no task {}, or no longer has a record of it", self.task),
            )
        })?;
        let (program, exit_status) = more(&worker, &details).await;
        match self.format.output {
            Format::Json => print_json(&form(&node, &details, &program, exit_status.as_ref())),
            Format::Table => print(&text(&node, &details, &program, exit_status.as_ref())),
        }
    }
}

fn text(node: &NodeId, details: &TaskDetails, program: &[String], exit_status: Option<&Ending>) -> String {
    let seconds = |ms: u64| humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string();
    let mut lines = vec![
        format!("task      {}", shown(node, &details.task)),
        format!("class     {}", forms::class(&details.class)),
        format!("state     {}", state(details, exit_status)),
        format!("run time  {}", seconds(details.running_ms)),
    ];
    if !program.is_empty() {
        lines.insert(2, format!("program   {}", command_line(program)));
    }
    if let Some(instance) = &details.instance {
        lines.push(format!("instance  {}", crate::output::attempt_name(instance)));
    }
    if let Some(exit_status) = exit_status {
        lines.push(format!("result    {}", exit_status.words));
    }
    if let Some(ago) = details.ended_ms_ago {
        lines.push(format!("ended     {} ago", seconds(ago)));
    }
    if !details.log.is_empty() {
        lines.push(String::new());
        lines.extend(details.log.iter().cloned());
    }
    escape::lines(lines)
}

#[cfg(test)]
mod tests {
    use phalanx::{ClassId, EndSummary, ProgramExit, Reason, TaskEnding};

    use super::*;
    use crate::output::samples::{id, task_id};

    #[test]
    fn a_task_is_described() {
        let end = EndSummary::Aborted(Reason::Panicked("no more frames".to_owned()));
        let details = TaskDetails {
            task: task_id(7),
            class: ClassId { name: "transcode".into(), version: 2 },
            instance: None,
            state: end.state(),
            running_ms: 3_600_000,
            ended_ms_ago: Some(5_999),
            end: Some(end),
            log: vec!["frame 1".to_owned(), "frame \u{1b}[2J".to_owned()],
        };
        let node = id("worker-1");
        let program = ["transcode", "a b"].map(str::to_owned);
        let ended = details.end.as_ref().unwrap();
        let exit_status: Ending = TaskEnding::new(ended, Some(ProgramExit::Signal(9)), None).into();
        insta::assert_snapshot!(format!(
            "{}\n{:#}",
            text(&node, &details, &program, Some(&exit_status)),
            form(&node, &details, &program, Some(&exit_status))
        ));
        // No program is shown if the task has none, or its worker does not know it.
        assert!(!text(&node, &details, &[], None).contains("program"));
    }
}
