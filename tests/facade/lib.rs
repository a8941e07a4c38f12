//! Implements every trait that `phalanx` exports, in a package that depends on no other Phalanx crate. This
//! fails to compile if a signature uses a type that `phalanx` does not export.
//!
//! `alone.rs` runs a cluster on these implementations.

mod network;
mod spans;
mod work;
mod world;

pub use network::Sockets;
pub use spans::Spans;
pub use work::{Double, Doubler, Heard};
pub use world::{Bits, Census, Clock, Load, Names, Peers, Shelf, Threads};
