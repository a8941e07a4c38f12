//! Decides from a sequence of check results whether a program is unhealthy. Performs no I/O and reads no
//! clock.

use std::time::{Duration, Instant};

use super::{HealthCheck, Probe};

/// The check interval during the start period, until the first success. Short, so that readiness is noticed
/// quickly.
const STARTING_EVERY: Duration = Duration::from_secs(1);

/// The maximum number of characters of a failure message to report.
const ANSWER_MAX: usize = 100;

/// The state of one program's health checks.
#[derive(Debug)]
pub(crate) struct Course {
    check: HealthCheck,
    /// The end of the start period. Earlier failures do not count unless a check has passed.
    lenient_until: Instant,
    has_passed: bool,
    failures: u32,
}

impl Course {
    pub(crate) fn new(check: HealthCheck, now: Instant) -> Self {
        Self { lenient_until: now + check.start_period, check, has_passed: false, failures: 0 }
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
    pub(crate) fn pause(&self, now: Instant) -> Duration {
        if self.is_lenient(now) { self.check.every.min(STARTING_EVERY) } else { self.check.every }
    }

    /// Records the result of a check. Returns the reason if the task must now fail.
    pub(crate) fn handle(&mut self, now: Instant, answer: Result<(), String>) -> Option<String> {
        let Err(answer) = answer else {
            (self.has_passed, self.failures) = (true, 0);
            return None;
        };
        if self.is_lenient(now) {
            return None;
        }
        self.failures += 1;
        let answer: String = answer.chars().take(ANSWER_MAX).collect();
        let times = if self.failures == 1 { "once" } else { &format!("{} times in a row", self.failures) };
        (self.failures >= self.check.failures_max)
            .then(|| format!("its health check ({}) has failed {times}: {answer}", self.check.probe))
    }

    fn is_lenient(&self, now: Instant) -> bool {
        !self.has_passed && now < self.lenient_until
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test may begin whenever it likes")]
mod tests {
    use super::*;

    fn course() -> (Course, Instant) {
        let now = Instant::now();
        (Course::new(HealthCheck::new(Probe::Port(80)), now), now)
    }

    fn refused() -> Result<(), String> {
        Err("refused".to_owned())
    }

    #[test]
    fn so_many_failures_in_a_row_end_it() {
        let (mut course, start) = course();
        assert_eq!(course.handle(start, Ok(())), None);
        for _ in 0..3 {
            assert_eq!(course.handle(start, refused()), None);
            assert_eq!(course.handle(start, refused()), None);
            assert_eq!(course.handle(start, Ok(())), None, "a success resets the count");
        }
        assert_eq!(course.handle(start, refused()), None);
        assert_eq!(course.handle(start, refused()), None);
        let why = "its health check (port 80) has failed 3 times in a row: refused";
        assert_eq!(course.handle(start, refused()).as_deref(), Some(why));
    }

    #[test]
    fn failures_do_not_count_while_it_starts() {
        let (mut course, start) = course();
        let at = |seconds| start + Duration::from_secs(seconds);
        for second in 0..30 {
            assert_eq!(course.pause(at(second)), STARTING_EVERY);
            assert_eq!(course.handle(at(second), refused()), None);
        }
        assert_eq!(course.pause(at(30)), Duration::from_secs(10));
        assert_eq!(course.handle(at(30), refused()), None);
        assert_eq!(course.handle(at(40), refused()), None);
        assert!(course.handle(at(50), refused()).is_some());
    }

    #[test]
    fn an_answer_without_an_end_is_cut() {
        let (mut course, start) = course();
        course.check.failures_max = 1;
        course.handle(start, Ok(()));
        let why = course.handle(start, Err("ä".repeat(9_999))).unwrap();
        assert!(why.len() < 300 && why.contains("has failed once: ä"), "{why}");
    }
}
