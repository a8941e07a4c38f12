//! The wake-up timer of an I/O driver.

use std::future::pending;
use std::pin::Pin;
use std::time::Instant;

use tokio::time::{Sleep, sleep_until};

/// A timer that wakes an I/O driver no later than the time that its state machines ask for.
///
/// The state machines ask to be woken at every call's deadline, but few deadlines expire. The timer is
/// therefore only ever moved earlier, and is never cancelled. A driver that is woken needlessly sets the
/// timer again.
#[derive(Default)]
pub(super) struct Alarm {
    /// The tokio timer, created on first use.
    sleep: Option<Pin<Box<Sleep>>>,
    at: Option<Instant>,
}

impl Alarm {
    /// Moves the timer to `wanted` if that is earlier than the current setting.
    pub(super) fn set(&mut self, wanted: Option<Instant>) {
        let Some(wanted) = wanted.filter(|wanted| self.at.is_none_or(|at| *wanted < at)) else { return };
        self.at = Some(wanted);
        match &mut self.sleep {
            Some(sleep) => sleep.as_mut().reset(wanted.into()),
            None => self.sleep = Some(Box::pin(sleep_until(wanted.into()))),
        }
    }

    /// Waits until the timer expires, or forever if it is not set. Cancellation safe.
    pub(super) async fn wait(&mut self) {
        match &mut self.sleep {
            Some(sleep) if self.at.is_some() => sleep.as_mut().await,
            _ => pending().await,
        }
        self.at = None;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;
    use crate::driver::now;

    #[tokio::test(start_paused = true)]
    async fn fires_at_earliest_time_and_can_be_rearmed() {
        let start = now();
        let seconds = Duration::from_secs;
        let mut alarm = Alarm::default();
        assert!(alarm.wait().now_or_never().is_none(), "an unset alarm does not fire");
        alarm.set(Some(start + seconds(9)));
        alarm.set(Some(start + seconds(3)));
        alarm.set(Some(start + seconds(5)));
        alarm.wait().await;
        assert_eq!(now(), start + seconds(3));
        assert!(alarm.wait().now_or_never().is_none(), "the alarm fires only once");
        alarm.set(Some(start + seconds(5)));
        advance(seconds(1)).await;
        assert!(alarm.wait().now_or_never().is_none());
        // Setting `None` does not cancel the alarm.
        alarm.set(None);
        alarm.wait().await;
        assert_eq!(now(), start + seconds(5));
    }
}
