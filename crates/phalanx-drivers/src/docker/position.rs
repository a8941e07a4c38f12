//! Resumes a container's output from the daemon's log after its streams were interrupted. Output written
//! while the daemon restarts goes only to that log.
//!
//! The log starts with the output that was already read. That prefix is skipped and compared by hash, because
//! a log that was rotated or lacks lines cannot be used to resume.

use std::time::Duration;

use bollard::container::LogOutput;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::class::Stream;
use super::control::Output;

/// How long to wait for a log entry that is expected to exist.
const LOG_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits buffering while a container's output resumes after an interruption. One output stream may buffer
/// this many new bytes while the other is still catching up to its resume position.
const AHEAD_BYTES_MAX: usize = 1 << 20;

/// The offset basis of 64-bit FNV-1a, a hash that is independent of chunking. It detects a different log but
/// does not resist an attacker.
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The length and hash of the bytes read from one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StreamPosition {
    bytes: u64,
    hash: u64,
}

impl Default for StreamPosition {
    fn default() -> Self {
        Self { bytes: 0, hash: FNV_OFFSET_BASIS }
    }
}

/// The length and hash of the output read so far, for stdout and stderr.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OutputPosition([StreamPosition; 2]);

/// Returns the stream that a piece of output belongs to.
pub(super) fn stream_of(output: &LogOutput) -> Stream {
    match output {
        LogOutput::StdErr { .. } => Stream::Stderr,
        LogOutput::StdOut { .. } | LogOutput::StdIn { .. } | LogOutput::Console { .. } => Stream::Stdout,
    }
}

impl OutputPosition {
    pub(super) fn push(&mut self, stream: Stream, bytes: &[u8]) {
        let position = &mut self.0[stream as usize];
        position.bytes += bytes.len() as u64;
        position.hash =
            bytes.iter().fold(position.hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME));
    }

    /// Returns the number of bytes read from `stream`.
    pub(super) fn bytes(&self, stream: Stream) -> u64 {
        self.0[stream as usize].bytes
    }

    /// Skips the output at the start of `log` that has already been read, and returns the rest. Returns
    /// `None` if the log does not start with that output.
    pub(super) async fn resume(&self, mut log: Output) -> Option<Output> {
        let (mut seen, mut ahead, mut ahead_bytes) = (Self::default(), Vec::new(), 0);
        let has_caught_up =
            |seen: &Self| seen.0.iter().zip(&self.0).all(|(seen, expected)| seen.bytes == expected.bytes);
        while !has_caught_up(&seen) {
            let piece = timeout(LOG_READ_TIMEOUT, log.next()).await.ok()??.ok()?;
            let stream = stream_of(&piece);
            let mut later = piece.into_bytes();
            let left = usize::try_from(self.bytes(stream) - seen.bytes(stream)).unwrap_or(usize::MAX);
            seen.push(stream, &later.split_to(left.min(later.len())));
            ahead_bytes += later.len();
            if ahead_bytes > AHEAD_BYTES_MAX {
                return None;
            }
            if !later.is_empty() {
                ahead.push(Ok(match stream {
                    Stream::Stdout => LogOutput::StdOut { message: later },
                    Stream::Stderr => LogOutput::StdErr { message: later },
                }));
            }
        }
        (seen == *self).then(|| Box::pin(stream::iter(ahead).chain(log)) as Output)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn log(pieces: &[(bool, Vec<u8>)]) -> Output {
        let pieces = pieces.to_vec();
        Box::pin(stream::iter(pieces.into_iter().map(|(is_error, bytes)| {
            let message = Bytes::from(bytes);
            Ok(if is_error { LogOutput::StdErr { message } } else { LogOutput::StdOut { message } })
        })))
    }

    async fn both(mut output: Output) -> [Vec<u8>; 2] {
        let mut both = [Vec::new(), Vec::new()];
        while let Some(Ok(piece)) = output.next().await {
            both[stream_of(&piece) as usize].extend_from_slice(&piece.into_bytes());
        }
        both
    }

    proptest! {
        /// For any interruption point and chunking, the output read before and after resuming adds up to the
        /// full output, with each stream in order.
        #[test]
        fn resumed_output_has_no_gaps_or_duplicates(
            pieces in prop::collection::vec((any::<bool>(), prop::collection::vec(any::<u8>(), 1..9)), 0..20),
            read in 0..20_usize,
            dropped in 0..3_usize,
        ) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let read = read.min(pieces.len());
                let mut position = OutputPosition::default();
                for (is_error, bytes) in &pieces[..read] {
                    position.push(if *is_error { Stream::Stderr } else { Stream::Stdout }, bytes);
                }
                let expected = both(log(&pieces)).await;
                let mut got = both(log(&pieces[..read])).await;
                let rest = both(position.resume(log(&pieces)).await.unwrap()).await;
                got.iter_mut().zip(rest).for_each(|(got, rest)| got.extend(rest));
                assert_eq!(got, expected);
                if dropped > 0 && read > dropped && pieces[..read] != pieces[dropped..(read + dropped).min(pieces.len())] {
                    // A rotated log can be resumed only if it happens to start with the bytes that were
                    // already read.
                    let later = position.resume(log(&pieces[dropped..])).await;
                    let begins_alike = both(log(&pieces[dropped..])).await;
                    let is_known = |at: usize| begins_alike[at].starts_with(&both_read(&pieces[..read])[at]);
                    assert_eq!(later.is_some(), is_known(0) && is_known(1));
                }
            });
        }
    }

    fn both_read(pieces: &[(bool, Vec<u8>)]) -> [Vec<u8>; 2] {
        [false, true].map(|of| {
            pieces.iter().filter(|(is, _)| *is == of).flat_map(|(_, bytes)| bytes.clone()).collect()
        })
    }
}
