#![doc = include_str!("../README.md")]
//!
//! This crate only constructs, validates, formats and parses these types, so that every other crate can
//! depend on it.

mod address;
mod address_list;
#[doc(hidden)]
pub mod anchor;
#[cfg(feature = "rustls")]
#[doc(hidden)]
pub mod crypto;
mod entropy;
#[doc(hidden)]
pub mod extensions;
#[doc(hidden)]
pub mod fields;
#[doc(hidden)]
pub mod hex;
mod host;
mod id;
mod item;
mod label_text;
mod labels;
mod lane;
mod mutant;
mod opaque_debug;
mod owner;
#[doc(hidden)]
pub mod release;
mod resources;
mod roster;
mod saved_text;
mod seal;
#[doc(hidden)]
#[allow(missing_debug_implementations, reason = "entries and iterators are never printed")]
pub mod sorted;
mod spawn;
mod status;
mod time_span;
mod trace_parent;
mod transport_kind;
mod usage;

pub use address::{Address, AddressError};
pub use address_list::{AddressList, AddressListError};
pub use entropy::Entropy;
pub use host::{DnsName, Host, HostError};
pub use id::{Boot, Fence, Generation, NodeId, NodeIdError};
pub use item::{Item, ItemError, ItemPart};
pub use labels::{Labels, LabelsError};
pub use lane::Lane;
pub use mutant::is_planted;
pub use owner::{Move, Owner, Partition};
pub use resources::{Resources, ResourcesError};
pub use roster::{RosterEntry, RosterState, RosterVersion, RosterView};
pub use saved_text::{SavedTextError, saved_text};
pub use seal::{ClusterSeal, SEAL_BYTES};
pub use spawn::{Spawn, Threads, Work};
pub use status::{NodeStatus, Role};
pub use time_span::{TimeSpan, TimeSpanError};
pub use trace_parent::{TraceParent, TraceParentError};
pub use transport_kind::TransportKind;
pub use usage::Usage;
