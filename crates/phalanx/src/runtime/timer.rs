//! Timers for the optional deadlines that state machines return.

use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

/// Sleeps until `at`, or forever if it is `None`.
pub(crate) async fn until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// A reusable timer for loops with hundreds of thousands of iterations per second. Creating and dropping a
/// timer each take a lock.
pub(crate) struct Alarm(Pin<Box<Sleep>>);

impl Alarm {
    /// Creates an alarm whose initial deadline is now.
    pub(crate) fn new() -> Self {
        Self(Box::pin(sleep_until(Instant::now())))
    }

    /// Sleeps until `at`, or forever if it is `None`. May wake up early. Cancellation safe.
    pub(crate) async fn rings(&mut self, at: Option<Instant>) {
        let Some(at) = at else { return std::future::pending().await };
        // One early wake-up is cheaper than resetting the timer every time.
        if self.0.is_elapsed() || at < self.0.deadline() {
            self.0.as_mut().reset(at);
        }
        self.0.as_mut().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Duration, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_alarm_rings_never_too_late_and_once_too_early_at_most() {
        let (mut alarm, start) = (Alarm::new(), Instant::now());
        for (set, wanted) in [(3, 3), (9, 5), (6, 9), (30, 20)] {
            let at = |seconds| Some(start + Duration::from_secs(seconds));
            // Set the deadline without waiting for it.
            let _ = timeout(Duration::ZERO, alarm.rings(at(set))).await;
            let mut rings = 0;
            while Some(Instant::now()) < at(wanted) {
                alarm.rings(at(wanted)).await;
                rings += 1;
            }
            let late = Instant::now() - start - Duration::from_secs(wanted);
            assert!(late < Duration::from_millis(5) && rings <= 2, "{wanted}: {late:?}, {rings}");
        }
        assert!(timeout(Duration::from_secs(60), alarm.rings(None)).await.is_err());
    }
}
