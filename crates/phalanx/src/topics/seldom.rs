//! Rate-limits log messages for events that can occur thousands of times per second. They are logged once a
//! minute, with a count.

use tokio::time::{Duration, Instant};

/// The minimum interval between two log messages.
const PAUSE: Duration = Duration::from_secs(60);

/// Counts the occurrences of an event between two log messages.
#[derive(Debug, Default)]
pub(super) struct Seldom {
    told_at: Option<Instant>,
    count: u64,
}

impl Seldom {
    /// Records an occurrence. If a message is due, returns the number of occurrences since the last one.
    pub(super) fn again(&mut self) -> Option<u64> {
        self.count += 1;
        let now = Instant::now();
        if self.told_at.is_some_and(|at| now < at + PAUSE) {
            return None;
        }
        self.told_at = Some(now);
        Some(std::mem::take(&mut self.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_happens_often_is_told_once_a_minute_with_its_count() {
        let mut refused = Seldom::default();
        assert_eq!([refused.again(), refused.again(), refused.again()], [Some(1), None, None]);
        tokio::time::advance(PAUSE).await;
        assert_eq!([refused.again(), refused.again()], [Some(3), None]);
    }
}
