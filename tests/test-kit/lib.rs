//! Waits, free ports, captured logs, child processes, agents and virtual networks for tests. This package depends
//! on no Phalanx crate, so the tests of every crate can use it.

#![allow(missing_debug_implementations, reason = "only tests use these types")]

mod agent;
mod directory;
#[cfg(all(feature = "tokio", unix))]
pub mod docker;
mod isolation;
#[cfg(feature = "logs")]
mod logs;
mod network;
mod output;
mod port;
mod process;
pub mod vectors;
mod wait;
mod watchdog;

pub use agent::{Agent, Launcher};
pub use directory::TestDirectory;
pub use isolation::{raise_open_file_limit, rerun_in_own_process, set_home, write_executable};
#[cfg(feature = "logs")]
pub use logs::Logs;
pub use network::{Host, Namespace, Network};
pub use output::{CommandOutput, TimedCommand, shell};
pub use port::{free_port, wait_until_unbound};
pub use process::Process;
pub use wait::{Outcome, TIMEOUT, TimedReader, blocking, eventually, poll, within};
#[cfg(feature = "tokio")]
pub use wait::{poll_async, soon, until};
pub use watchdog::start_watchdog;
