//! Pinned inputs: data on a worker's disk that is reserved for one task.
//!
//! A caller first has the worker pin the data, and gets a number that identifies the pin. It sends the number
//! as an extension of the task's start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::extensions::Extension;
use crate::wire::TaskId;

/// The extension of a task start that names the task's pinned input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PinId(pub(crate) u128);

impl Extension for PinId {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = true;
}

/// A worker's store of pinned inputs, each reserved for one task. Its methods may block briefly.
pub trait Shelf: Send + Sync + 'static {
    /// Assigns the pinned input with the ID `held` to `task` and returns its path. The path is valid until
    /// [`let_go`](Self::let_go) is called.
    ///
    /// # Errors
    ///
    /// Returns an error if the pin does not exist or has expired.
    fn take(&self, held: u128, task: &TaskId) -> io::Result<PathBuf>;

    /// Returns the path of the input data that was reserved for `task` before the worker restarted.
    fn taken(&self, task: &TaskId) -> Option<PathBuf>;

    /// Releases the input data that was reserved on disk for a task, after the task has ended.
    fn let_go(&self, task: &TaskId);

    /// Releases the inputs of all tasks from before the worker's restart, except those of `tasks`, which
    /// continue. Called when the worker starts.
    fn keep_only(&self, tasks: &BTreeSet<TaskId>);

    /// Returns the store's gauges and counters by name. Runs on the worker's driver, so it must not block.
    #[doc(hidden)]
    fn counts(&self) -> BTreeMap<&'static str, u64> {
        BTreeMap::new()
    }
}
