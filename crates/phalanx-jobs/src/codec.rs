//! Encoding and decoding of payloads, within the wire protocol's size limits.

use std::borrow::Cow;

use bytes::Bytes;

use crate::class::{JobClass, Payload};
use crate::extensions::Extensions;
use crate::outcome::{CallError, Outcome, Reason, TaskEnd, TaskError};
use crate::payload::{self, PayloadError};
use crate::wire::{ClassId, PAYLOAD_BYTES_MAX, to_bytes};

/// Encodes a payload that a caller sends to a worker.
///
/// # Errors
/// Returns [`Reason::TooLarge`] if the encoding exceeds [`PAYLOAD_BYTES_MAX`]. Other failures return
/// [`Reason::Panicked`] with the message of a [`PayloadError`](crate::PayloadError).
pub(crate) fn encode<T: Payload>(value: &T) -> Result<Bytes, Reason> {
    payload::encode(value).map_err(Reason::from)
}

/// Encodes the result of [`JobClass::split_extensions`] for a task.
pub(crate) fn encode_split<C: JobClass>(task: &C::Task) -> Option<(Bytes, Extensions)> {
    let (task, extensions) = C::split_extensions(task)?;
    Some((encode(&task).ok()?, extensions))
}

/// Encodes a payload that a worker sends: a reply, output, error or event.
///
/// Unlike [`encode`], this accepts a value whose serialization skips a field, and leaves it to the reader to
/// detect the problem. A task whose output nobody reads therefore still succeeds.
///
/// # Errors
/// Fails like [`encode`], except on a skipped field.
pub(crate) fn encode_from_worker<T: Payload>(value: &T) -> Result<Bytes, Reason> {
    match payload::encode(value) {
        Err(error @ PayloadError::FieldLeftOut { .. }) => {
            tracing::debug!(%error, "payload skips a field, so its reader will misread the following fields");
            let bytes = to_bytes(value).map_err(|_| Reason::Malformed)?;
            match bytes.len() {
                0..=PAYLOAD_BYTES_MAX => Ok(bytes),
                length => Err(Reason::TooLarge { bytes: length as u64, bytes_max: PAYLOAD_BYTES_MAX as u64 }),
            }
        }
        encoded => encoded.map_err(Reason::from),
    }
}

/// Decodes a payload.
///
/// # Errors
/// Returns [`Reason::Malformed`] if the bytes are not a valid `T`, or [`Reason::Panicked`] if `postcard`
/// cannot decode this type at all.
pub(crate) fn decode<T: Payload>(bytes: &[u8]) -> Result<T, Reason> {
    postcard::from_bytes(bytes).map_err(|error| match error {
        error if payload::needs_field_names(&error) => payload::not_readable::<T>().into(),
        _ => Reason::Malformed,
    })
}

/// Returns the encoding of `()`, which is empty.
pub(crate) fn unit() -> Bytes {
    Bytes::new()
}

/// Encodes a task's end as the response to a query for it.
pub(crate) fn encode_end(end: &TaskEnd) -> Bytes {
    to_bytes(end).unwrap_or_default()
}

/// Decodes a task's end from a response.
///
/// # Errors
/// Returns [`Reason::Malformed`] if the bytes are not a valid [`TaskEnd`].
pub(crate) fn decode_end(bytes: &[u8]) -> Result<TaskEnd, Reason> {
    postcard::from_bytes(bytes).map_err(|_| Reason::Malformed)
}

/// Returns the name and version that identify class `C` on the wire.
pub(crate) fn class_id<C: JobClass>() -> ClassId {
    ClassId { name: Cow::Borrowed(C::NAME), version: C::VERSION }
}

impl Outcome {
    /// Decodes the outcome into the class's reply or error type.
    pub(crate) fn typed<T: Payload, E: Payload>(self) -> Result<T, CallError<E>> {
        match self {
            Outcome::Done(body) => decode(&body).map_err(CallError::Aborted),
            Outcome::Failed(body) => Err(match decode(&body) {
                Ok(error) => CallError::Failed(error),
                Err(reason) => CallError::Aborted(reason),
            }),
            Outcome::Aborted(reason) => Err(CallError::Aborted(reason)),
            Outcome::NotExecuted(reason) => Err(CallError::NotExecuted(reason)),
            Outcome::Unknown(reason) => Err(CallError::Unknown(reason)),
        }
    }
}

impl TaskEnd {
    /// Decodes the task's end into the class's output or error type.
    ///
    /// # Errors
    /// Returns a [`TaskError`] if the task ended without an output or the output cannot be decoded.
    pub fn typed<T: Payload, E: Payload>(&self) -> Result<T, TaskError<E>> {
        match self {
            TaskEnd::Done(body) => decode(body).map_err(TaskError::Aborted),
            TaskEnd::Failed(body) => Err(match decode(body) {
                Ok(error) => TaskError::Failed(error),
                Err(reason) => TaskError::Aborted(reason),
            }),
            TaskEnd::Stopped => Err(TaskError::Stopped),
            TaskEnd::Killed => Err(TaskError::Killed),
            TaskEnd::Aborted(reason) => Err(TaskError::Aborted(reason.clone())),
            TaskEnd::Lost => Err(TaskError::Lost),
        }
    }
}
