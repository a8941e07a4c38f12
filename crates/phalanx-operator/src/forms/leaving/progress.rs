//! Progress reports of a stopping worker: which tasks are left, and why.

use phalanx::{NodeId, StopProgress, StoppingTask};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::forms::{class, shown, word};

/// The maximum number of remaining tasks that a message lists.
const NAMED_MAX: usize = 5;

/// Describes the tasks that are left on a worker, and whether each is being stopped.
#[must_use]
pub fn blocking(node: &NodeId, progress: &StopProgress) -> String {
    let named: Vec<String> = progress.named.iter().take(NAMED_MAX).map(|task| reason(node, task)).collect();
    let more = usize::try_from(progress.tasks).unwrap_or(usize::MAX).saturating_sub(named.len());
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    match progress.tasks {
        0 => "no tasks are left".to_owned(),
        count if named.is_empty() => {
            format!("{count} batch {} left", if count == 1 { "item is" } else { "items are" })
        }
        count => format!(
            "{count} {} left: {}{more}",
            if count == 1 { "task is" } else { "tasks are" },
            named.join(", ")
        ),
    }
}

fn reason(node: &NodeId, task: &StoppingTask) -> String {
    let why = match task.ends_in_ms {
        Some(0) => "being killed".to_owned(),
        Some(ms) => format!("stopping, will be killed in {} s", ms.div_ceil(1_000)),
        None => "still running".to_owned(),
    };
    format!("{} ({}, {why})", shown(node, &task.task), class(&task.class))
}

/// Returns a one-line description of a worker's status and remaining tasks.
#[must_use]
pub fn words(node: &NodeId, progress: &StopProgress) -> String {
    let on = if progress.status == phalanx::NodeStatus::Standby { "on " } else { "" };
    format!("{node} is {on}{}: {}", progress.status, blocking(node, progress))
}

/// A worker's status and remaining tasks.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DrainProgress {
    /// The worker's status.
    pub status: String,
    /// The number of remaining tasks.
    pub tasks: u32,
    /// How many of them are being stopped.
    pub told: u32,
    /// The first of the remaining tasks.
    pub blocking: Vec<BlockingTask>,
    /// Why the last drain or stop through this control node has failed. Only node/progress reports it.
    pub error: Option<String>,
}

/// A task that is still running on a worker that drains or stops.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BlockingTask {
    /// The task's full name.
    pub task: String,
    /// The task's job class.
    pub class: String,
    /// The time until the task is killed, if it is being stopped.
    pub ends_in_ms: Option<u64>,
    /// Why the task has not moved. Only node/progress reports it.
    pub why: Option<String>,
}

impl DrainProgress {
    pub(crate) fn new(node: &NodeId, progress: &StopProgress) -> Self {
        let task = |task: &StoppingTask| BlockingTask {
            task: shown(node, &task.task),
            class: class(&task.class),
            ends_in_ms: task.ends_in_ms,
            why: None,
        };
        let blocking = progress.named.iter().map(task).collect();
        Self {
            status: word(progress.status),
            tasks: progress.tasks,
            told: progress.told,
            blocking,
            error: None,
        }
    }
}
