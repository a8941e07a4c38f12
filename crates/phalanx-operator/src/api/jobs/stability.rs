//! Decides when the tasks of a job have been healthy for long enough to end a `--wait`.

use std::time::Duration;

use phalanx::Tag;
use phalanx_base::sorted::SortedSet;
use tokio::time::Instant;

/// The age at which a poll no longer shows that the job is healthy.
const POLL_AGE_MAX: Duration = Duration::from_secs(3);

/// The result of one poll of a job.
pub(super) struct Sample {
    /// The running attempts, or `None` unless the job runs as specified and passes its health checks.
    pub(super) ready: Option<SortedSet<Tag>>,
    pub(super) fails_check: bool,
    /// The sum of the instances' failure counts.
    pub(super) failures: u64,
    pub(super) healthy_after: Duration,
}

/// The health history of a job during one wait.
#[derive(Default)]
pub(super) struct Stability {
    /// The attempts that were ready at the last poll, and when they will have been so for `healthy-after`.
    watched: Option<(SortedSet<Tag>, Instant)>,
    /// The time of the last poll, if its attempts were also ready at the poll before. A program that fails
    /// immediately also runs for a moment, so one poll is never enough.
    confirmed_at: Option<Instant>,
    failures: Option<u64>,
    has_failed_check: bool,
    has_relapsed: bool,
}

impl Stability {
    /// Records a poll, and returns whether the job is stable. `run_time` yields the age of the newest task. That
    /// time counts as healthy unless a check was seen to fail, so an unchanged or updated job is not watched again.
    pub(super) async fn record(&mut self, sample: Sample, run_time: impl Future<Output = Duration>) -> bool {
        let before = self.watched.take();
        self.confirmed_at = None;
        self.has_failed_check |= sample.fails_check;
        self.has_relapsed |= self.failures.replace(sample.failures).is_some_and(|old| old < sample.failures);
        match (sample.ready, before) {
            (Some(attempts), _) if attempts.is_empty() => return true,
            (Some(attempts), Some((watched, due))) if attempts.is_subset(&watched) => {
                (self.watched, self.confirmed_at) = (Some((attempts, due)), Some(Instant::now()));
            }
            (Some(attempts), _) => {
                let elapsed = if self.has_failed_check { Duration::ZERO } else { run_time.await };
                self.watched =
                    Some((attempts, Instant::now() + sample.healthy_after.saturating_sub(elapsed)));
            }
            (None, before) => self.has_relapsed |= before.is_some(),
        }
        self.confirmed_at.is_some() && !self.is_too_early()
    }

    /// Returns whether the job is ready, but has not been so for `healthy-after`.
    pub(super) fn is_too_early(&self) -> bool {
        self.watched.as_ref().is_some_and(|(_, due)| Instant::now() < *due)
    }

    /// Returns whether the job is ready now, and has neither crashed nor become unhealthy during the wait.
    pub(super) fn is_healthy_so_far(&self) -> bool {
        !self.has_relapsed && self.confirmed_at.is_some_and(|at| Instant::now() < at + POLL_AGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use phalanx::{Attempt, InstanceName};

    use super::*;

    /// Polls once a second with a `healthy-after` of 3 s. A digit is a ready task after that many failures, `u` a
    /// failed check, and `-` no response. Returns whether the job is stable, and whether it is healthy so far.
    async fn verdict(polls: &str, run_seconds: u64) -> (bool, bool) {
        let (mut stability, mut is_stable) = (Stability::default(), false);
        for poll in polls.chars() {
            tokio::time::advance(Duration::from_secs(1)).await;
            let tag = |index| Tag {
                job: "web".parse().unwrap(),
                instance: InstanceName::Index(index),
                attempt: Attempt::FIRST,
            };
            let sample = Sample {
                ready: poll.to_digit(10).map(|index| [tag(index)].into()),
                fails_check: poll == 'u',
                failures: poll.to_digit(10).unwrap_or(0).into(),
                healthy_after: Duration::from_secs(3),
            };
            if poll != '-' {
                is_stable = stability.record(sample, async { Duration::from_secs(run_seconds) }).await;
            }
        }
        (is_stable, stability.is_healthy_so_far())
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_must_stay_healthy() {
        for (polls, run_seconds, expected) in [
            ("000", 0, (false, true)),
            ("0000", 0, (true, true)),
            ("001122", 0, (false, false)),
            ("001111", 0, (true, false)),
            ("00u00", 0, (false, false)),
            ("00---", 0, (false, false)),
            ("0", 60, (false, false)),
            ("00", 60, (true, true)),
            ("u00", 60, (false, true)),
        ] {
            assert_eq!(verdict(polls, run_seconds).await, expected, "{polls}");
        }
    }
}
