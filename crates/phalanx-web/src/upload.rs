//! A request body that is streamed instead of collected.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use tokio::time::{Instant, timeout};

/// How long the server waits for each mebibyte of a body, so that a slow client cannot hold its reserved
/// memory forever.
const MEBIBYTE_TIMEOUT: Duration = Duration::from_secs(60);

/// The memory to reserve for a body that is too large to buffer, and is relayed as it arrives.
const RELAY_BYTES: usize = 8 << 20;

/// A body that has not been read yet. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Upload(Arc<Mutex<Body>>);

impl Upload {
    pub(crate) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(body)))
    }

    /// Returns the memory to reserve for a body, of which up to `buffer_bytes` are buffered.
    pub(crate) fn memory_bytes(body: &Body, buffer_bytes: usize) -> usize {
        match body.size_hint().exact().map(usize::try_from) {
            Some(Ok(length)) if length <= buffer_bytes => length,
            Some(_) => RELAY_BYTES,
            None => buffer_bytes,
        }
    }

    /// Takes the body, and returns its declared length and its chunks.
    pub(crate) fn take(&self) -> (Option<u64>, impl Stream<Item = io::Result<Bytes>> + Send + use<>) {
        let body = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let length = body.size_hint().exact();
        let start = (body.into_data_stream(), 0, Duration::ZERO);
        let chunks = stream::try_unfold(start, |(mut body, bytes, waited)| async move {
            let begun = Instant::now();
            let next = timeout(MEBIBYTE_TIMEOUT.saturating_sub(waited), body.next()).await;
            let next = next.map_err(|_| io::Error::other("the body is slower than 1 MiB per minute"))?;
            let Some(chunk) = next.transpose().map_err(io::Error::other)? else { return Ok(None) };
            let (bytes, waited) = match bytes + chunk.len() {
                bytes if bytes < 1 << 20 => (bytes, waited + begun.elapsed()),
                _ => (0, Duration::ZERO),
            };
            Ok(Some((chunk, (body, bytes, waited))))
        });
        (length, chunks)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_upload_is_accepted_only_above_the_minimum_rate() {
        for (chunk_bytes, is_accepted) in [(512 << 10, true), (1, false)] {
            let slow = stream::iter(0..20).then(move |_| async move {
                tokio::time::sleep(Duration::from_secs(20)).await;
                io::Result::Ok(vec![0; chunk_bytes])
            });
            let (_, chunks) = Upload::new(Body::from_stream(slow)).take();
            assert_eq!(chunks.try_collect::<Vec<_>>().await.is_ok(), is_accepted);
        }
    }
}
