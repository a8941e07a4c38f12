//! The requests that upload an artifact, and its record.

use bytes::Bytes;
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::internal::{RecordTable, Records};
use serde::{Deserialize, Serialize};

/// The limit on the hashes in [`ArtifactRequest::Missing`].
pub const HASHES_MAX: usize = 1 << 10;

/// The [`StoredArtifact`] of each artifact, by its [name](record_name).
pub(crate) const TABLE: RecordTable = RecordTable::new("artifacts");

/// The format number that begins each record.
const FORMAT: u8 = 1;

/// A step in the upload of an artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArtifactRequest {
    /// Creates the artifact if necessary, and keeps it for at least an hour. Returns `Done`.
    Begin,
    /// Returns the `Hashes` of those of these chunks that are not stored durably.
    Missing(Vec<ChunkHash>),
    /// Stores a chunk. Returns `Done`.
    Put(Bytes),
    /// Lets jobs refer to the artifact, which has this size. Returns `Done`.
    Finish(u64),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredArtifact {
    /// The ID under which the chunks are stored.
    pub(crate) id: BatchId,
    /// The size, once an upload has completed.
    pub(crate) len: Option<u64>,
}

impl StoredArtifact {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(FORMAT, self)).unwrap_or_default()
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes(value.strip_prefix(&[FORMAT])?).ok()
    }
}

pub(crate) fn record_name(hash: &ChunkHash) -> String {
    blake3::Hash::from(*hash).to_string()
}

/// Returns the ID of each artifact's chunks, or `None` for a record that this version cannot read.
pub(crate) fn storage_ids(records: &Records) -> Vec<Option<BatchId>> {
    let all = records.list(TABLE).into_iter();
    all.map(|(_, record)| StoredArtifact::decode(&record.value).map(|stored| stored.id)).collect()
}

/// Returns the key of an artifact's requests in a worker's courier. The worker does not know the ID of the chunks.
pub(crate) fn courier_key(hash: &ChunkHash) -> BatchId {
    BatchId(u64::from_le_bytes(std::array::from_fn(|at| hash[at])))
}
