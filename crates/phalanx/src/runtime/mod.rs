//! What a node runs on: threads, the parts that a program may replace, the store, and what is written to it.
//!
//! Every other part of a node may use what is here; nothing here uses them. So a [`notice`] is here too: any part tells people by one
//! what to see to.

pub(crate) mod bulk_thread;
pub(crate) mod ending;
pub(crate) mod environment;
pub(crate) mod meter;
pub(crate) mod node_thread;
pub(crate) mod notice;
pub(crate) mod own_thread;
pub(crate) mod spawn;
pub(crate) mod store;
pub(crate) mod stored;
pub(crate) mod stored_drain;
pub(crate) mod storing;
pub(crate) mod tally;
pub(crate) mod timer;
pub(crate) mod user_threads;
