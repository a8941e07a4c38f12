//! JSON views of the output of processes and containers.

#[cfg(not(feature = "process"))]
use phalanx_drivers::docker::{Chunk, Gap, Stream};
#[cfg(feature = "process")]
use phalanx_drivers::process::{Chunk, Gap, Stream};
use schemars::JsonSchema;
use serde::Serialize;

use super::hex;

/// The reason why a range of a task's log is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Why {
    /// The output was discarded to make space for newer output.
    Dropped,
    /// The worker could not write the output to disk. Holds the operating system's error message.
    #[cfg(feature = "process")]
    Disk(String),
}

/// One event of a program's log: a chunk of output, a `gap`, or the program's `exit`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct TaskLogEvent {
    #[serde(flatten)]
    chunk: Option<TaskLogChunk>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gap: Option<TaskLogGap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit: Option<TaskLogExit>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TaskLogChunk {
    /// The byte offset, counting stdout and stderr together.
    offset: u64,
    /// `stdout` or `stderr`.
    stream: &'static str,
    /// The output, if it is valid UTF-8.
    text: Option<String>,
    /// The output in hexadecimal, if it is not valid UTF-8.
    hex: Option<String>,
}

/// A range of byte offsets that is missing from a log.
#[derive(Debug, Serialize, JsonSchema)]
struct TaskLogGap {
    from: u64,
    to: u64,
    /// `dropped` if newer output replaced the range, or `disk` if the worker could not write it.
    reason: &'static str,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TaskLogExit {
    code: Option<i64>,
    signal: Option<i32>,
}

impl TaskLogEvent {
    /// Returns the event for a chunk of output.
    #[must_use]
    pub fn chunk(chunk: &Chunk) -> Self {
        let stream = match chunk.stream {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        };
        let text = std::str::from_utf8(&chunk.bytes).ok().map(Into::into);
        let chunk = TaskLogChunk { offset: chunk.offset, stream, text, hex: hex(&chunk.bytes) };
        Self { chunk: Some(chunk), ..Self::default() }
    }

    /// Returns the event for a missing range of the log.
    #[must_use]
    pub fn gap(gap: Gap, why: &Why) -> Self {
        let reason = match why {
            Why::Dropped => "dropped",
            #[cfg(feature = "process")]
            Why::Disk(_) => "disk",
        };
        Self { gap: Some(TaskLogGap { from: gap.from, to: gap.to, reason }), ..Self::default() }
    }

    /// Returns the event for a program's exit code or signal.
    #[must_use]
    pub fn exit(code: Option<i64>, signal: Option<i32>) -> Self {
        Self { exit: Some(TaskLogExit { code, signal }), ..Self::default() }
    }
}
