//! Lets foca identify the roster records that are piggybacked on its packets.

use foca::{BroadcastHandler, Invalidates};
use phalanx_base::NodeId;

use crate::identity::Identity;
use crate::record::{Record, RecordError};

/// A foca broadcast handler that keys each roster record by its node. Records are merged outside of foca.
pub(super) struct RecordQueue;

pub(super) struct RecordKey(NodeId);

impl Invalidates for RecordKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl BroadcastHandler<Identity> for RecordQueue {
    type Key = RecordKey;
    type Error = RecordError;

    fn receive_item(
        &mut self,
        record: &[u8],
        _sender: Option<&Identity>,
    ) -> Result<Option<RecordKey>, RecordError> {
        Record::decode(record).map(|record| Some(RecordKey(record.boot.node)))
    }
}
