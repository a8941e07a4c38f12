//! Timers for the optional deadlines that state machines return.

use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

/// Sleeps until `at`, or forever if it is `None`.
pub async fn until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// A reusable timer for loops with hundreds of thousands of iterations per second. It avoids the lock that
/// tokio takes each time a timer is created or dropped.
pub struct Alarm(Pin<Box<Sleep>>);

phalanx_base::opaque_debug!(Alarm);

impl Default for Alarm {
    /// Creates an alarm whose initial deadline is now.
    fn default() -> Self {
        Self(Box::pin(sleep_until(Instant::now())))
    }
}

impl Alarm {
    /// Sleeps until `at`, or forever if it is `None`. May wake up early. Cancellation safe.
    pub async fn wait(&mut self, at: Option<Instant>) {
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
    async fn alarm_is_never_late_and_early_at_most_once() {
        let (mut alarm, start) = (Alarm::default(), Instant::now());
        for (set, wanted) in [(3, 3), (9, 5), (6, 9), (30, 20)] {
            let at = |seconds| Some(start + Duration::from_secs(seconds));
            // Set the deadline without waiting for it.
            let _ = timeout(Duration::ZERO, alarm.wait(at(set))).await;
            let mut wakeups = 0;
            while Some(Instant::now()) < at(wanted) {
                alarm.wait(at(wanted)).await;
                wakeups += 1;
            }
            let late = Instant::now() - start - Duration::from_secs(wanted);
            assert!(late < Duration::from_millis(5) && wakeups <= 2, "{wanted}: {late:?}, {wakeups}");
        }
        assert!(timeout(Duration::from_secs(60), alarm.wait(None)).await.is_err());
    }
}
