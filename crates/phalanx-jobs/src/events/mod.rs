//! Both ends of a task's event log. The worker's [`Outbox`] keeps unacknowledged events, and the control
//! node's [`Cursor`] tracks which events have been handled.
//!
//! A sequence number is acknowledged only after the control node's handler has returned. After a lost link
//! the worker resends all unacknowledged events, and the cursor drops those that were already handled. No
//! event is lost silently: events that did not fit in the outbox are reported as a gap with its bounds.

mod cursor;
mod log;
mod outbox;
mod window;

pub use cursor::{Cursor, Received};
pub use log::{Entry, Log};
pub use outbox::{EVENTS_IN_FLIGHT_BYTES_MAX, EVENTS_IN_FLIGHT_MAX, LOGS_MAX, Outbox};
pub(crate) use window::{Credit, OpenCommand, SendBudget, SendWindow};
