//! Operations on tasks.

mod list;
mod placement;
#[cfg(feature = "process")]
pub mod program;
mod views;

use std::time::Duration;

use phalanx::OperatorRole::Run;
use phalanx::{TaskDetails, TaskEnding, TaskId, WorkerHandle};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

pub use self::list::{ListTasks, TaskList};
pub use self::placement::{ExplainPlacement, PlacementExplanation, WaitingJob, WorkerVerdict};
pub use self::views::{ProgramExitView, TaskDescription, TaskUsageView, TaskView};
use super::{ApiOperation, Context, Entry, Spec, Text};
use crate::forms::{ApiError, Code, Ending, TaskName, TimeSpan, find, shown};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListTasks>(),
    Entry::of::<DescribeTask>(),
    Entry::of::<StopTask>(),
    Entry::of::<KillTask>(),
    Entry::of::<ExplainPlacement>(),
    #[cfg(feature = "process")]
    Entry::of::<program::RunTask>(),
    #[cfg(feature = "process")]
    Entry::of::<program::SignalTask>(),
    #[cfg(feature = "process")]
    Entry::of::<program::WriteTaskInput>(),
];

const GRACE_DEFAULT: Duration = Duration::from_secs(10);

/// The interval between polls of a stopping task.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for a task beyond its grace period.
const MARGIN: Duration = Duration::from_secs(10);

/// Resolves a task's name to its worker and ID.
///
/// # Errors
/// Fails if the name matches no task, or several.
pub async fn resolve(cx: &Context, name: &TaskName) -> Result<(WorkerHandle, TaskId), ApiError> {
    let calls = cx.calls().await?;
    let (node, task) = find(cx, &calls, name).await?;
    Ok((calls.worker(node), task))
}

/// Get a task's state, command line, exit status and last output.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeTask {
    /// The task's full name, a prefix of it, the number after its #, or the name of a named task.
    pub task: Text<TaskName>,
}

impl ApiOperation for DescribeTask {
    const SPEC: Spec = Spec::get("describe_task", "task");
    type Response = TaskDescription;

    async fn run(self, cx: &Context) -> Result<TaskDescription, ApiError> {
        let (worker, task) = resolve(cx, &self.task).await?;
        let Some(details) = worker.task_details(&task).await? else {
            let message =
                format!("{} has no task {}, or no longer has a record of it", worker.id(), self.task);
            return Err(ApiError::new(Code::NotFound, message));
        };
        cx.warn_if_output_hidden(&details.class.name);
        let (program, status) = program_and_status(&worker, &details).await;
        let usage = worker.task_usage(std::slice::from_ref(&task)).await.unwrap_or_default().remove(&task);
        let mut description = TaskDescription::new(worker.id(), details, program, status);
        description.task.usage = usage.map(Into::into);
        description.task.owner = worker.task_users(std::slice::from_ref(&task)).await?.remove(&task);
        description.task.name = worker.task_names(std::slice::from_ref(&task)).await?.remove(&task);
        Ok(description)
    }
}

/// Queries the worker for a task's command line and exit status, as far as it can report them.
async fn program_and_status(worker: &WorkerHandle, details: &TaskDetails) -> (Vec<String>, Option<Ending>) {
    // Ignore errors, so that the details already fetched are still shown.
    let note = worker.task_note(&details.task).await.unwrap_or_default();
    let (program, reported) = note.map(|note| (note.program, note.ending)).unwrap_or_default();
    let status = match (reported, &details.end) {
        (Some(reported), _) => Some(reported.into()),
        (None, None) => None,
        // A worker of version 0.1.1 reports only the program's exit, and one of version 0.1.0 not even that.
        (None, Some(end)) => Some(match worker.task_exit(&details.task).await.unwrap_or_default() {
            Some(exit) => TaskEnding::new(end, Some(exit), None).into(),
            None => Ending::told(&details.class.name, end.state(), &end.to_string()),
        }),
    };
    (program, status)
}

/// Stop a task, and kill it after the grace period. Responds when the task has ended.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopTask {
    /// The task's full name, a prefix of it, the number after its #, or the name of a named task.
    pub task: Text<TaskName>,
    /// The grace period before the task is killed. Defaults to 10s.
    pub grace: Option<Text<TimeSpan>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StoppedTask {
    pub task: String,
    /// The task's final state, or null if its worker has no record of it.
    pub state: Option<String>,
    /// A description of how the task ended.
    pub end: String,
    #[serde(flatten)]
    pub exit: ProgramExitView,
}

impl ApiOperation for StopTask {
    const SPEC: Spec = Spec::post("stop_task", "task/stop", Run).in_caller();
    type Response = StoppedTask;

    async fn run(self, cx: &Context) -> Result<StoppedTask, ApiError> {
        let grace = self.grace.map_or(GRACE_DEFAULT, |grace| grace.0.into());
        let (worker, task) = resolve(cx, &self.task).await?;
        worker.stop_task(&task, grace).await?;
        until_ended(&worker, &task, grace).await
    }
}

/// Kill a task. Responds when the task has ended.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KillTask {
    /// The task's full name, a prefix of it, the number after its #, or the name of a named task.
    pub task: Text<TaskName>,
}

impl ApiOperation for KillTask {
    const SPEC: Spec = Spec::post("kill_task", "task/kill", Run).in_caller();
    type Response = StoppedTask;

    async fn run(self, cx: &Context) -> Result<StoppedTask, ApiError> {
        let (worker, task) = resolve(cx, &self.task).await?;
        worker.kill_task(&task).await?;
        until_ended(&worker, &task, Duration::ZERO).await
    }
}

/// Waits until a task has ended. Fails if it still runs [`MARGIN`] after its grace period.
async fn until_ended(worker: &WorkerHandle, task: &TaskId, grace: Duration) -> Result<StoppedTask, ApiError> {
    let (name, started) = (shown(worker.id(), task), Instant::now());
    let status = loop {
        match worker.task_details(task).await? {
            None => break None,
            Some(details) if details.state.has_ended() => break program_and_status(worker, &details).await.1,
            Some(_) if started.elapsed() < grace.saturating_add(MARGIN) => {}
            Some(_) => {
                let message = format!("{name} has not ended: kill it with `phalanx task kill {name}`");
                return Err(ApiError::failed(message));
            }
        }
        sleep(POLL_INTERVAL).await;
    };
    let unknown = || "the task has ended, but its worker has no record of how".to_owned();
    Ok(StoppedTask {
        task: name,
        state: status.as_ref().map(|status| status.state.to_owned()),
        exit: Ending::exit_form(status.as_ref()),
        end: status.map_or_else(unknown, |status| status.words),
    })
}
