//! Lossless, flow-controlled output of attached programs. The program writes no faster than its remote reader
//! reads, and delivery does not depend on the disk.
//!
//! Output goes from the supervisor through a pipe to the worker's process, and from there in transfers to the
//! caller's [`Output`]. The pipe and each stream's window provide the buffering. Any hop may fail, so the
//! worker retains unconfirmed output, and the reader counts what it has received and requests the rest again.
//!
//! All parties see one sequence of records, and a *position* is a byte offset in that sequence. A transfer
//! carries at most [`TRANSFER_BYTES_MAX`] bytes. Completing a transfer confirms its bytes, and the next
//! transfer starts where it ended.

mod reader;
pub(super) mod record;

use serde::{Deserialize, Serialize};

use super::class::{Exit, Run};
use crate::options::RunOptions;

pub use reader::{Output, OutputError};

/// The maximum size of one transfer of output. This also bounds the output that a worker retains until the
/// reader confirms it. The limit allows about 30 MB/s at a round-trip time of 100 ms.
pub(super) const TRANSFER_BYTES_MAX: u64 = 4 << 20;

impl Run {
    /// Makes the program wait for the reader of its output, as with a pipe.
    /// [`Program::output`](super::Program::output) then delivers all of it, even if the reader is slow or the
    /// worker's disk is full. After a minute without a reader, the program continues, and its output goes
    /// only to its log.
    ///
    /// The setting is stored among the [environment variables](Run::environment) but is not passed to the
    /// program. Workers of 0.1.0 reject it with
    /// [`ProcessError::Invalid`](super::ProcessError::Invalid).
    #[must_use]
    pub fn attached(self) -> Self {
        self.with(&RunOptions { is_attached: true, ..RunOptions::default() })
    }
}

/// The format version of a reader's request for output. It is the first byte of the request.
const NOTE_VERSION: u8 = 1;

/// A reader's request for a program's output. It is sent as the `note` that describes which data a fetch asks
/// for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadRequest {
    /// The position to read from. Confirms everything before it.
    pub(super) from: u64,
}

impl ReadRequest {
    fn to_note(self) -> Vec<u8> {
        let mut note = vec![NOTE_VERSION];
        note.extend(postcard::to_vec(&self).unwrap_or_default());
        note
    }

    pub(super) fn from_note(note: &[u8]) -> Option<Self> {
        let (version, wanted) = note.split_first()?;
        postcard::from_bytes(wanted).ok().filter(|_| *version == NOTE_VERSION)
    }
}

/// The last record: the program's exit status and total output size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct End {
    pub(super) exit: Exit,
    pub(super) stdout_bytes: u64,
    pub(super) stderr_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wire format must not change, because a worker and an output reader may run adjacent Phalanx
    /// versions.
    #[test]
    fn the_wire_format_is_pinned() {
        assert_eq!(ReadRequest { from: 300 }.to_note(), [1, 0xac, 0x02]);
        assert_eq!(ReadRequest::from_note(&[1, 0xac, 0x02]), Some(ReadRequest { from: 300 }));
        assert_eq!(
            (ReadRequest::from_note(&[2, 0]), ReadRequest::from_note(&[]), ReadRequest::from_note(&[1])),
            (None, None, None)
        );
        let end = End { exit: Exit::Signal(9), stdout_bytes: 300, stderr_bytes: 1 };
        assert_eq!(postcard::to_vec(&end).unwrap(), [1, 18, 0xac, 0x02, 1]);
    }
}
