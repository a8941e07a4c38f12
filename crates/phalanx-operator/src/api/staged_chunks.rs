//! Chunks of a request body that is too large for one request.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

/// The maximum number of chunks that a node holds. The largest retained message has about a hundred.
const CHUNKS_MAX: usize = 256;

/// The chunks that wait for the request that uses them, oldest first, each with its name.
#[derive(Default)]
pub(super) struct StagedChunks(Mutex<VecDeque<(String, Bytes)>>);

impl StagedChunks {
    /// Stores a chunk, and returns its name. Drops the oldest chunk if there are too many.
    pub(super) fn insert(&self, chunk: Bytes) -> String {
        let name = blake3::hash(&chunk).to_hex()[..32].to_owned();
        let mut chunks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if chunks.len() == CHUNKS_MAX {
            chunks.pop_front();
        }
        chunks.push_back((name.clone(), chunk));
        name
    }

    pub(super) fn remove(&self, name: &str) -> Option<Bytes> {
        let mut chunks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let index = chunks.iter().position(|(known, _)| known == name)?;
        chunks.remove(index).map(|(_, chunk)| chunk)
    }
}
