//! A subscription's progress through its retained messages.

use phalanx_topics::{Filter, Qos, RetainedPlace};

/// A cursor that yields a subscription's retained messages one by one, as fast as the client reads them.
#[derive(Debug)]
pub(super) struct Cursor {
    /// The remaining filters to search, narrowed to the topics that the client may read. The last one is
    /// current and is popped when it is exhausted.
    pub(super) topics: Vec<Filter>,
    pub(super) qos: Qos,
    /// The Subscription Identifier, if the client set one.
    pub(super) id: Option<u32>,
    pub(super) place: RetainedPlace,
}
