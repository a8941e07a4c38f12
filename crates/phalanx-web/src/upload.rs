//! Reads request bodies within the limits on their size, their speed and their total memory.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use phalanx_node::internal::Share;
use phalanx_operator::forms::Code;
use tokio::time::{Instant, timeout};

use crate::response::{error_with_status, too_many_requests};

/// How long the server waits for each mebibyte of a body, so that a slow client cannot hold its reserved
/// memory forever.
const MEBIBYTE_TIMEOUT: Duration = Duration::from_secs(60);

/// The memory to reserve for a body that is too large to buffer, and is relayed as it arrives.
const RELAY_BYTES: usize = 8 << 20;

/// The size up to which a body may use the memory that larger ones leave free, and the size of that memory.
const SMALL_BODY_BYTES: usize = 1 << 20;
const HEADROOM_BYTES: u64 = 32 << 20;

/// How much of a route's body may be in memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) bytes_max: usize,
    /// Whether a larger body is streamed, and not refused.
    pub(crate) is_streamed: bool,
}

/// The reason why a body was not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyError {
    Busy,
    TooLarge { bytes_max: usize },
    TooSlow,
    CutOff,
}

impl BodyError {
    pub(crate) fn response(self) -> Response {
        let usage = |status, message: &str| error_with_status(status, Code::Usage, message);
        match self {
            Self::Busy => too_many_requests("too many request bodies are in flight: retry in a moment"),
            Self::TooLarge { bytes_max } => usage(
                StatusCode::PAYLOAD_TOO_LARGE,
                &format!("the request body is larger than {bytes_max} bytes, the limit of this route"),
            ),
            Self::TooSlow => {
                usage(StatusCode::REQUEST_TIMEOUT, "the request body is slower than 1 MiB per minute")
            }
            Self::CutOff => usage(StatusCode::BAD_REQUEST, "the request body is incomplete or malformed"),
        }
    }
}

/// A request's body. Its memory stays reserved until the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Upload(Arc<Mutex<State>>);

struct State {
    body: Body,
    limit: Limit,
    received: usize,
    /// Whether the length was not declared, so that memory is reserved as the body arrives.
    is_chunked: bool,
    memory: Share,
    error: Option<BodyError>,
}

fn reserve(memory: &mut Share, bytes: usize) -> Result<(), BodyError> {
    let headroom = if bytes > SMALL_BODY_BYTES { HEADROOM_BYTES } else { 0 };
    memory.grow_to(bytes as u64, headroom).then_some(()).ok_or(BodyError::Busy)
}

impl Upload {
    /// Grows `memory` to the body's declared length. Reads nothing.
    pub(crate) fn new(body: Body, limit: Limit, mut memory: Share) -> Result<Self, BodyError> {
        let length = body.size_hint().exact();
        let bytes = match usize::try_from(length.unwrap_or(0)) {
            Ok(bytes) if bytes <= limit.bytes_max => bytes,
            _ if limit.is_streamed => RELAY_BYTES,
            _ => return Err(BodyError::TooLarge { bytes_max: limit.bytes_max }),
        };
        reserve(&mut memory, bytes)?;
        let state = State { body, limit, received: 0, is_chunked: length.is_none(), memory, error: None };
        Ok(Self(Arc::new(Mutex::new(state))))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns why the stream from [`take`](Self::take) has failed, if it has.
    pub(crate) fn error(&self) -> Option<BodyError> {
        self.state().error
    }

    /// Reads the entire body.
    pub(crate) async fn collect(&self) -> Result<Bytes, BodyError> {
        let append = |mut all: Vec<u8>, chunk: Bytes| {
            all.extend_from_slice(&chunk);
            std::future::ready(Ok(all))
        };
        Ok(self.chunks().try_fold(Vec::new(), append).await?.into())
    }

    /// Takes the body, and returns its declared length and its chunks.
    pub(crate) fn take(&self) -> (Option<u64>, impl Stream<Item = io::Result<Bytes>> + Send + use<>) {
        let (length, upload) = (self.state().body.size_hint().exact(), self.clone());
        let failed = move |error| {
            upload.state().error = Some(error);
            io::Error::other("cannot read the request body")
        };
        (length, self.chunks().map_err(failed))
    }

    fn chunks(&self) -> impl Stream<Item = Result<Bytes, BodyError>> + Send + use<> {
        let body = std::mem::take(&mut self.state().body).into_data_stream();
        let start = (self.clone(), body, 0, Duration::ZERO);
        stream::try_unfold(start, |(upload, mut body, bytes, waited)| async move {
            let begun = Instant::now();
            let next = timeout(MEBIBYTE_TIMEOUT.saturating_sub(waited), body.next()).await;
            let next = next.map_err(|_| BodyError::TooSlow)?;
            let Some(chunk) = next.transpose().map_err(|_| BodyError::CutOff)? else { return Ok(None) };
            upload.state().count(chunk.len())?;
            let (bytes, waited) = match bytes + chunk.len() {
                bytes if bytes < 1 << 20 => (bytes, waited + begun.elapsed()),
                _ => (0, Duration::ZERO),
            };
            Ok(Some((chunk, (upload, body, bytes, waited))))
        })
    }
}

impl State {
    fn count(&mut self, bytes: usize) -> Result<(), BodyError> {
        let Limit { bytes_max, is_streamed } = self.limit;
        self.received = self.received.saturating_add(bytes);
        if self.received > bytes_max && !is_streamed {
            return Err(BodyError::TooLarge { bytes_max });
        }
        if self.is_chunked {
            reserve(&mut self.memory, self.received.min(bytes_max))?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx_node::internal::{Claimant, SharedBudget, SharedLimit};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn chunked_body_is_limited_in_speed_size_and_memory() {
        const HALF: usize = 512 << 10;
        for (chunk_bytes, bytes_max, is_streamed, memory, expected) in [
            (HALF, HALF, true, HALF * 2, None),
            (HALF, usize::MAX, false, HALF * 30, None),
            (1, HALF, true, HALF * 2, Some(BodyError::TooSlow)),
            (HALF, HALF, false, HALF * 2, Some(BodyError::TooLarge { bytes_max: HALF })),
            (HALF, HALF * 4, true, HALF * 2, Some(BodyError::Busy)),
        ] {
            let slow = stream::iter(0..20).then(move |_| async move {
                tokio::time::sleep(Duration::from_secs(20)).await;
                io::Result::Ok(vec![0; chunk_bytes])
            });
            let budget = SharedBudget::new(SharedLimit(memory as u64 + HEADROOM_BYTES));
            let share = budget.take("anna", Claimant::User, 0).unwrap();
            let upload =
                Upload::new(Body::from_stream(slow), Limit { bytes_max, is_streamed }, share).unwrap();
            let read = upload.take().1.try_collect::<Vec<_>>().await;
            assert_eq!((read.is_ok(), upload.error()), (expected.is_none(), expected));
        }
    }
}
