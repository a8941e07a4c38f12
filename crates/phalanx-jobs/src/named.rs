//! The job layer's part in named tasks. The control nodes keep the names in their cluster state. A worker only knows the
//! name of each task, and enforces the task's [lease](crate::attempt_lease).

use serde::{Deserialize, Serialize};

use crate::attempt_lease::WorkerTime;
use crate::extensions::{Extension, Extensions};
use crate::wire::TaskId;

/// The start extension that holds a task's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskName(pub(crate) String);

impl Extension for TaskName {
    const TAG: u16 = 8;
    const IS_CRITICAL: bool = true;
}

impl TaskName {
    pub(crate) fn in_list(extensions: &Extensions) -> Option<String> {
        extensions.get().ok()?.map(|Self(name)| name)
    }
}

/// The start of a named task, which is recorded before it is sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedStart {
    /// The ID of the call that starts the task.
    pub task: TaskId,
    /// The beginning of the task's first lease. The worker accepts the start only shortly after that time.
    pub leased_from: WorkerTime,
}

/// How far a [`RecordedStart`] has come on its worker. The variant order defines the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The start has not arrived, and still may.
    Expected,
    /// The task is running.
    Running,
    /// The task was asked to stop.
    Stopping,
    /// The task has ended, and its end has yet to be acknowledged.
    Ended,
    /// The task is not running, never will, and has nothing left for its handler.
    Gone,
}
