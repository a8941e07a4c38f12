//! Waits, free ports, child processes, agents and virtual networks for tests. This package depends on no
//! Phalanx crate, so the tests of every crate can use it.

#![allow(missing_debug_implementations, reason = "only tests use these types")]

mod agent;
#[cfg(all(feature = "tokio", unix))]
pub mod docker;
mod network;
mod output;
mod port;
mod process;
pub mod vectors;
mod wait;

pub use agent::{Agent, Launcher};
pub use network::{Host, Namespace, Network};
pub use output::{CommandOutput, shell};
pub use port::free_port;
pub use process::Process;
pub use wait::{Outcome, eventually, poll, within};
#[cfg(feature = "tokio")]
pub use wait::{poll_async, until};
