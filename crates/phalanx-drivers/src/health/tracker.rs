//! Decides from a sequence of check results whether a program is unhealthy. Performs no I/O and reads no
//! clock.

use std::time::{Duration, Instant};

use super::{HealthCheck, Probe};

/// The check interval during the start period, until the first success. Short, so that readiness is noticed
/// quickly.
const STARTUP_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of characters of a failure message to report.
const MESSAGE_CHARS_MAX: usize = 100;

/// The state of one program's health checks.
#[derive(Debug)]
pub(crate) struct HealthTracker {
    check: HealthCheck,
    /// The end of the start period. A check that fails before this time is ignored, unless an earlier check
    /// has passed.
    start_period_end: Instant,
    has_passed: bool,
    failures: u32,
}

impl HealthTracker {
    pub(crate) fn new(check: HealthCheck, now: Instant) -> Self {
        Self { start_period_end: now + check.start_period, check, has_passed: false, failures: 0 }
    }

    /// Returns the probe to run.
    pub(crate) fn probe(&self) -> &Probe {
        &self.check.probe
    }

    /// Returns the timeout of one check.
    pub(crate) fn timeout(&self) -> Duration {
        self.check.timeout
    }

    /// Returns the delay before the next check.
    pub(crate) fn next_delay(&self, now: Instant) -> Duration {
        if self.is_starting(now) { self.check.every.min(STARTUP_INTERVAL) } else { self.check.every }
    }

    /// Records the result of a check. Returns the reason if the task must now fail, for [`explain_failure`].
    ///
    /// [`explain_failure`]: crate::explain::explain_failure
    pub(crate) fn handle(&mut self, now: Instant, result: Result<(), String>) -> Option<String> {
        let Err(result) = result else {
            (self.has_passed, self.failures) = (true, 0);
            return None;
        };
        if self.is_starting(now) {
            return None;
        }
        self.failures += 1;
        let result: String = result.chars().take(MESSAGE_CHARS_MAX).collect();
        let times = if self.failures == 1 { "once" } else { &format!("{} times in a row", self.failures) };
        (self.failures >= self.check.failures_max).then(|| match &self.check.probe {
            // Every operator can read the first line. The command and its output may contain passwords.
            Probe::Command(_) => {
                format!("its health check command has failed {times}\nthe last health check: {result}")
            }
            probe => format!("its health check ({probe}) has failed {times}: {result}"),
        })
    }

    fn is_starting(&self, now: Instant) -> bool {
        !self.has_passed && now < self.start_period_end
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test may begin whenever it likes")]
mod tests {
    use super::*;

    fn new_tracker() -> (HealthTracker, Instant) {
        let now = Instant::now();
        (HealthTracker::new(HealthCheck::new(Probe::Port(80)), now), now)
    }

    fn refused() -> Result<(), String> {
        Err("refused".to_owned())
    }

    #[test]
    fn consecutive_failures_fail_the_task() {
        let (mut tracker, start) = new_tracker();
        assert_eq!(tracker.handle(start, Ok(())), None);
        for _ in 0..3 {
            assert_eq!(tracker.handle(start, refused()), None);
            assert_eq!(tracker.handle(start, refused()), None);
            assert_eq!(tracker.handle(start, Ok(())), None, "a success resets the count");
        }
        assert_eq!(tracker.handle(start, refused()), None);
        assert_eq!(tracker.handle(start, refused()), None);
        let why = "its health check (port 80) has failed 3 times in a row: refused";
        assert_eq!(tracker.handle(start, refused()).as_deref(), Some(why));
    }

    #[test]
    fn failures_in_start_period_do_not_count() {
        let (mut tracker, start) = new_tracker();
        let at = |seconds| start + Duration::from_secs(seconds);
        for second in 0..30 {
            assert_eq!(tracker.next_delay(at(second)), STARTUP_INTERVAL);
            assert_eq!(tracker.handle(at(second), refused()), None);
        }
        assert_eq!(tracker.next_delay(at(30)), Duration::from_secs(10));
        assert_eq!(tracker.handle(at(30), refused()), None);
        assert_eq!(tracker.handle(at(40), refused()), None);
        assert!(tracker.handle(at(50), refused()).is_some());
    }

    #[test]
    fn long_failure_message_is_truncated() {
        let (mut tracker, start) = new_tracker();
        tracker.check.failures_max = 1;
        tracker.handle(start, Ok(()));
        let why = tracker.handle(start, Err("ä".repeat(9_999))).unwrap();
        assert!(why.len() < 300 && why.contains("has failed once: ä"), "{why}");
    }
}
