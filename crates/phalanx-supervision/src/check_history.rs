//! The results of one attempt's health checks, as its worker has reported them.

use std::time::{Duration, Instant};

/// The interval between two queries for the health of one task.
pub const HEALTH_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct CheckHistory {
    /// The start of the current run of healthy reports, or `None` if the last report was not healthy.
    pub(crate) since: Option<Instant>,
    /// When the next health query is due.
    pub(crate) next_query_at: Option<Instant>,
    /// Whether a health query is in flight.
    pub(crate) is_in_flight: bool,
}

impl CheckHistory {
    /// Records the result of a health query. The caller treats a missing result as unhealthy.
    pub(crate) fn record(&mut self, now: Instant, is_healthy: bool) {
        self.since = if is_healthy { self.since.or(Some(now)) } else { None };
        (self.next_query_at, self.is_in_flight) = (Some(now + HEALTH_PAUSE), false);
    }
}
