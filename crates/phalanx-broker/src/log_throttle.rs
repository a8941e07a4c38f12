//! Rate-limits log messages for events that can occur thousands of times per second. They are logged once a
//! minute, with a count.

use tokio::time::{Duration, Instant};

/// The minimum interval between two log messages.
const INTERVAL: Duration = Duration::from_secs(60);

/// Counts the occurrences of an event between two log messages.
#[derive(Debug, Default)]
pub(super) struct LogThrottle {
    logged_at: Option<Instant>,
    count: u64,
}

impl LogThrottle {
    /// Records an occurrence. If a message is due, returns the number of occurrences since the last one.
    pub(super) fn record(&mut self) -> Option<u64> {
        self.count += 1;
        let now = Instant::now();
        if self.logged_at.is_some_and(|at| now < at + INTERVAL) {
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn frequent_event_is_logged_once_a_minute_with_count() {
        let mut refused = LogThrottle::default();
        assert_eq!([refused.record(), refused.record(), refused.record()], [Some(1), None, None]);
        tokio::time::advance(INTERVAL).await;
        assert_eq!([refused.record(), refused.record()], [Some(3), None]);
    }
}
