//! The worker's end of attached output, which forwards it from the supervisor to the reader and retains what
//! is unconfirmed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use phalanx_jobs::{OutgoingTransfer, TaskContext, TransferError};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use super::live::LiveTask;
use crate::process::class::Process;
use crate::process::flow::record::greeting;
use crate::process::flow::{ReadRequest, TRANSFER_BYTES_MAX};

/// How long a program's output is held back for a remote reader whose connection was lost. This is longer
/// than the time for which the reader tries to reconnect. After the timeout, output goes only to the log.
const LOST_READER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a program waits for the reader of its output to return after the reader abandoned the transfer.
///
/// This is shorter than the wait after a lost connection, because such a reader has usually exited. However,
/// a transfer is also abandoned when the control node that relays it leaves the cluster or loses contact with
/// the reader.
const ABANDONED_READER_TIMEOUT: Duration = Duration::from_secs(20);

/// The read buffer size, equal to a pipe's capacity. Small chunks share one buffer.
const READ_BYTES: usize = 64 << 10;

/// The maximum number of output chunks in one transfer. The count is limited because each chunk has a memory
/// overhead, even if it holds only one byte.
const TRANSFER_PIECES_MAX: usize = 8_192;

/// The error sent to a reader that requests a position outside the replay buffer.
const UNAVAILABLE: &str = "the requested output was already sent to another reader or does not exist";

/// Output from the supervisor that the reader has not confirmed yet.
#[derive(Debug, Default)]
struct ReplayBuffer {
    pieces: VecDeque<Bytes>,
    /// The position of the first buffered byte.
    from: u64,
    /// The position just past the last buffered byte.
    to: u64,
}

impl ReplayBuffer {
    fn push(&mut self, piece: Bytes) {
        self.to += piece.len() as u64;
        self.pieces.push_back(piece);
    }

    /// Discards the output before `position`. Returns `false` if the position is outside the buffer.
    fn confirm(&mut self, position: u64) -> bool {
        if !(self.from..=self.to).contains(&position) {
            return false;
        }
        while let Some(first) = self.pieces.front_mut()
            && self.from < position
        {
            let length = usize::try_from(position - self.from).unwrap_or(usize::MAX).min(first.len());
            first.advance(length);
            self.from += length as u64;
            if first.is_empty() {
                self.pieces.pop_front();
            }
        }
        true
    }
}

/// The outcome of serving one transfer.
enum Outcome {
    /// The reader received the whole transfer. `is_last` is set if the output has ended.
    Delivered { is_last: bool },
    /// The transfer failed or the reader went away.
    Failed(TransferError),
    /// A new request for the output has replaced this one. Usually the same reader sent it on another link,
    /// before the worker noticed that the old link had failed.
    Superseded(OutgoingTransfer),
}

/// Serves a program's output until the reader has all of it or has been absent for too long.
pub(super) async fn serve(
    cx: Arc<TaskContext<Process>>,
    mut source: impl AsyncRead + Unpin,
    live: Arc<LiveTask>,
) {
    let (mut replay, mut waiting, mut reader_timeout) = (ReplayBuffer::default(), None, LOST_READER_TIMEOUT);
    loop {
        let reader = match waiting.take() {
            Some(reader) => reader,
            None => match timeout(reader_timeout, next_reader(&cx, replay.from)).await {
                Ok(Some(reader)) => reader,
                Ok(None) => return,
                Err(_) => {
                    tracing::warn!(task = %cx.id(), "no reader is attached to the program's output; the program continues without one");
                    return;
                }
            },
        };
        // Output before this position is confirmed and cannot be served again.
        let from = ReadRequest::from_note(reader.note()).map_or(replay.from, |wanted| wanted.from);
        let outcome = tokio::select! {
            biased;
            Some(newer) = next_reader(&cx, from) => Outcome::Superseded(newer),
            outcome = serve_transfer(reader, &mut source, &mut replay, &live) => outcome,
        };
        match outcome {
            Outcome::Delivered { is_last: true } => return,
            Outcome::Delivered { is_last: false } => reader_timeout = LOST_READER_TIMEOUT,
            Outcome::Failed(TransferError::Abandoned) => reader_timeout = ABANDONED_READER_TIMEOUT,
            Outcome::Failed(_) => reader_timeout = LOST_READER_TIMEOUT,
            Outcome::Superseded(newer) => waiting = Some(newer),
        }
    }
}

