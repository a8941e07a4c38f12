#![doc = include_str!("../README.md")]

mod backup;
mod command;
mod compat;
mod conflicts;
mod driver;
mod error;
mod handle;
mod lock;
mod message;
mod namespace;
mod network;
mod operations;
mod raft;
mod rules;
mod status;
mod storage;
#[cfg(test)]
mod tests;
mod transaction;
mod view;

pub use error::{RecoverError, StateError};
pub use lock::Lock;
pub use namespace::{ClusterState, StateWatch};
pub use status::{StateMember, StateMode, StateStatus};
pub use transaction::{StateEntry, Transaction};

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::backup::{SnapshotDecoder, SnapshotEncoder, SnapshotError, SnapshotInfo};
    pub use crate::command::RestoreRules;
    pub use crate::conflicts::LosingVersion;
    pub use crate::driver::allowance::{Allowance, LOG_BYTES};
    pub use crate::driver::damage::DISK_DAMAGE;
    pub use crate::driver::{DEFAULT_QUOTA, Settings};
    pub use crate::error::{HistoryError, Obstacle, StateFault};
    pub use crate::handle::Consensus;
    pub use crate::message::{CODECS, RequestError};
    pub use crate::network::{ControlNodes, MESSAGE_BYTES_MAX, Network};
    pub use crate::rules::anchor::{Anchor, Lineage, Verdict};
    pub use crate::storage::map::MQTT;
    pub use crate::storage::merge::{DISCARDED, FORKED};
    pub use crate::storage::mirror::{CORE, CORE_CLAIMS, Mirror};
    pub use crate::storage::page_checksums::VerifiedFile;
    pub use crate::storage::{CONFLICTS, Disk};
    pub use crate::view::{KeyChanges, View};
}
