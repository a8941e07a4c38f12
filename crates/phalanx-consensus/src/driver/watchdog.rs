//! Detects a disk that has stopped responding, without waiting for that disk.

use std::time::Duration;

use tokio::time::Instant;

/// How long writes may be pending without one of them completing.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(5);

/// The number of completed writes while others are pending, and since when it has been the same.
#[derive(Default)]
pub(super) struct Watchdog(Option<(u64, Instant)>);

impl Watchdog {
    /// Takes a sample, and returns whether the disk hangs. `completed` is `None` if no write is pending.
    pub(super) fn is_hung(&mut self, completed: Option<u64>, now: Instant) -> bool {
        self.0 = completed.map(|count| self.0.filter(|(before, _)| *before == count).unwrap_or((count, now)));
        self.0.is_some_and(|(_, since)| now >= since + HUNG_AFTER)
    }
}
