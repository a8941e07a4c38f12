//! The description of the local node at startup.

use phalanx_base::{AddressList, Boot};

use crate::record::{Record, RecordError, Standing};
use crate::snapshot::RosterSnapshot;

/// The local node's identity, addresses and stored roster, with which a membership starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMember {
    /// The name and generation of the local node.
    pub boot: Boot,
    /// The node's advertised addresses, preferred first. The first one is also included in gossip.
    pub addresses: AddressList,
    /// The node's relative share of the ring partitions, from 1 to
    /// [`RosterEntry::WEIGHT_MAX`](phalanx_base::RosterEntry::WEIGHT_MAX).
    pub weight: u16,
    /// The node's failure zone, or empty if it has none. At most [`ZONE_BYTES_MAX`](crate::ZONE_BYTES_MAX)
    /// bytes.
    pub zone: String,
    /// The roster that was stored before the restart. It is empty at the first start.
    pub stored: RosterSnapshot,
}

impl LocalMember {
    /// Creates a member with weight 1, no zone and an empty stored roster.
    #[must_use]
    pub fn new(boot: Boot, addresses: AddressList) -> Self {
        Self { boot, addresses, weight: 1, zone: String::new(), stored: RosterSnapshot::default() }
    }

    /// Returns this node's initial roster record for the current run of its process. The record's version is
    /// raised above the stored one later.
    pub(crate) fn record(&self) -> Result<Record, RecordError> {
        let record = Record {
            boot: self.boot.clone(),
            standing: Standing::Joining,
            weight: self.weight,
            zone: self.zone.clone(),
            addresses: self.addresses.clone(),
            version: 1,
        };
        record.check()?;
        Ok(record)
    }
}
