//! A subscription's progress through its retained messages.

use phalanx_topics::{Filter, Qos, RetainedPlace};

/// A cursor that yields a subscription's retained messages one by one, as fast as the client reads them.
#[derive(Debug)]
pub(super) struct Cursor {
    /// The topic filters that still have to be searched for retained messages, narrowed to the topics that
    /// the client may read. The last filter is searched first, and is removed when it has no more matches.
    pub(super) topics: Vec<Filter>,
    pub(super) qos: Qos,
    /// The Subscription Identifier, if the client set one.
    pub(super) id: Option<u32>,
    pub(super) place: RetainedPlace,
}
