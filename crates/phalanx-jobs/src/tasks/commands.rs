//! The commands sent to tasks, and the calls that wait for tasks to end.

use phalanx_base::planted;

use super::TaskTable;
use crate::outcome::{Cap, Reason, TaskEnd};
use crate::wire::{CallId, CommandStream, TaskId};

/// The maximum number of unanswered commands per task, so that an unresponsive task does not accumulate work.
pub const COMMANDS_MAX: usize = 64;

/// The maximum number of command streams that one task tracks. Each task handle has its own stream.
const COMMAND_STREAMS_MAX: usize = 64;

/// The maximum number of callers that can wait for one task to end.
const WATCHERS_MAX: usize = 1_024;

/// The result of asking to wait for a task's end.
#[derive(Debug, PartialEq, Eq)]
pub enum Watch {
    /// The task has already ended with this outcome.
    Ended(TaskEnd),
    /// The task is still running. The call will be answered when it ends.
    Waiting,
    /// The call cannot wait because the task is unknown or has too many waiting callers.
    Refused(Reason),
}

impl TaskTable {
    /// Accepts a command for a task, and records `call` so that it is answered if the task ends first.
    ///
    /// # Errors
    ///
    /// Returns the reason if the task is not running, an earlier command of the stream is missing, or too
    /// many commands are pending. The table is then unchanged.
    pub fn command(
        &mut self,
        task: &TaskId,
        stream: &CommandStream,
        sequence: u64,
        call: &CallId,
    ) -> Result<(), Reason> {
        self.check_running(task)?;
        let running = self.running.get_mut(task).ok_or(Reason::NoSuchTask)?;
        if running.commands.len() >= COMMANDS_MAX {
            return Err(Reason::Busy(Cap::Commands));
        }
        if running.streams.get(stream).copied().unwrap_or(0) != sequence {
            return Err(Reason::CommandOutOfOrder);
        }
        if !running.streams.contains_key(stream) && running.streams.len() >= COMMAND_STREAMS_MAX {
            // Stream IDs increase, so the first stream is among its caller's oldest.
            running.streams.pop_first();
        }
        running.streams.insert(stream.clone(), sequence + 1);
        running.commands.push(call.clone());
        Ok(())
    }

    /// Removes a command from the task's pending list once it has been answered.
    pub fn command_done(&mut self, task: &TaskId, call: &CallId) {
        if let Some(running) = self.running.get_mut(task) {
            running.commands.retain(|waiting| waiting != call);
        }
    }

    /// Registers `call` as waiting for a task's end, or returns the outcome if the task has already ended.
    pub fn watch(&mut self, task: &TaskId, call: &CallId) -> Watch {
        if let Some(running) = self.running.get_mut(task) {
            if running.watchers.len() >= WATCHERS_MAX {
                return Watch::Refused(Reason::Busy(Cap::Tasks));
            }
            running.watchers.push(call.clone());
            return Watch::Waiting;
        }
        let Some(ended) = self.ended.get_mut(task) else { return Watch::Refused(Reason::NoSuchTask) };
        let end = ended.end.clone();
        if planted!("changing-end") {
            ended.end = TaskEnd::Stopped;
        }
        Watch::Ended(end)
    }

    /// Removes `call` from the callers that wait for a task's end.
    pub fn unwatch(&mut self, task: &TaskId, call: &CallId) {
        if let Some(running) = self.running.get_mut(task) {
            running.watchers.retain(|waiting| waiting != call);
        }
    }
}