/// Waits for a reader that requests the program's output from `position` or later. Returns `None` if the
/// worker shuts down. A reader that requests earlier output is refused and does not replace the current
/// reader.
async fn next_reader(cx: &TaskContext<Process>, position: u64) -> Option<OutgoingTransfer> {
    loop {
        let reader = cx.outgoing().await?;
        if ReadRequest::from_note(reader.note()).is_some_and(|wanted| wanted.from >= position) {
            return Some(reader);
        }
        reader.fail(UNAVAILABLE).await;
    }
}

/// Sends a program's output to a reader over one transfer. Cancellation safe, because everything that was
/// read from `source` is kept in `replay`.
async fn serve_transfer(
    reader: OutgoingTransfer,
    source: &mut (impl AsyncRead + Unpin),
    replay: &mut ReplayBuffer,
    live: &LiveTask,
) -> Outcome {
    match send_output(reader, source, replay, live).await {
        Ok(is_last) => {
            replay.confirm(replay.to);
            Outcome::Delivered { is_last }
        }
        Err(error) => Outcome::Failed(error),
    }
}

/// Sends buffered and new output in one transfer. Returns whether the output has ended.
async fn send_output(
    mut reader: OutgoingTransfer,
    source: &mut (impl AsyncRead + Unpin),
    replay: &mut ReplayBuffer,
    live: &LiveTask,
) -> Result<bool, TransferError> {
    let wanted = ReadRequest::from_note(reader.note());
    let Some(ReadRequest { from }) = wanted.filter(|wanted| replay.confirm(wanted.from)) else {
        reader.fail(UNAVAILABLE).await;
        return Err(TransferError::LinkLost);
    };
    let warning = live.log_failure().map(|warning| warning.to_string()).unwrap_or_default();
    reader.send(greeting(&warning).into()).await?;
    for piece in replay.pieces.clone() {
        reader.send(piece).await?;
    }
    let (mut buffer, mut is_last) = (BytesMut::new(), false);
    while !is_last && replay.to - from < TRANSFER_BYTES_MAX && replay.pieces.len() < TRANSFER_PIECES_MAX {
        if buffer.capacity() < READ_BYTES / 4 {
            buffer.reserve(READ_BYTES);
        }
        match source.read_buf(&mut buffer).await {
            Ok(1..) => {
                let piece = buffer.split().freeze();
                replay.push(piece.clone());
                reader.send(piece).await?;
            }
            // The loss of the supervisor is reported elsewhere.
            Ok(0) | Err(_) => is_last = true,
        }
    }
    reader.finish().await.map(|_| is_last)
}

/// Refuses a request to stream a program's output, because the program is not running in attached mode, or no
/// longer is.
pub(super) async fn refuse(reader: OutgoingTransfer) {
    reader
        .fail("the program is not attached, or it waited too long for a reader: its output is in its log")
        .await;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// For any sequence of confirmations, the buffer holds exactly the unconfirmed output.
        #[test]
        fn replay_buffer_holds_unconfirmed_output(steps in prop::collection::vec((1..2_000_usize, 0.0..1.2), 1..60)) {
            let (mut replay, mut written) = (ReplayBuffer::default(), 0_u64);
            for (length, arrived) in steps {
                replay.push((0..length as u64).map(|at| (written + at) as u8).collect());
                written += length as u64;
                let position = replay.from + ((written - replay.from) as f64 * arrived) as u64;
                prop_assert_eq!(replay.confirm(position), position <= written);
                prop_assert_eq!(replay.from, if position <= written { position } else { replay.from });
                let held: Vec<u8> = replay.pieces.iter().flatten().copied().collect();
                let expected: Vec<u8> = (replay.from..written).map(|at| at as u8).collect();
                prop_assert_eq!(held, expected);
            }
            prop_assert!(replay.from == 0 || !replay.confirm(replay.from - 1), "confirmed output is discarded");
        }
    }
}
