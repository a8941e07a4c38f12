//! Paginated event queries, for operators who read from several nodes. Each query has a cursor, and each page
//! has the next one.

use phalanx::Boot;
use serde::{Deserialize, Serialize};

use crate::ToldEvent;

/// A query for a node's events. The default selects all events that the node retains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsAsked {
    /// The cursor: only events with a higher number are returned. Use 0 for all.
    pub after: u64,
    /// If set, only events of at most this age in milliseconds are returned, by the node's clock.
    pub within_ms: Option<u64>,
    /// If set, only this many of the newest matching events are returned.
    pub newest: Option<u32>,
    /// How long to wait for a new event if none matches, in milliseconds. Capped at 30 seconds.
    pub wait_ms: u32,
}

/// One page of a node's events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventPage {
    /// The node that reported the events.
    pub node: Boot,
    /// The events, oldest first.
    pub events: Vec<ToldEvent>,
    /// The number of the last event that was scanned. Pass it as [`EventsAsked::after`] to get the next page.
    pub through: u64,
    /// Whether the page is full, so that more events may be available without waiting.
    pub more: bool,
}
