//! Carries a replica's status inside a [`CopyQuestion::Read`], so that a read learns in one round trip whether to trust the answer.
//!
//! A probe asks for the object version with a reserved digest, which no real content has. Workers older than
//! 0.1.13 answer that there is no such version. Newer ones return the status in place of the content; such an
//! answer also shows that the worker verifies bytes before it sends them. The timestamp of the returned entry
//! is the worker's time.
//!
//! [`CopyQuestion::Read`]: crate::wire::CopyQuestion::Read

use serde::{Deserialize, Serialize};

use crate::cluster::NoAnswer;
use crate::digest::ObjectDigest;
use crate::entry::{Entry, What};
use crate::name::ObjectName;
use crate::replica_set::{Orders, ReplicaState};
use crate::shard::{Part, PartOf};
use crate::store::{Found, ReplicaStore, ReplicaStoreError, Size};
use crate::timestamp::Stamp;

/// Selects the replicas whose status a worker is asked to report. The numeric values are part of the wire
/// format.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Probe {
    /// Asks for the status of one replica: that of the shard named in the request.
    Shard = 0,
    /// Requests the replica status of every shard of the data set, in shard order.
    Set = 1,
}

/// The status of one replica. This is part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaStatus {
    pub(crate) state: ReplicaState,
    pub(crate) shard_config: Orders,
    pub(crate) size: Size,
}

impl ReplicaStatus {
    /// Returns the status to assume for a worker older than 0.1.13, which tracks no replica state.
    pub(crate) fn assumed(size: Size) -> Self {
        Self { state: ReplicaState::InSync, shard_config: Orders::default(), size }
    }
}

impl Probe {
    fn digest(self) -> ObjectDigest {
        [self as u8; 32].into()
    }

    /// Returns a placeholder object name and digest that ask the worker for replica status. Put the pair
    /// first in a read request's list of names, so that the worker reads the status before the entries.
    pub(crate) fn request(self) -> (ObjectName, Option<ObjectDigest>) {
        (ObjectName::new("probe").expect("a valid object name"), Some(self.digest()))
    }

    /// A read request can ask for a replica's status instead of an object, by naming a reserved digest.
    /// Returns the status request that `digest` stands for, or `None` if it is an ordinary digest.
    pub(crate) fn from_digest(digest: ObjectDigest) -> Option<Self> {
        [Self::Shard, Self::Set].into_iter().find(|probe| probe.digest() == digest)
    }

    /// Builds the worker's answer to this request for replica status.
    pub(crate) fn answer(
        self,
        store: &ReplicaStore,
        shard_id: &PartOf,
        now_ms: u64,
    ) -> Result<Found, ReplicaStoreError> {
        let shards = match self {
            Self::Shard => vec![shard_id.part],
            Self::Set => Part::all().collect(),
        };
        Ok(encode(&store.statuses(&shard_id.set, &shards)?, now_ms))
    }

    /// Decodes the answer to [`request`](Self::request). Returns `None` for a worker older than 0.1.13.
    pub(crate) fn decode(found: Option<&Found>) -> Result<Option<Vec<ReplicaStatus>>, NoAnswer> {
        let content = found.map(|found| found.content.as_deref().unwrap_or_default());
        content.map(postcard::from_bytes).transpose().map_err(|_| NoAnswer::Unexpected)
    }
}

fn encode(statuses: &[ReplicaStatus], now_ms: u64) -> Found {
    let content = postcard::to_vec(statuses).expect("numbers and strings always encode");
    Found {
        entry: Entry { stamp: Stamp { ms: now_ms, lot: 0 }, what: What::Removed },
        content: Some(content.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wire_format_is_fixed() {
        let digests = [Probe::Shard, Probe::Set].map(|probe| *probe.digest().as_bytes());
        assert_eq!(digests, [[0; 32], [1; 32]]);
        let statuses = vec![ReplicaStatus::assumed(Size { entries: 7, ..Size::default() })];
        let found = encode(&statuses, 5);
        assert_eq!(found.entry.stamp.ms, 5);
        assert_eq!(found.content.as_deref(), Some(&[1, 2, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0][..]));
        assert_eq!(Probe::decode(Some(&found)), Ok(Some(statuses)));
        assert_eq!(Probe::decode(None), Ok(None));
    }
}
