//! Waits, free ports and child processes for tests. This package depends on no Phalanx crate, so the tests of
//! every crate can use it.

mod port;
mod process;
mod wait;

pub use port::free_port;
pub use process::Process;
pub use wait::{Outcome, eventually, poll, within};
#[cfg(feature = "tokio")]
pub use wait::{poll_async, until};
