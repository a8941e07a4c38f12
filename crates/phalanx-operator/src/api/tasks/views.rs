//! The JSON views of tasks.

use phalanx::{NodeId, ProgramExit, TaskDetails};
use phalanx_jobs::internal::TaskUsage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::forms::{Ending, Row, class, shown};

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TaskView {
    /// The task's full name.
    pub task: String,
    /// The name of a named task, which its application has chosen. Absent for other tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub node: String,
    pub class: String,
    pub state: String,
    /// The job, instance and attempt that the task belongs to.
    pub instance: Option<String>,
    /// The user who started the task or owns its job. Absent if none is recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The command line. Empty if the task has none, or the operator may not run programs.
    pub program: Vec<String>,
    /// A description of how the task ended.
    pub end: Option<String>,
    pub ended_ms_ago: Option<u64>,
    #[serde(flatten)]
    pub exit: ProgramExitView,
    /// The task's CPU and memory usage. Null if unknown, such as for a task that has just started or has ended.
    pub usage: Option<TaskUsageView>,
}

/// The latest measurement of a program and its descendants, or of a container. Updated every five seconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct TaskUsageView {
    /// The CPU usage since the previous measurement, where 100 is one core. Null if unknown.
    pub cpu_percent: Option<f64>,
    /// The total user and system CPU time.
    pub cpu_ms: u64,
    /// The resident memory.
    pub memory_bytes: u64,
}

impl From<TaskUsage> for TaskUsageView {
    fn from(TaskUsage { cpu_ms, millicores, memory_bytes }: TaskUsage) -> Self {
        Self { cpu_percent: millicores.map(|millicores| f64::from(millicores) / 10.0), cpu_ms, memory_bytes }
    }
}

/// A program's exit code or signal. All are null if none was reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProgramExitView {
    pub exit_code: Option<i64>,
    pub exit_signal: Option<i32>,
    pub exit_signal_name: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TaskDescription {
    #[serde(flatten)]
    pub task: TaskView,
    pub running_ms: u64,
    /// The last lines of the task's log. Empty without permission to read it.
    pub log: Vec<String>,
}

impl TaskView {
    #[must_use]
    pub fn new(worker: &NodeId, row: Row) -> Self {
        let (status, ended_ms_ago) = row.ended.unzip();
        Self {
            task: shown(worker, &row.task),
            name: row.name,
            node: worker.to_string(),
            class: class(&row.class),
            state: row.state.to_owned(),
            instance: row.instance,
            owner: row.owner,
            program: row.program,
            exit: Ending::exit_form(status.as_ref()),
            end: status.map(|status| status.words),
            ended_ms_ago,
            usage: row.usage.map(Into::into),
        }
    }
}

impl From<Option<ProgramExit>> for ProgramExitView {
    fn from(exit: Option<ProgramExit>) -> Self {
        let (exit_code, exit_signal) = match exit {
            Some(ProgramExit::Code(code)) => (Some(code), None),
            Some(ProgramExit::Signal(signal)) => (None, Some(signal)),
            _ => (None, None),
        };
        Self {
            exit_code,
            exit_signal,
            exit_signal_name: exit.and_then(ProgramExit::signal_name).map(Into::into),
        }
    }
}

impl TaskDescription {
    #[must_use]
    pub fn new(worker: &NodeId, details: TaskDetails, program: Vec<String>, status: Option<Ending>) -> Self {
        let TaskDetails { task, class, instance, state, running_ms, ended_ms_ago, log, .. } = details;
        let row = Row {
            task,
            name: None,
            class,
            state: status.as_ref().map_or(state.as_str(), |status| status.state),
            instance: instance.map(|instance| instance.to_string()),
            program,
            ended: status.map(|status| (status, 0)),
            usage: None,
            owner: None,
        };
        Self { task: TaskView { ended_ms_ago, ..TaskView::new(worker, row) }, running_ms, log }
    }
}
