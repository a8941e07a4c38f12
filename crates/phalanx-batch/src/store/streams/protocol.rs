//! The requests that a worker sends to its owner.

use phalanx_base::NodeId;
use phalanx_jobs::items::{BatchId, ChunkHash};
use serde::{Deserialize, Serialize};

use crate::store::transfer::encode;

/// The name with which the stream of a pipe is opened.
pub(super) const STREAM_NAME: &str = "chunks";

/// The response to a successful put.
pub(super) const STORED: &[u8] = &[1];

/// A worker's permission to read and add the chunks of one batch, until that has ended. Any control node can verify it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(in crate::store) struct Pass([u8; 32]);

impl Pass {
    /// `key` is the batch's own, which only control nodes have.
    pub(in crate::store) fn issue(batch: BatchId, key: &[u8; 32], worker: &NodeId) -> Self {
        // The same key signs tickets, whose MACs must never be passes.
        let key = blake3::derive_key("phalanx 2027-01 chunk pass", key);
        Self(blake3::keyed_hash(&key, &encode(&(batch, worker))).into())
    }

    pub(super) fn is_valid(self, batch: BatchId, key: &[u8; 32], worker: &NodeId) -> bool {
        // Hashes are compared in constant time.
        blake3::Hash::from(self.0) == Self::issue(batch, key, worker).0
    }
}

/// A worker's request. An empty response is a failure.
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) batch: BatchId,
    pub(super) pass: Pass,
    pub(super) operation: Operation,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Returns the chunk's bytes.
    Get(ChunkHash),
    /// Makes the chunk that follows the request durable. Returns [`STORED`].
    Put,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_is_valid_only_for_its_worker_and_batch() {
        let [worker, other] = ["worker", "other"].map(|name| NodeId::new(name).unwrap());
        let pass = Pass::issue(BatchId(1), &[1; 32], &worker);

        assert!(pass.is_valid(BatchId(1), &[1; 32], &worker));
        assert!(!pass.is_valid(BatchId(1), &[1; 32], &other));
        assert!(!pass.is_valid(BatchId(2), &[1; 32], &worker));
        assert!(!pass.is_valid(BatchId(1), &[2; 32], &worker));
    }

    #[test]
    fn messages_match_the_released_vectors() {
        assert_eq!(STREAM_NAME, "chunks");
        assert_eq!(STORED, [1]);
        test_kit::check_vectors!("chunk-streams": Request);
    }

    /// A control node of one release verifies the passes that one of another release has issued.
    #[test]
    fn pass_is_stable() {
        let pass = Pass::issue(BatchId(2), &[1; 32], &NodeId::new("w").unwrap());
        let released = "fe639f8643c69509a32878b2e7b40dd25cc7397de596765a3885d1ea3e714966";
        assert_eq!(phalanx_base::hex::encode(&pass.0), released);
    }
}
