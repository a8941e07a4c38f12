#![doc = include_str!("../README.md")]

mod changes;
mod clock;
mod config;
mod error;
mod key;
mod log;
mod metadata;
mod origins;
mod peer_clocks;
mod peers;
mod random;
mod record;
mod recovery;
mod replica;
mod sync_status;
mod wire;

/// Deprecated alias of [`MetadataEvent`].
#[deprecated(since = "0.1.3", note = "it is called `MetadataEvent`")]
pub use changes::MetadataEvent as Event;
pub use changes::{CHANGES_MAX, MetadataEvent};
pub use clock::STAMP_AHEAD_MS_MAX;
pub use config::{Limits, MetadataConfig, Rule};
pub use error::{Refused, WriteError};
pub use key::{Key, KeyError, Table};
pub use metadata::{BATCH, EXCHANGE_INTERVAL, Metadata, Status, Transmit};
pub use origins::{NODES_MAX, REMOVED_KEPT, SUPERSEDED_KEPT};
pub use peers::PEERS_MAX;
pub use record::{Order, Stamp};
pub use recovery::{LISTEN, REMOVAL_KEPT_MS, RestoreError};
pub use replica::Entry;
pub use wire::{DecodeError, LOGS_MAX, MESSAGE_BYTES_MAX, Message, Position, VALUE_BYTES_MAX};
