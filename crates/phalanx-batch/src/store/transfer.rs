//! The put or get of one chunk, and the adapter that offers transfers as a [`ChunkStore`].

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt, ready};
use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash, ChunkStore, ContentError, InputRequest};
use serde::Serialize;

/// An operation of a [`ChunkStore`]. Only the result of a get is not empty.
#[derive(Clone)]
pub(super) enum Transfer {
    Put(Bytes),
    Get(ChunkHash),
    Input(InputRequest),
}

/// The kind of requests that a pipe carries. Each kind has its own, so that no get waits behind large puts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Get,
    Put,
}

/// The reply to a request for an input whose client is absent. An error would make a worker of 0.1.13 fail the item.
pub(super) const CLIENT_ABSENT: &[u8] = &[1];

/// A [`ChunkStore`] that passes each call to a function.
pub(super) struct TransferStore<F>(pub(super) F);

impl<F> ChunkStore for TransferStore<F>
where
    F: Fn(Transfer) -> BoxFuture<'static, Result<Bytes, ContentError>> + Send + Sync,
{
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        match check_size(chunk.len() as u64) {
            Ok(()) => self.0(Transfer::Put(chunk)).map_ok(drop).boxed(),
            Err(error) => ready(Err(ContentError(error))).boxed(),
        }
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        self.0(Transfer::Get(hash))
    }

    fn request_input(&self, request: InputRequest) -> BoxFuture<'_, Result<(), ContentError>> {
        let check = |reply: Bytes| match reply == CLIENT_ABSENT {
            true => Err(ContentError("the client that holds the input is asleep or offline".to_owned())),
            false => Ok(()),
        };
        self.0(Transfer::Input(request)).map(move |reply| check(reply?)).boxed()
    }
}

pub(super) fn check_size(bytes: u64) -> Result<(), String> {
    let error = || format!("a chunk of {bytes} bytes exceeds the limit of {CHUNK_BYTES}");
    (bytes <= CHUNK_BYTES as u64).then_some(()).ok_or_else(error)
}

/// Encodes a message of this module, which cannot fail.
pub(super) fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).unwrap_or_default().into()
}
