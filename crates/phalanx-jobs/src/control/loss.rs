//! The loss of a proxy's link to its worker, and how long the proxy is kept afterward.

use std::time::{Duration, Instant};

use crate::config::LOST_PROXY_KEPT;

/// How long this node waits for a worker after it has closed the worker's link to force a reconnect. Calls to
/// the worker wait during that time.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A record that the link to a worker was lost.
#[derive(Debug, Clone, Copy)]
pub(super) struct Loss {
    pub(super) at: Instant,
    /// Whether the worker is missing: it was hosted here, did not announce that it would stop, and has not been
    /// found on another control node.
    pub(super) is_missed: bool,
    /// Whether this node recently closed the link to make the worker reconnect.
    pub(super) is_reconnecting: bool,
}

impl Loss {
    /// Returns the deadline for the worker to reconnect, if it is expected to.
    pub(super) fn reconnect_deadline(self) -> Option<Instant> {
        self.is_reconnecting.then(|| self.at + RECONNECT_TIMEOUT)
    }

    /// Returns the time until which the control node keeps the worker's proxy, in case the worker reconnects.
    pub(super) fn kept_until(self) -> Instant {
        self.at + LOST_PROXY_KEPT
    }
}
