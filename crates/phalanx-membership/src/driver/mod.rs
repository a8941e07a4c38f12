//! Runs a [`Membership`](crate::Membership) over a [`DatagramSocket`]: one task owns the core, callers hold a [`MembershipHandle`].
//!
//! [`drive`] spawns no task. It returns a future that the application must run.

mod handle;
mod shell;
mod socket;

pub use handle::{Events, MembershipHandle, RemoveFailed, Stopped};
pub use shell::drive;
pub use socket::{DatagramSocket, Incoming};
