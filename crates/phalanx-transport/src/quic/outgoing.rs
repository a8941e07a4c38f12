//! The sending halves of a link's QUIC streams. The link keeps a handle to each until the peer has received
//! all its data, because a flushing close needs the handle to finish the stream and await its delivery.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quinn::{SendStream, WriteError};
use tokio::sync::SetOnce;

/// The minimum number of entries at which the table is swept for delivered streams.
const SWEEP_MIN: usize = 32;

/// The sending half of one QUIC stream. Its lock is never held across an await.
#[derive(Debug)]
pub(crate) struct Outgoing {
    stream: Mutex<SendStream>,
    /// Set when the stream is reset. This is needed because the quinn library does not wake tasks that are
    /// waiting for a stream to finish when it is reset.
    is_reset: SetOnce<()>,
}

impl Outgoing {
    fn stream(&self) -> MutexGuard<'_, SendStream> {
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes some data from the front of `chunks` and removes it.
    pub(crate) fn poll_write(
        &self,
        cx: &mut Context<'_>,
        chunks: &mut VecDeque<Bytes>,
    ) -> Poll<Result<(), WriteError>> {
        let mut stream = self.stream();
        // quinn stores the waker per stream rather than per future, so each poll can use a new future.
        let outcome = pin!(stream.write_chunks(chunks.make_contiguous())).poll(cx);
        outcome.map_ok(|written| drop(chunks.drain(..written.chunks)))
    }

    /// Finishes the stream. Returns `false` if it had already ended.
    pub(crate) fn finish(&self) -> bool {
        let mut stream = self.stream();
        let is_new = stream.finish().is_ok();
        // A stream that the peer has stopped counts against the stream limit until it is reset.
        if let Some(Ok(Some(code))) = stream.stopped().now_or_never() {
            let _ = stream.reset(code);
        }
        is_new
    }

    /// Resets the stream with `code`.
    pub(crate) fn reset(&self, code: u32) {
        // Fails only if the stream has already ended or been reset.
        let _ = self.stream().reset(code.into());
        let _ = self.is_reset.set(());
    }

    /// Returns whether the peer has received all data or has stopped the stream.
    fn is_done(&self) -> bool {
        let stopped = self.stream().stopped();
        stopped.now_or_never().is_some()
    }
}

/// The sending halves of all streams of a link. Fully delivered streams are removed regularly, so the peer's
/// limit on open streams bounds the size of this table.
#[derive(Debug, Default)]
pub(crate) struct OutgoingStreams(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    streams: Vec<Arc<Outgoing>>,
    sweep_at: usize,
}

impl OutgoingStreams {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, stream: SendStream) -> Arc<Outgoing> {
        let stream = Arc::new(Outgoing { stream: Mutex::new(stream), is_reset: SetOnce::new() });
        let mut table = self.table();
        if table.streams.len() >= table.sweep_at {
            table.streams.retain(|stream| !stream.is_done());
            table.sweep_at = (2 * table.streams.len()).max(SWEEP_MIN);
        }
        table.streams.push(stream.clone());
        stream
    }

    /// Finishes every stream and waits until the peer has received all written data. Returns `false` if the
    /// link is lost first.
    pub(crate) async fn finish_all(&self) -> bool {
        let streams = self.table().streams.clone();
        let arrivals = streams.iter().map(|stream| {
            stream.finish();
            let stopped = stream.stream().stopped();
            async move {
                tokio::select! {
                    biased;
                    stopped = stopped => stopped.is_ok(),
                    // A reset stream has no data to deliver.
                    _ = stream.is_reset.wait() => true,
                }
            }
        });
        let arrivals: Vec<_> = arrivals.collect();
        join_all(arrivals).await.into_iter().all(|has_arrived| has_arrived)
    }
}
