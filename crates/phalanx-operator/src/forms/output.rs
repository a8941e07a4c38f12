//! JSON views of the output of processes and containers.

#[cfg(not(feature = "process"))]
use phalanx_drivers::docker::{Chunk, Gap, Stream};
#[cfg(feature = "process")]
use phalanx_drivers::process::{Chunk, Gap, Stream};
use serde_json::{Value, json};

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

/// Returns the JSON view of a missing range of a log.
#[must_use]
pub fn gap_form(gap: Gap, why: &Why) -> Value {
    let reason = match why {
        Why::Dropped => "dropped",
        #[cfg(feature = "process")]
        Why::Disk(_) => "disk",
    };
    json!({"gap": {"from": gap.from, "to": gap.to, "reason": reason}})
}

/// Returns the JSON view of a chunk of output.
#[must_use]
pub fn chunk_form(chunk: &Chunk) -> Value {
    let stream = match chunk.stream {
        Stream::Stdout => "stdout",
        Stream::Stderr => "stderr",
    };
    json!({
        "offset": chunk.offset,
        "stream": stream,
        "text": std::str::from_utf8(&chunk.bytes).ok(),
        "hex": hex(&chunk.bytes),
    })
}

/// Returns the JSON view of a program's exit code and signal.
#[must_use]
pub fn exit_form(code: Option<i64>, signal: Option<i32>) -> Value {
    json!({"exit": {"code": code, "signal": signal}})
}
