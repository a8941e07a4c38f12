//! The current time, as supplied by the I/O driver.

use std::time::{Duration, Instant};

/// The current monotonic and wall-clock time. This crate never reads a clock itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The monotonic time, for measuring durations.
    pub at: Instant,
    /// Milliseconds since the Unix epoch, for times that must survive a restart.
    pub unix_ms: u64,
}

impl Now {
    /// Converts a future instant to Unix milliseconds.
    pub(crate) fn unix_ms_at(&self, at: Instant) -> u64 {
        self.unix_ms
            + u64::try_from(at.saturating_duration_since(self.at).as_millis()).unwrap_or(u64::MAX / 2)
    }

    /// Converts Unix milliseconds to an instant. A time in the past becomes the current instant.
    pub(crate) fn instant_at(&self, unix_ms: u64) -> Instant {
        self.at + Duration::from_millis(unix_ms.saturating_sub(self.unix_ms).min(HORIZON_MS))
    }
}

/// The furthest time into the future that is converted to an `Instant`: ten years, which is longer than any
/// message is kept.
const HORIZON_MS: u64 = 10 * 365 * 24 * 60 * 60 * 1_000;
