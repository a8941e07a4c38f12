//! Task starts for callers that may retry them: the input is encoded once, and a handle is returned even if
//! the outcome is unknown.

use std::marker::PhantomData;

use bytes::Bytes;
use phalanx_base::Generation;

use super::task_handle::TaskHandle;
use super::worker_handle::WorkerHandle;
use crate::class::JobClass;
use crate::codec;
use crate::extensions::Extensions;
use crate::outcome::{CallError, Outcome};
use crate::payload::{self, PayloadError};
use crate::wire::TaskId;

/// A task's input in encoded form. Cheap to clone.
pub struct EncodedTask<C> {
    body: Bytes,
    split: Option<(Bytes, Extensions)>,
    class: PhantomData<fn() -> C>,
}

phalanx_base::opaque_debug!(EncodedTask<C>);

impl<C> Clone for EncodedTask<C> {
    fn clone(&self) -> Self {
        Self { body: self.body.clone(), split: self.split.clone(), class: PhantomData }
    }
}

impl<C: JobClass> EncodedTask<C> {
    /// Encodes a task's input.
    ///
    /// # Errors
    /// Returns a [`PayloadError`] if the input cannot be sent to a worker.
    pub fn new(task: &C::Task) -> Result<Self, PayloadError> {
        Ok(Self { body: payload::encode(task)?, split: codec::encode_split::<C>(task), class: PhantomData })
    }

    /// Returns the encoded bytes, for starting the task without its class type.
    #[must_use]
    pub fn into_body(self) -> Bytes {
        self.body
    }
}

impl WorkerHandle {
    /// Starts a task, only if the worker's current process has the generation `boot`. The task starts at most
    /// once, and dropping the future does not stop it.
    ///
    /// The handle identifies the task even if the result is an error. After [`CallError::Unknown`], a caller
    /// can use it to query or stop the task.
    pub async fn start_in<C: JobClass>(
        &self,
        boot: Generation,
        task: &EncodedTask<C>,
    ) -> (TaskHandle<C>, Result<(), CallError<C::Error>>) {
        let result =
            self.start_body(codec::class_id::<C>(), task.body.clone(), task.split.clone(), Some(boot)).await;
        let handle = self.task_handle(result.generation.unwrap_or(boot), TaskId(result.id));
        let started = match result.outcome {
            Outcome::Done(_) => Ok(()),
            outcome => outcome.typed(),
        };
        (handle, started)
    }
}
