//! The persistent form of the roster, which lets nodes find each other without discovery after the whole
//! cluster restarts.

use phalanx_base::RosterView;
use serde::{Deserialize, Serialize};

use crate::limits::ROSTER_NODES_MAX;
use crate::record::{RECORD_BYTES_MAX, Record, RecordError};

/// The format version, stored as the first byte of a snapshot.
const SNAPSHOT_VERSION: u8 = 1;
/// The maximum size of a stored roster in bytes. Anything larger is rejected.
const SNAPSHOT_BYTES_MAX: usize = ROSTER_NODES_MAX * RECORD_BYTES_MAX + 16;

/// A snapshot of the complete roster. Unlike [`RosterView`], it distinguishes nodes that left from those that
/// were evicted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RosterSnapshot {
    records: Vec<Record>,
}

/// The error returned when stored bytes are not a valid [`RosterSnapshot`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The data is larger than the largest possible roster.
    #[error("the stored roster is too large ({bytes} bytes); delete it")]
    TooLarge {
        /// The size of the stored data in bytes.
        bytes: usize,
    },
    /// The data is empty, or has an unknown format version.
    #[error(
        "the stored roster is empty or has an unknown format version; delete it, and discovery will \
         find the peers again"
    )]
    Version,
    /// The data is corrupt.
    #[error("the stored roster is corrupt; delete it, and discovery will find the peers again")]
    Damaged,
    /// A record in the snapshot has a value that is out of range.
    #[error("the stored roster contains an invalid record")]
    Record(#[from] RecordError),
}

impl RosterSnapshot {
    pub(crate) fn new(records: Vec<Record>) -> Self {
        Self { records }
    }

    pub(crate) fn into_records(self) -> Vec<Record> {
        self.records
    }

    /// Encodes the snapshot for storage.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let start = vec![SNAPSHOT_VERSION];
        postcard::serialize_with_flavor(self, start).expect("postcard can encode every field of a record")
    }

    /// Decodes and validates a stored snapshot.
    ///
    /// # Errors
    /// Returns [`SnapshotError`] if the bytes are invalid. The caller can continue with an empty snapshot.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        if bytes.len() > SNAPSHOT_BYTES_MAX {
            return Err(SnapshotError::TooLarge { bytes: bytes.len() });
        }
        let Some((&SNAPSHOT_VERSION, body)) = bytes.split_first() else {
            return Err(SnapshotError::Version);
        };
        let snapshot: Self = postcard::from_bytes(body).map_err(|_| SnapshotError::Damaged)?;
        if snapshot.records.len() > ROSTER_NODES_MAX {
            return Err(SnapshotError::Damaged);
        }
        snapshot.records.iter().try_for_each(Record::check)?;
        Ok(snapshot)
    }

    /// Returns the snapshot as a [`RosterView`], for example to find the peers to connect to after a restart.
    #[must_use]
    pub fn view(&self) -> RosterView {
        RosterView::new(self.records.iter().map(Record::entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Standing;
    use phalanx_base::{AddressList, Boot, Generation, NodeId};
    use proptest::prelude::*;

    fn record(name: &str, standing: Standing) -> Record {
        let boot = Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(3) };
        let addresses: AddressList = "10.0.0.5:7000".parse().unwrap();
        Record { boot, standing, weight: 2, zone: "rack-1".into(), addresses, version: 4 }
    }

    #[test]
    fn snapshot_round_trips_with_the_reason_why_nodes_are_gone() {
        let snapshot = RosterSnapshot::new(vec![record("a", Standing::GivenUp), record("b", Standing::Left)]);
        assert_eq!(RosterSnapshot::decode(&snapshot.encode()), Ok(snapshot.clone()));
        assert_eq!(snapshot.view().entries().len(), 2);
    }

    #[test]
    fn invalid_snapshots_give_typed_errors() {
        assert_eq!(RosterSnapshot::decode(&[]), Err(SnapshotError::Version));
        assert_eq!(RosterSnapshot::decode(&[9, 0]), Err(SnapshotError::Version));
        assert_eq!(RosterSnapshot::decode(&[SNAPSHOT_VERSION, 7]), Err(SnapshotError::Damaged));
        let bytes = vec![SNAPSHOT_VERSION; SNAPSHOT_BYTES_MAX + 1];
        assert_eq!(RosterSnapshot::decode(&bytes), Err(SnapshotError::TooLarge { bytes: bytes.len() }));
        let heavy = RosterSnapshot::new(vec![Record { weight: 0, ..record("a", Standing::Active) }]);
        assert!(matches!(RosterSnapshot::decode(&heavy.encode()), Err(SnapshotError::Record(_))));
    }

    proptest! {
        #[test]
        fn junk_never_panics(mut junk: Vec<u8>) {
            junk.insert(0, SNAPSHOT_VERSION);
            let _ = RosterSnapshot::decode(&junk);
        }
    }
}
