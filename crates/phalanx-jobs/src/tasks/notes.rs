//! Information that handlers report about their tasks for operators: the program, its exit, the reason for
//! ending, and health.

use super::{FinishedTask, TaskTable};
use crate::exit_status::TaskEnding;
use crate::program_exit::ProgramExit;
use crate::task_queries::TaskNote;
use crate::wire::TaskId;

impl TaskTable {
    /// Records the exit of a task's program. Ignored if the task has already ended.
    pub fn program_ended(&mut self, task: &TaskId, exit: ProgramExit) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.exit = Some(exit);
        }
    }

    /// Records the program and arguments that a task runs.
    pub fn runs(&mut self, task: &TaskId, program: Vec<String>) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.program = program;
        }
    }

    /// Records the handler's explanation of why a task is about to end.
    pub fn explain(&mut self, task: &TaskId, why: String) {
        if let Some(running) = self.running.get_mut(task) {
            running.metadata.end_reason = Some(why).filter(|why| !why.is_empty());
        }
    }

    /// Records the result of a task's health check.
    pub fn note_health(&mut self, task: &TaskId, is_healthy: bool) {
        if let Some(running) = self.running.get_mut(task) {
            running.is_healthy = Some(is_healthy);
        }
    }

    /// Returns the result of a running task's latest health check.
    #[must_use]
    pub fn health(&self, task: &TaskId) -> Option<bool> {
        self.running.get(task)?.is_healthy
    }

    /// Returns the program and exit status of a running or retained finished task.
    #[must_use]
    pub fn note(&self, task: &TaskId) -> Option<TaskNote> {
        let program = self.metadata(task)?.program.clone();
        Some(TaskNote { task: task.clone(), program, ending: self.ending(task) })
    }

    /// Returns the exit status of a retained finished task.
    #[must_use]
    pub fn ending(&self, task: &TaskId) -> Option<TaskEnding> {
        self.ended.get(task).map(FinishedTask::exit_status)
    }

    /// Returns the IDs of the retained finished tasks in ascending order.
    pub fn ended_ids(&self) -> impl Iterator<Item = &TaskId> {
        self.ended.iter().map(|(task, _)| task)
    }

    /// Returns the program exit recorded for a running or retained finished task.
    #[must_use]
    pub fn exit(&self, task: &TaskId) -> Option<ProgramExit> {
        self.metadata(task)?.exit
    }
}
