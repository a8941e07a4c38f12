//! The interface through which event handlers get the names of tasks, and their ends are recorded.

use futures_util::future::BoxFuture;
use phalanx_base::NodeId;

use crate::handler::EventContext;
use crate::wire::TaskId;

/// The control nodes' records of names, as the dispatcher of events needs them.
pub trait NameRecords: Send + Sync {
    /// Returns a task's name, even if the task has lost it. The future runs where the task's handler does.
    fn name_of(&self, cx: &EventContext) -> BoxFuture<'static, Option<String>>;

    /// Returns whether this node has a task's record. A start can overtake the replication of its record.
    fn has_record(&self, worker: &NodeId, task: &TaskId) -> bool;

    /// Starts recording a named task's end, and returns the wait for that. Call this after the handler has returned. A task
    /// that `is_lost` may still be running.
    fn record_end(&self, worker: &NodeId, task: &TaskId, is_lost: bool) -> BoxFuture<'static, ()>;
}
