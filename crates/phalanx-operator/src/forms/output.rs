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

/// Moves the boundaries between a log's chunks so that none splits a UTF-8 character. No byte is lost.
#[derive(Debug, Default)]
pub struct Utf8Chunks {
    /// The incomplete character at the end of each stream.
    held: Vec<Chunk>,
}

impl Utf8Chunks {
    /// Takes the next chunk, and returns those that are ready. Holds back an incomplete last character.
    pub fn push(&mut self, mut chunk: Chunk) -> Vec<Chunk> {
        if let Some(at) = self.held.iter().position(|held| held.stream == chunk.stream) {
            let held = self.held.remove(at).bytes;
            // The chunk must still end at its own offset, from which a reader resumes.
            chunk.offset = chunk.offset.saturating_sub(held.len() as u64);
            chunk.bytes = [held, chunk.bytes].concat().into();
        }
        // A reader that starts inside a character gets the rest of that character as a chunk of its own.
        let start = chunk.bytes.iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count();
        let end = match std::str::from_utf8(&chunk.bytes[start..]) {
            Ok(_) => chunk.bytes.len(),
            Err(error) if error.error_len().is_none() => start + error.valid_up_to(),
            Err(_) => return vec![chunk],
        };
        let piece = |from: usize, to: usize| {
            let (offset, bytes) = (chunk.offset.saturating_add(from as u64), chunk.bytes.slice(from..to));
            (from < to).then_some(Chunk { offset, stream: chunk.stream, bytes })
        };
        self.held.extend(piece(end, chunk.bytes.len()));
        piece(0, start).into_iter().chain(piece(start, end)).collect()
    }

    /// Returns the bytes that are held back. Call this at a gap, and at the end of the log.
    pub fn flush(&mut self) -> Vec<Chunk> {
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn realigned(chunks: &[(Stream, &[u8])]) -> Vec<Chunk> {
        let (mut aligner, mut offset, mut all) = (Utf8Chunks::default(), 0, Vec::new());
        for (stream, bytes) in chunks {
            all.extend(aligner.push(Chunk { offset, stream: *stream, bytes: bytes.to_vec().into() }));
            offset += bytes.len() as u64;
        }
        all.extend(aligner.flush());
        all
    }

    #[test]
    fn text_stays_text_wherever_it_is_split() {
        let text = "aЗ€😀\n😀".as_bytes();
        for size in 1..=text.len() {
            let mut joined = Vec::new();
            for chunk in realigned(&Vec::from_iter(text.chunks(size).map(|bytes| (Stream::Stdout, bytes)))) {
                assert_eq!((chunk.offset, hex(&chunk.bytes)), (joined.len() as u64, None));
                joined.extend(chunk.bytes);
            }
            assert_eq!(joined, text);
        }
    }

    #[test]
    fn streams_are_separate_and_no_byte_is_lost() {
        let (out, err) = (Stream::Stdout, Stream::Stderr);
        let chunks = realigned(&[(out, b"\x97a\xd0"), (err, b"\xff\xd0"), (out, b"\x97b\xe2")]);
        let expected: [&[u8]; 5] = [b"\x97", b"a", b"\xff\xd0", "Зb".as_bytes(), b"\xe2"];
        assert_eq!(Vec::from_iter(chunks.iter().map(|chunk| &chunk.bytes[..])), expected);
    }
}
