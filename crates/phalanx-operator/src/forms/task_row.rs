//! The rows of a task list, for running tasks and for finished ones that are still on record.

use phalanx::{ClassId, EndSummary, EndedTask, ProgramExit, TaskEnding, TaskId, TaskInfo, TaskNote};
use phalanx_jobs::internal::TaskUsage;

use super::exit_status::{Ending, UNJUDGED};

/// One task in a task list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The task's ID.
    pub task: TaskId,
    /// The name that the application has given the task, if any.
    pub name: Option<String>,
    /// The task's job class.
    pub class: ClassId,
    /// The task's state as a keyword, such as `running`.
    pub state: &'static str,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<String>,
    /// The user who started the task or owns its job, if known.
    pub owner: Option<String>,
    /// The task's program and arguments. Empty if unknown.
    pub program: Vec<String>,
    /// The task's exit status and the milliseconds since it ended, or `None` while it runs.
    pub ended: Option<(Ending, u64)>,
    /// The CPU and memory usage of a running task, if known.
    pub usage: Option<TaskUsage>,
}

impl Row {
    /// Returns whether the task has ended, but its worker did not report whether the program succeeded.
    pub fn is_unjudged(&self) -> bool {
        self.ended.as_ref().is_some_and(|(status, _)| status.state == UNJUDGED)
    }

    /// Returns the milliseconds since the task ended, or `None` while it runs.
    pub fn ended_ms_ago(&self) -> Option<u64> {
        self.ended.as_ref().map(|(_, ago)| *ago)
    }

    /// Sets the status of a finished task according to how its program exited.
    pub fn judge(&mut self, exit: ProgramExit) {
        if let Some((status, _)) = &mut self.ended {
            *status = TaskEnding::new(&EndSummary::Done, Some(exit), None).into();
            self.state = status.state;
        }
    }

    /// Updates the row with the command line and exit status that the worker reported in `note`.
    pub fn note(&mut self, note: TaskNote) {
        self.program = note.program;
        if let (Some(reported), Some((status, _))) = (note.ending, &mut self.ended) {
            *status = reported.into();
            self.state = status.state;
        }
    }
}

impl From<TaskInfo> for Row {
    fn from(info: TaskInfo) -> Self {
        let instance = info.instance.map(|instance| instance.to_string());
        let (state, program) = (info.state.as_str(), Vec::new());
        Self {
            task: info.task,
            name: None,
            class: info.class,
            state,
            instance,
            owner: None,
            program,
            ended: None,
            usage: None,
        }
    }
}

impl From<EndedTask> for Row {
    fn from(task: EndedTask) -> Self {
        let status = Ending::told(&task.class.name, task.end.state(), &task.end.to_string());
        Self {
            task: task.task,
            name: None,
            class: task.class,
            state: status.state,
            owner: None,
            instance: task.instance.map(|instance| instance.to_string()),
            program: Vec::new(),
            ended: Some((status, task.ended_ms_ago)),
            usage: None,
        }
    }
}
