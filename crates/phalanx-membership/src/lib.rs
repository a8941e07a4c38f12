#![doc = include_str!("../README.md")]

// The in-memory cluster of the integration tests, for the unit tests that need access to private items.
#[cfg(test)]
#[path = "../tests/suite/common/mod.rs"]
mod common;
#[cfg(test)]
extern crate self as phalanx_membership;

mod config;
mod detector;
mod digest;
#[cfg(feature = "tokio")]
pub mod driver;
mod event;
mod health;
mod identity;
mod limits;
mod local;
mod majority;
mod membership;
mod observations;
mod outbox;
mod peers;
mod probe;
mod random;
mod record;
mod roster;
mod snapshot;
mod sync;
mod timers;
mod view;
mod wire;

#[cfg(test)]
mod cap_tests;
#[cfg(test)]
mod timer_gate_tests;
#[cfg(test)]
mod wire_vectors;

pub use config::{Config, ConfigError};
/// Deprecated alias of [`MemberEvent`].
#[deprecated(since = "0.1.3", note = "it is called `MemberEvent`")]
pub use event::MemberEvent as Event;
pub use event::{EVENTS_MAX, MemberEvent};
pub use limits::{MEMBERS_MAX, ROSTER_NODES_MAX};
pub use local::LocalMember;
pub use membership::{Counters, Membership, RemoveError, StartError};
pub use outbox::{Channel, DATAGRAMS_QUEUED_MAX, SYNC_BYTES_QUEUED_MAX, Transmit};
pub use peers::LinkLoss;
pub use record::{RECORD_BYTES_MAX, RecordError, ZONE_BYTES_MAX};
pub use snapshot::{RosterSnapshot, SnapshotError};
pub use sync::{SYNC_BYTES_MAX, SyncError};
pub use view::{ClusterView, Liveness, MemberView};
pub use wire::{DATAGRAM_BYTES_MAX, DatagramError};
