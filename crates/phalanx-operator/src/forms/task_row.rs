//! The rows of a task list, for running tasks and for finished ones that are still on record.

use phalanx::{ClassId, EndSummary, EndedTask, NodeId, ProgramExit, TaskEnding, TaskId, TaskInfo, TaskNote};
use serde_json::{Value, json};

use super::ending::{Ending, UNJUDGED};
use super::finding::Listed;
use super::task_name::shown;
use super::{add, class};

/// One task in a task list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The task's ID.
    pub task: TaskId,
    /// The task's job class.
    pub class: ClassId,
    /// The task's state as a keyword, such as `running`.
    pub state: &'static str,
    /// The job, instance and attempt that the task belongs to, if any.
    pub instance: Option<String>,
    /// The task's program and arguments. Empty if unknown.
    pub program: Vec<String>,
    /// The task's exit status and the milliseconds since it ended, or `None` while it runs.
    pub ended: Option<(Ending, u64)>,
}

impl Row {
    /// Returns whether the task has ended without its worker reporting whether its program succeeded.
    pub fn is_unjudged(&self) -> bool {
        self.ended.as_ref().is_some_and(|(ending, _)| ending.state == UNJUDGED)
    }

    /// Returns the milliseconds since the task ended, or `None` while it runs.
    pub fn ended_ms_ago(&self) -> Option<u64> {
        self.ended.as_ref().map(|(_, ago)| *ago)
    }

    /// Updates the exit status of a finished task from its program's exit.
    pub fn judge(&mut self, exit: ProgramExit) {
        if let Some((ending, _)) = &mut self.ended {
            *ending = TaskEnding::new(&EndSummary::Done, Some(exit), None).into();
            self.state = ending.state;
        }
    }

    /// Updates the row with the command line and exit status from the worker's note.
    pub fn note(&mut self, note: TaskNote) {
        self.program = note.program;
        if let (Some(told), Some((ending, _))) = (note.ending, &mut self.ended) {
            *ending = told.into();
            self.state = ending.state;
        }
    }
}

impl From<TaskInfo> for Row {
    fn from(info: TaskInfo) -> Self {
        let instance = info.instance.map(|instance| instance.to_string());
        let (state, program) = (info.state.as_str(), Vec::new());
        Self { task: info.task, class: info.class, state, instance, program, ended: None }
    }
}

impl From<EndedTask> for Row {
    fn from(task: EndedTask) -> Self {
        let ending = Ending::told(&task.class.name, task.end.state(), &task.end.to_string());
        Self {
            task: task.task,
            class: task.class,
            state: ending.state,
            instance: task.instance.map(|instance| instance.to_string()),
            program: Vec::new(),
            ended: Some((ending, task.ended_ms_ago)),
        }
    }
}

/// Returns the JSON view of a task list, with the nodes that did not respond.
pub fn tasks(listed: &Listed) -> Value {
    let silent: Vec<&str> = listed.silent.iter().map(|(node, _)| node.as_str()).collect();
    let tasks: Vec<Value> = listed.tasks.iter().map(|(worker, row)| task_row(worker, row)).collect();
    json!({"tasks": tasks, "silent": silent})
}

/// Returns the JSON view of one task in a list.
pub fn task_row(worker: &NodeId, row: &Row) -> Value {
    let ending = row.ended.as_ref().map(|(ending, _)| ending);
    let mut form = json!({
        "task": shown(worker, &row.task),
        "node": worker.as_str(),
        "class": class(&row.class),
        "state": row.state,
        "instance": row.instance,
        "program": row.program,
        "end": ending.map(|ending| &ending.words),
        "ended_ms_ago": row.ended.as_ref().map(|(_, ago)| ago),
    });
    add(&mut form, Ending::exit_form(ending));
    form
}
