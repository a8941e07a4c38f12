//! Pinned inputs: hands a task the object that its worker has pinned for it, and releases the object when the
//! task ends.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use async_channel::Sender;
use bytes::Bytes;
use phalanx_base::Spawn;

use crate::compat::pin_trailer;
use crate::context::{FromUser, blocking};
use crate::extensions::{ExtensionError, Extensions};
use crate::outcome::{Reason, TaskEnd};
use crate::pinned_input::{PinId, Shelf};
use crate::registry::JobHandlers;
use crate::wire::TaskId;

/// The I/O driver's handle to the data objects that the worker has pinned as inputs for its tasks.
#[derive(Clone)]
pub(super) struct PinnedInputs {
    store: Arc<dyn Shelf>,
    spawn: Arc<dyn Spawn>,
    answers: Sender<FromUser>,
}

/// The data object that a worker has pinned as the input of one task, so that it stays available while the
/// task runs.
pub(super) struct PinnedInput {
    inputs: PinnedInputs,
    task: TaskId,
    /// The ID under which the task's input object was pinned on the worker. `None` if the task survived a
    /// worker restart, because the task has then already claimed its input.
    pin: Result<Option<PinId>, ExtensionError>,
}

impl PinnedInputs {
    /// Creates the access to pinned inputs, using the input store of the first job handler that provides one.
    /// Returns `None` if no handler does.
    pub(super) fn new(
        jobs: &JobHandlers,
        spawn: &Arc<dyn Spawn>,
        answers: &Sender<FromUser>,
    ) -> Option<Self> {
        let store = jobs.all().find_map(|job| job.shelf())?;
        Some(Self { store, spawn: spawn.clone(), answers: answers.clone() })
    }

    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.store.counts()
    }

    /// Returns a handle to the task's pinned input, or `None` if the task cannot have one. Removes the pin's ID
    /// from `body` if the caller has sent it there.
    pub(super) fn find(
        &self,
        task: &TaskId,
        is_kept: bool,
        extensions: &Extensions,
        body: &mut Bytes,
    ) -> Option<PinnedInput> {
        let pin = match extensions.get() {
            Ok(None) if !is_kept => Ok(Some(pin_trailer::take(body)?)),
            pin => pin,
        };
        Some(PinnedInput { inputs: self.clone(), task: task.clone(), pin })
    }

    /// Releases the pinned inputs of all tasks except `tasks`. Called at startup with the tasks that survived
    /// the restart.
    pub(super) async fn keep_only(&self, tasks: BTreeSet<TaskId>) {
        let store = self.store.clone();
        // If the store panics, leftover pins waste disk space but harm no task.
        let _ = blocking(self.spawn.as_ref(), move || store.keep_only(&tasks)).await;
    }
}

impl PinnedInput {
    /// Claims the pinned input for the task and returns its path, if there is one.
    ///
    /// # Errors
    ///
    /// Returns the outcome to end the task with if the input cannot be claimed, usually because its
    /// reservation expired while the task waited.
    pub(super) async fn claim(&self) -> Result<Option<PathBuf>, TaskEnd> {
        let Self { inputs, task, pin } = self;
        let pin = pin.map_err(|_| TaskEnd::Aborted(Reason::Malformed))?;
        let store = inputs.store.clone();
        let task_id = task.clone();
        let taken = blocking(inputs.spawn.as_ref(), move || match pin {
            Some(PinId(id)) => store.take(id, &task_id).map(Some),
            None => Ok(store.taken(&task_id)),
        });
        let reason = match taken.await {
            Ok(Ok(path)) => return Ok(path),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        let reason = format!("the task's pinned input is no longer available: {reason}");
        let _ = inputs.answers.send(FromUser::ExitReason(task.clone(), reason)).await;
        Err(TaskEnd::Aborted(Reason::DeadlineExceeded))
    }

    /// Releases the pinned input in the background after the task has ended.
    pub(super) fn release(&self) {
        let store = self.inputs.store.clone();
        let task = self.task.clone();
        self.inputs.spawn.spawn_brief(Box::new(move || store.let_go(&task)));
    }
}
