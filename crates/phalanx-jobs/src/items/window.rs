//! Transfers many files concurrently, so that their chunks share round trips and syncs.

use std::task::Poll;

use futures_util::future::FutureExt;
use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt};

use super::CHUNK_BYTES;

/// The number of files of several chunks in flight.
const OPEN_FILES_MAX: u64 = 24;

/// No further file starts while those in flight count for this many bytes.
const WINDOW_BYTES: u64 = 16 << 20;

/// The least and the most that a file counts for. A large file has only some of its chunks in flight.
const FILE_BYTES: [u64; 2] = [4 << 10, 4 << 20];

/// Runs transfers, each given with its file's size, concurrently in bounded memory. Yields their outputs in order.
///
/// Thousands of files of at most [`CHUNK_BYTES`] may be in flight, so such a transfer must not keep
/// its file open while it waits. Transfers advance only while the stream is polled.
pub fn transfer_files<F: Future>(
    transfers: impl Stream<Item = (u64, F)>,
) -> impl Stream<Item = F::Output> + Unpin {
    let mut transfers = Box::pin(transfers.fuse());
    let mut running = FuturesOrdered::new();
    let mut bytes = 0;

    stream::poll_fn(move |cx| {
        while bytes < WINDOW_BYTES
            && let Poll::Ready(Some((size, transfer))) = transfers.poll_next_unpin(cx)
        {
            let least = if size > CHUNK_BYTES as u64 { WINDOW_BYTES / OPEN_FILES_MAX } else { FILE_BYTES[0] };
            let size = size.clamp(least, FILE_BYTES[1]);
            bytes += size;
            running.push_back(transfer.map(move |output| (size, output)));
        }

        match running.poll_next_unpin(cx) {
            Poll::Ready(Some((size, output))) => {
                bytes -= size;
                Poll::Ready(Some(output))
            }
            Poll::Ready(None) if transfers.is_done() => Poll::Ready(None),
            _ => Poll::Pending,
        }
    })
}
