//! Runs a [`Membership`](crate::Membership) over a [`DatagramSocket`]: one task owns the core, callers hold a [`MembershipHandle`].
//!
//! [`drive`] spawns no task. It returns a future that the application must run.

mod event_loop;
mod handle;
mod socket;

pub use event_loop::drive;
pub use handle::{Events, MembershipHandle, RemoveFailed, Stopped};
pub use socket::{DatagramSocket, Incoming};
