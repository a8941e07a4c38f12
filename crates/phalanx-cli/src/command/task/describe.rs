//! `phalanx task describe`: shows the details of a task.

use std::time::Duration;

use clap::Args;
use phalanx_operator::api::Text;
use phalanx_operator::api::tasks::{DescribeTask, TaskDescription};
use phalanx_operator::forms::TaskName;

use crate::exit::Failure;
use crate::output::owner::owner_text;
use crate::output::task::command_line;
use crate::output::{FormatArguments, attempt_name, escape, print};
use crate::size::Size;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx task describe camera-7/control-1@18c2a#7")]
pub(crate) struct Describe {
    /// Task: its full name, a prefix of it, the number after its #, or the name of a named task
    task: TaskName,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Describe {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let task = self.target.invoke(DescribeTask { task: Text(self.task) }).await?;
        self.format.print(&task, |task| print(&text(task)))
    }
}

fn text(TaskDescription { task, running_ms, log }: &TaskDescription) -> String {
    let seconds = |ms: u64| humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string();
    let mut lines = vec![
        format!("task      {}", task.task),
        format!("class     {}", task.class),
        format!("state     {}", task.state),
        format!("run time  {}", seconds(*running_ms)),
    ];
    if !task.program.is_empty() {
        lines.insert(2, format!("program   {}", command_line(&task.program)));
    }
    if let Some(name) = &task.name {
        lines.insert(1, format!("name      {name}"));
    }
    if let Some(usage) = task.usage {
        let rate = usage.cpu_percent.map(|cpu| format!("{cpu:.1}% of one core, ")).unwrap_or_default();
        lines.push(format!("cpu       {rate}{} in total", seconds(usage.cpu_ms)));
        lines.push(format!("memory    {}", Size(usage.memory_bytes)));
    }
    let owner = owner_text(task.owner.as_deref(), false);
    lines.extend((!owner.is_empty()).then(|| format!("owner     {owner}")));
    lines.extend(task.instance.as_ref().map(|instance| format!("instance  {}", attempt_name(instance))));
    lines.extend(task.end.as_ref().map(|end| format!("result    {end}")));
    lines.extend(task.ended_ms_ago.map(|ago| format!("ended     {} ago", seconds(ago))));
    if !log.is_empty() {
        lines.push(String::new());
        lines.extend(log.iter().cloned());
    }
    escape::lines(lines)
}

#[cfg(test)]
mod tests {
    use phalanx::{ClassId, EndSummary, ProgramExit, Reason, TaskDetails, TaskEnding};
    use serde_json::json;

    use super::*;
    use crate::output::samples::{id, received, task_id};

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
        let program = ["transcode", "a b"].map(str::to_owned).into();
        let status =
            TaskEnding::new(details.end.as_ref().unwrap(), Some(ProgramExit::Signal(9)), None).into();
        let mut task = received(&TaskDescription::new(&id("worker-1"), details, program, Some(status)));
        insta::assert_snapshot!(format!("{}\n{:#}", text(&task), json!(task)));
        // No program is shown if the task has none, or its worker does not know it.
        task.task.program.clear();
        assert!(!text(&task).contains("program"));
    }
}
