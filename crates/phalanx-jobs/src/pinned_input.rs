//! Pinned inputs: data on a worker's disk that is reserved for one task.
//!
//! A caller first has the worker pin the data, and gets a number that identifies the pin. The number is
//! appended to the task's encoded input. Control nodes forward it unread, and a worker without a [`Shelf`]
//! does not look for it.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::TaskId;

/// The marker that shows that a task has a pinned input (data reserved for it on the worker's disk). The
/// marker and the pinned input's ID are appended to the task's encoded input. The chance that an ordinary
/// input has these bytes in that position is 1 in 2^128.
const MARK: [u8; 16] =
    [0x9e, 0x1d, 0x53, 0xc8, 0x07, 0xf2, 0x6a, 0xb4, 0x31, 0xdd, 0x8f, 0x40, 0xe6, 0x7b, 0x15, 0xa9];

/// The length of the trailer that is appended to a task's encoded input when the task uses pinned (reserved)
/// data. The trailer consists of a marker and the pin's ID.
const TRAILER_BYTES: usize = 32;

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

    /// Adds the condition of the store to the worker's metrics. Runs on the worker's driver, so it must not block.
    #[doc(hidden)]
    fn report(&self, counts: &mut crate::WorkerCounts) {
        let _ = counts;
    }
}

/// Appends `held`, the ID of a pinned input, to a task's encoded input.
pub(crate) fn join(body: &Bytes, held: u128) -> Bytes {
    let mut joined = BytesMut::with_capacity(body.len() + TRAILER_BYTES);
    joined.put_slice(body);
    joined.put_slice(&MARK);
    joined.put_u128_le(held);
    joined.freeze()
}

/// Splits a task's encoded input into the original body and the ID of its pinned input. Returns `None` if no
/// ID was appended.
pub(crate) fn split(body: &Bytes) -> Option<(Bytes, u128)> {
    let at = body.len().checked_sub(TRAILER_BYTES)?;
    let number = body[at..].strip_prefix(&MARK)?;
    Some((body.slice(..at), u128::from_le_bytes(number.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_reverses_join() {
        for body in [&b""[..], b"task", &[7; 100]] {
            let (body, held) = (Bytes::from_static(Box::leak(body.into())), 9 << 100);
            assert_eq!(split(&join(&body, held)), Some((body.clone(), held)));
            assert_eq!(split(&body), None);
        }
    }
}
