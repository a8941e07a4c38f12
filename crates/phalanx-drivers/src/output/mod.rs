//! Output handling shared by programs and containers: streams, rate limiting, and the last lines.

mod budget;
mod tail;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use budget::{Budget, TICKS_PER_SECOND};
pub(crate) use phalanx_jobs::internal::Mask;
pub(crate) use tail::Tail;

/// The number of trailing output lines included in a task's result.
pub const LAST_LINES: usize = 50;

/// The maximum length in bytes of each trailing line in a task's result. Longer lines are truncated only in
/// the result, not in the output itself.
pub const LAST_LINE_BYTES_MAX: usize = 1 << 10;

/// The reason reported for a program that was killed because it exceeded its memory limit or the machine ran
/// out of memory.
pub(crate) const OUT_OF_MEMORY: &str = "out of memory";

/// An output stream of a program or container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// A chunk of output. Offsets count the bytes of stdout and stderr together, in the order in which they were
/// read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The offset of the chunk's first byte.
    pub offset: u64,
    /// The stream that the chunk was written to.
    pub stream: Stream,
    /// The output bytes: at most 32 KiB, not aligned to lines.
    pub bytes: Bytes,
}

/// A range of output that is no longer available.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The offset of the first missing byte.
    pub from: u64,
    /// The offset just past the last missing byte.
    pub to: u64,
}
