//! What a task finds beside it on its worker's disk.
//!
//! Who starts a task beside some data lets the worker hold that first, and gets a number for it. The number stands behind what the task
//! starts with: control nodes pass it on unread, and a worker without a shelf does not look for it.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::TaskId;

/// Stands before the number. By accident a body ends so once in 2 to the power of 128.
const MARK: [u8; 16] =
    [0x9e, 0x1d, 0x53, 0xc8, 0x07, 0xf2, 0x6a, 0xb4, 0x31, 0xdd, 0x8f, 0x40, 0xe6, 0x7b, 0x15, 0xa9];

/// What stands behind a body.
const LENGTH: usize = 32;

/// What a worker holds for its tasks, each for one of them. All of it may block for a moment.
pub trait Shelf: Send + Sync + 'static {
    /// Gives a task what is held under a number. The path is good until [`let_go`](Self::let_go).
    ///
    /// # Errors
    /// It is not held (any more).
    fn take(&self, held: u128, task: &TaskId) -> io::Result<PathBuf>;

    /// What a task was given that an earlier boot of the worker has begun.
    fn taken(&self, task: &TaskId) -> Option<PathBuf>;

    /// A task has ended.
    fn let_go(&self, task: &TaskId);

    /// The worker has started, and of the tasks of earlier boots these go on.
    fn keep_only(&self, tasks: &BTreeSet<TaskId>);

    /// Adds the condition of the store to the worker's metrics. Runs on the worker's driver, so it must not block.
    #[doc(hidden)]
    fn report(&self, counts: &mut crate::WorkerCounts) {
        let _ = counts;
    }
}

/// A body, and behind it the number of what is held for its task.
pub(crate) fn join(body: &Bytes, held: u128) -> Bytes {
    let mut joined = BytesMut::with_capacity(body.len() + LENGTH);
    joined.put_slice(body);
    joined.put_slice(&MARK);
    joined.put_u128_le(held);
    joined.freeze()
}

/// The number behind a body, and the body alone.
pub(crate) fn split(body: &Bytes) -> Option<(Bytes, u128)> {
    let at = body.len().checked_sub(LENGTH)?;
    let number = body[at..].strip_prefix(&MARK)?;
    Some((body.slice(..at), u128::from_le_bytes(number.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_joined_is_split() {
        for body in [&b""[..], b"task", &[7; 100]] {
            let (body, held) = (Bytes::from_static(Box::leak(body.into())), 9 << 100);
            assert_eq!(split(&join(&body, held)), Some((body.clone(), held)));
            assert_eq!(split(&body), None);
        }
    }
}
