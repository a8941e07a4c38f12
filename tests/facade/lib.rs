//! Implements every trait that `phalanx` exports, in a package that depends on no other Phalanx crate. This
//! fails to compile if a signature uses a type that `phalanx` does not export.
//!
//! `alone.rs` runs a cluster on these implementations.

#![allow(missing_debug_implementations, reason = "only tests use these types")]

mod environment;
mod network;
mod spans;
mod work;

pub use environment::{Clock, FixedResolver, Load, MapStore, OwnerLog, Peers, Random, Threads};
pub use network::Sockets;
pub use spans::Spans;
pub use work::{Double, Doubler, EventLog};
