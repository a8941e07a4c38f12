//! A node's runtime: its threads, the replaceable environment, and the store with its write queue.
//!
//! All other modules may depend on this one, and it depends on none of them. That is why [`notice`] is here:
//! any component can report a condition to operators with it.

pub(crate) mod bulk_thread;
pub(crate) mod caller_spawn;
pub(crate) mod dedicated_thread;
pub(crate) mod environment;
pub(crate) mod meter;
pub(crate) mod node_thread;
pub(crate) mod notice;
pub(crate) mod shutdown;
pub(crate) mod spawn;
pub(crate) mod store;
pub(crate) mod store_writer;
pub(crate) mod stored;
pub(crate) mod tally;
pub(crate) mod timer;
pub(crate) mod user_threads;
