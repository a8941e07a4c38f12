//! The worker's end of attached output, which forwards it from the supervisor to the reader and retains what
//! is unconfirmed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use phalanx_jobs::{OutgoingTransfer, TaskContext, TransferError};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use super::record::greeting;
use super::{TURN_BYTES_MAX, Wanted};
use crate::process::class::Process;
use crate::process::live::Live;

/// How long a program waits for a reader whose link was lost. Longer than the reader's retry timeout. Later
/// output goes only to the log.
const LOST_MAX: Duration = Duration::from_secs(60);

/// How long a program waits for a reader that abandoned its transfer. Such a reader has exited, unless the
/// control node in between left or lost contact with it.
const GONE_MAX: Duration = Duration::from_secs(20);

/// The read buffer size, equal to a pipe's capacity. Small chunks share one buffer.
const READ_BYTES: usize = 64 << 10;

/// The maximum number of chunks in one transfer. Each has a memory overhead and may hold a single byte.
const TURN_PIECES_MAX: usize = 8_192;

/// The error sent to a reader that requests a position outside the replay buffer.
const GONE: &str = "the requested output was already sent to another reader or does not exist";

/// Output from the supervisor that the reader has not confirmed yet.
#[derive(Debug, Default)]
struct Shelf {
    pieces: VecDeque<Bytes>,
    /// The position of the first buffered byte.
    from: u64,
    /// The position just past the last buffered byte.
    to: u64,
}

impl Shelf {
    fn push(&mut self, piece: Bytes) {
        self.to += piece.len() as u64;
        self.pieces.push_back(piece);
    }

    /// Discards the output before `position`. Returns `false` if the position is outside the buffer.
    fn confirm(&mut self, place: u64) -> bool {
        if !(self.from..=self.to).contains(&place) {
            return false;
        }
        while let Some(first) = self.pieces.front_mut()
            && self.from < place
        {
            let length = usize::try_from(place - self.from).unwrap_or(usize::MAX).min(first.len());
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
enum Turn {
    /// The reader received the whole transfer. `is_last` is set if the output has ended.
    Arrived { is_last: bool },
    /// The transfer failed or the reader went away.
    Broken(TransferError),
    /// A new fetch arrived, usually from the same reader on another link before the old link's failure was
    /// noticed.
    Taken(OutgoingTransfer),
}

/// Serves a program's output until the reader has all of it or has been absent for too long.
pub(in crate::process) async fn serve(
    cx: Arc<TaskContext<Process>>,
    mut source: impl AsyncRead + Unpin,
    live: Arc<Live>,
) {
    let (mut shelf, mut waiting, mut absence_max) = (Shelf::default(), None, LOST_MAX);
    loop {
        let reader = match waiting.take() {
            Some(reader) => reader,
            None => match timeout(absence_max, next_reader(&cx, shelf.from)).await {
                Ok(Some(reader)) => reader,
                Ok(None) => return,
                Err(_) => {
                    tracing::warn!(task = %cx.id(), "no reader is attached to the program's output; the program continues without one");
                    return;
                }
            },
        };
        // Output before this position is confirmed and cannot be served again.
        let from = Wanted::from_note(reader.note()).map_or(shelf.from, |wanted| wanted.from);
        let turn = tokio::select! {
            biased;
            Some(newer) = next_reader(&cx, from) => Turn::Taken(newer),
            turn = give(reader, &mut source, &mut shelf, &live) => turn,
        };
        match turn {
            Turn::Arrived { is_last: true } => return,
            Turn::Arrived { is_last: false } => absence_max = LOST_MAX,
            Turn::Broken(TransferError::Abandoned) => absence_max = GONE_MAX,
            Turn::Broken(_) => absence_max = LOST_MAX,
            Turn::Taken(newer) => waiting = Some(newer),
        }
    }
}

/// Waits for a reader that requests `position` or later. Returns `None` if the worker shuts down. A reader
/// that requests earlier output is refused and does not displace the current one.
async fn next_reader(cx: &TaskContext<Process>, place: u64) -> Option<OutgoingTransfer> {
    loop {
        let reader = cx.outgoing().await?;
        if Wanted::from_note(reader.note()).is_some_and(|wanted| wanted.from >= place) {
            return Some(reader);
        }
        reader.fail(GONE).await;
    }
}

/// Serves one transfer. Cancellation safe: everything read is in the replay buffer.
async fn give(
    reader: OutgoingTransfer,
    source: &mut (impl AsyncRead + Unpin),
    shelf: &mut Shelf,
    live: &Live,
) -> Turn {
    match give_all(reader, source, shelf, live).await {
        Ok(is_last) => {
            shelf.confirm(shelf.to);
            Turn::Arrived { is_last }
        }
        Err(error) => Turn::Broken(error),
    }
}

/// Sends buffered and new output in one transfer. Returns whether the output has ended.
async fn give_all(
    mut reader: OutgoingTransfer,
    source: &mut (impl AsyncRead + Unpin),
    shelf: &mut Shelf,
    live: &Live,
) -> Result<bool, TransferError> {
    let wanted = Wanted::from_note(reader.note());
    let Some(Wanted { from }) = wanted.filter(|wanted| shelf.confirm(wanted.from)) else {
        reader.fail(GONE).await;
        return Err(TransferError::LinkLost);
    };
    let trouble = live.trouble().map(|trouble| trouble.to_string()).unwrap_or_default();
    reader.send(greeting(&trouble).into()).await?;
    for piece in shelf.pieces.clone() {
        reader.send(piece).await?;
    }
    let (mut buffer, mut is_last) = (BytesMut::new(), false);
    while !is_last && shelf.to - from < TURN_BYTES_MAX && shelf.pieces.len() < TURN_PIECES_MAX {
        if buffer.capacity() < READ_BYTES / 4 {
            buffer.reserve(READ_BYTES);
        }
        match source.read_buf(&mut buffer).await {
            Ok(1..) => {
                let piece = buffer.split().freeze();
                shelf.push(piece.clone());
                reader.send(piece).await?;
            }
            // The loss of the supervisor is reported elsewhere.
            Ok(0) | Err(_) => is_last = true,
        }
    }
    reader.finish().await.map(|_| is_last)
}

/// Refuses a reader of a program that is not, or no longer, attached.
pub(in crate::process) async fn refuse(reader: OutgoingTransfer) {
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
        fn the_shelf_holds_what_has_not_arrived(steps in prop::collection::vec((1..2_000_usize, 0.0..1.2), 1..60)) {
            let (mut shelf, mut written) = (Shelf::default(), 0_u64);
            for (length, arrived) in steps {
                shelf.push((0..length as u64).map(|at| (written + at) as u8).collect());
                written += length as u64;
                let place = shelf.from + ((written - shelf.from) as f64 * arrived) as u64;
                prop_assert_eq!(shelf.confirm(place), place <= written);
                prop_assert_eq!(shelf.from, if place <= written { place } else { shelf.from });
                let held: Vec<u8> = shelf.pieces.iter().flatten().copied().collect();
                let expected: Vec<u8> = (shelf.from..written).map(|at| at as u8).collect();
                prop_assert_eq!(held, expected);
            }
            prop_assert!(shelf.from == 0 || !shelf.confirm(shelf.from - 1), "confirmed output is discarded");
        }
    }
}
