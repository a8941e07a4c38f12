//! A program's log: size-limited segment files, addressed by offset, that outlive the task.
//!
//! Offsets count the bytes of stdout and stderr together, so one number gives a reader's position and the
//! order across streams is preserved. A segment is a file of complete records, named after its first offset.
//! A reader needs only the directory and never contacts the writer, which is another process.

mod reader;
mod segments;
mod writer;

pub(crate) use reader::{Limit, read_page};
pub(crate) use segments::LOG_BYTES_MIN;
pub(crate) use writer::LogWriter;

use crate::process::class::Stream;

/// The size of a record header: the stream and the content length.
const HEADER_BYTES: usize = 5;

/// The maximum content size of a log record, about half of a pipe's capacity. Content and header add up to a
/// power of two, so full-size records fill a log segment exactly.
pub(crate) const CHUNK_BYTES_MAX: usize = (32 << 10) - HEADER_BYTES;

/// The file name suffix of a segment.
const SUFFIX: &str = ".log";

fn segment_name(first: u64) -> String {
    // Pad to the width of the largest offset, so that names sort by offset.
    format!("{first:020}{SUFFIX}")
}

fn first_offset(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

fn header(stream: Stream, length: u32) -> [u8; HEADER_BYTES] {
    let [a, b, c, d] = length.to_le_bytes();
    let stream = match stream {
        Stream::Stdout => 1,
        Stream::Stderr => 2,
    };
    [stream, a, b, c, d]
}

/// Parses a record header. Returns `None` if it is invalid.
fn parse_header([stream, length @ ..]: [u8; HEADER_BYTES]) -> Option<(Stream, u32)> {
    let stream = match stream {
        1 => Stream::Stdout,
        2 => Stream::Stderr,
        _ => return None,
    };
    Some((stream, u32::from_le_bytes(length)))
}
