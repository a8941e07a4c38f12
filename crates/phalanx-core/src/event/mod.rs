//! Cluster events as one node observes them, and the log that buffers them for subscribers.
//!
//! News, the messages that control nodes broadcast, is implemented in `phalanx-node-core`.

pub(crate) mod event_log;
pub(crate) mod events;
pub(crate) mod partition;
mod recorder;
