//! The handover messages between control nodes, and the token that shows a worker that its owner has handed
//! it over.
//!
//! The receiver requests the worker ([`Wanted`]), the current owner offers it ([`Offer`]), and the receiver
//! may decline ([`Declined`]). The receiver passes the token on to the worker, which is the only one to read
//! it.

use bytes::Bytes;
use phalanx_base::{Fence, Generation, NodeId};
use serde::{Deserialize, Serialize};

use super::TaskId;

/// A request to hand over a worker. The control node that should now host the worker sends it to the current
/// host, which responds with an offer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// The requested worker.
    pub worker: NodeId,
    /// The generation of the worker process to which the sender has a link.
    pub generation: Generation,
}

/// An offer from a worker's current owner to hand the worker over to another control node. After sending the
/// offer, the owner handles none of the worker's events. This pause lasts until the worker reports that it
/// has a new owner, or the offer expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The offered worker.
    pub worker: NodeId,
    /// The generation of the worker's process. The offer's handler states are invalid once the worker
    /// restarts.
    pub generation: Generation,
    /// The fencing token that the sender holds.
    pub fence: Fence,
    /// The offer's number. It increases with each new offer under this fence, and stays the same when an
    /// offer is resent.
    pub number: u64,
    /// How long the handover offer is valid, in milliseconds. The offer expires well before its sender gives
    /// up on the handover and resumes handling the worker's events.
    pub valid_ms: u64,
    /// An encoded [`HandoverToken`] to present to the worker.
    pub token: Bytes,
    /// The event handler states that are too large to be stored as checkpoints on the worker.
    pub states: Vec<TaskState>,
}

/// An event handler's state for one task, as sent in a handover offer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskState {
    /// The task that the state belongs to.
    pub task: TaskId,
    /// The encoded state after all acknowledged events.
    pub state: Bytes,
}

/// A receiver's refusal of a handover offer. The owner keeps the worker and resumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declined {
    /// The worker that was offered.
    pub worker: NodeId,
    /// The fencing token of the declined offer.
    pub fence: Fence,
    /// The number of the declined offer.
    pub number: u64,
}

/// The maximum total size of the handler states in one offer, in bytes. This keeps the offer within its frame
/// size limit.
pub const OFFER_STATES_BYTES_MAX: usize = 768 << 10;

/// The authorization for one control node to take over a worker. The worker refuses the handover unless every
/// field matches its own state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverToken {
    /// The worker being handed over.
    pub worker: NodeId,
    /// The generation of the worker's process.
    pub generation: Generation,
    /// The fencing token of the owner that hands the worker over. It must equal the worker's current fencing
    /// token.
    pub fence: Fence,
    /// The control node that may claim the worker.
    pub receiver: NodeId,
    /// A digest of how far the owner has acknowledged each task's events. The digest must match the
    /// acknowledgements that the worker has received.
    pub cursors: CursorsDigest,
}

impl HandoverToken {
    /// Returns the token's wire encoding.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes = postcard::to_vec(self);
        bytes.expect("a token contains only numbers, strings and bytes, which always encode").into()
    }

    /// Decodes a token. Returns `None` if `bytes` is not exactly one valid token.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match postcard::take_from_bytes(bytes) {
            Ok((token, [])) => Some(token),
            _ => None,
        }
    }
}

/// A 32-byte digest of how far each event log of a worker has been acknowledged.
///
/// The digest is a BLAKE3 hash. Its input starts with the number of logs that were fully acknowledged under
/// the current fencing token. Each open log's task and acknowledged position follow, in task order. Logs with
/// no acknowledged entry are skipped, because the worker and its owner might not both know them yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorsDigest(pub [u8; 32]);

impl CursorsDigest {
    /// Computes a digest of a worker's event logs. `closed` is the number of closed logs. `acknowledged`
    /// gives the last acknowledged sequence number of each open log, and must be sorted by task ID.
    #[must_use]
    pub fn of<'a>(closed: u64, acknowledged: impl IntoIterator<Item = (&'a TaskId, u64)>) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&closed.to_le_bytes());
        for (task, through) in acknowledged.into_iter().filter(|(_, through)| *through > 0) {
            let TaskId(call) = task;
            let node = call.caller.node.as_str();
            // Prefix the length so that different lists never hash the same bytes.
            hasher.update(&(node.len() as u64).to_le_bytes());
            hasher.update(node.as_bytes());
            for number in [call.caller.generation.as_u64(), call.sequence, through] {
                hasher.update(&number.to_le_bytes());
            }
        }
        Self(*hasher.finalize().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::CallId;
    use phalanx_base::Boot;

    fn task(sequence: u64) -> TaskId {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(1) };
        TaskId(CallId { caller, sequence })
    }

    #[test]
    fn digest_covers_all_positions_and_skips_unacknowledged_logs() {
        let one = task(1);
        let two = task(2);
        let digest = CursorsDigest::of(1, [(&one, 5), (&two, 7)]);
        assert_eq!(digest, CursorsDigest::of(1, [(&one, 5), (&two, 7), (&task(3), 0)]));
        assert_ne!(digest, CursorsDigest::of(1, [(&one, 5), (&two, 8)]));
        assert_ne!(digest, CursorsDigest::of(1, [(&one, 5)]));
        assert_ne!(digest, CursorsDigest::of(2, [(&one, 5), (&two, 7)]));
    }

    #[test]
    fn token_round_trips_and_invalid_bytes_are_rejected() {
        let token = HandoverToken {
            worker: NodeId::new("w").unwrap(),
            generation: Generation::from_u64(3),
            fence: Fence(4),
            receiver: NodeId::new("b").unwrap(),
            cursors: CursorsDigest([7; 32]),
        };
        let bytes = token.encode();
        assert_eq!(HandoverToken::decode(&bytes), Some(token));
        assert_eq!(HandoverToken::decode(&bytes[1..]), None);
        assert_eq!(HandoverToken::decode(&[&bytes[..], &[0]].concat()), None);
    }
}
