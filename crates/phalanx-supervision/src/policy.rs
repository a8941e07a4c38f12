//! A job's restart, lost-worker and update policies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest duration allowed in a policy. It keeps `Instant` arithmetic from overflowing.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

/// The error returned when a job's policy is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The named duration is longer than a year.
    #[error("{0} must not be longer than a year")]
    TooLong(&'static str),
    /// The initial restart backoff is longer than the maximum backoff.
    #[error("the initial restart backoff must not be longer than the maximum backoff")]
    PausesCrossed,
    /// The update policy has a `max_parallel` of 0.
    #[error("an update must be allowed to replace at least 1 instance at a time")]
    NothingInParallel,
}

/// Rejects a duration above `DURATION_MAX`. `what` names the setting in the error.
pub(crate) fn check_duration(what: &'static str, time: Duration) -> Result<(), PolicyError> {
    if time > DURATION_MAX { Err(PolicyError::TooLong(what)) } else { Ok(()) }
}

/// The outcomes after which an instance is restarted when its task ends *on its own*.
///
/// This setting does not apply to a task that is stopped from outside supervision, for example by its
/// worker's shutdown or by an operator. Its work is unfinished, so another attempt always follows, even with
/// [`Never`](Self::Never). A batch task must therefore tolerate being started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RestartWhen {
    /// Never restart a task that ended on its own. Attempts never overlap, and a draining worker is allowed
    /// to finish them.
    Never,
    /// Restart the task unless it succeeded.
    #[default]
    OnFailure,
    /// Restart the task after any outcome.
    Always,
}

/// Whether, when and how often an instance is restarted after its task ends on its own.
///
/// The backoff after the n-th consecutive failure is `pause_initial × 2^(n - 1)`, at most `pause_max`, plus
/// up to 25% of jitter. The backoff is reset by a success, and by an attempt that runs for longer than
/// `window`. A task that succeeded is restarted after `pause_initial`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// The outcomes that cause a restart.
    pub when: RestartWhen,
    /// The backoff before the first restart.
    pub pause_initial: Duration,
    /// The maximum backoff, before jitter is added.
    pub pause_max: Duration,
    /// The maximum number of restarts after failures in one window, or `None` for no limit. After a further
    /// failure, the instance stays `Failed` until it is retried or the task changes.
    pub restarts_max: Option<u32>,
    /// The length of the window in which `restarts_max` applies. A window begins with a failure.
    pub window: Duration,
}

impl Default for RestartPolicy {
    /// Restarts on failure without limit, with a backoff of 1 s to 5 min.
    fn default() -> Self {
        Self {
            when: RestartWhen::OnFailure,
            pause_initial: Duration::from_secs(1),
            pause_max: Duration::from_secs(300),
            restarts_max: None,
            window: Duration::from_secs(600),
        }
    }
}

impl RestartPolicy {
    pub(crate) fn check(&self) -> Result<(), PolicyError> {
        check_duration("the maximum restart backoff", self.pause_max)?;
        check_duration("the restart window", self.window)?;
        if self.pause_initial > self.pause_max { Err(PolicyError::PausesCrossed) } else { Ok(()) }
    }

    /// Returns the backoff after `failures` consecutive failures, before jitter is added.
    pub(crate) fn backoff(&self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(31);
        self.pause_initial.saturating_mul(1 << doublings).min(self.pause_max)
    }
}

/// The policy for an instance whose worker is lost. The cluster cannot reach the worker, but the task may
/// still be running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum LostPolicy {
    /// The instance stays assigned to the lost worker, and its task is picked up again when the worker
    /// returns. The instance is restarted only when its task has certainly ended, so losing a worker never
    /// causes two attempts to run at once.
    ///
    /// When an instance is moved to another worker, its old attempt keeps running until the new attempt is
    /// healthy.
    #[default]
    Keep,
    /// The worker stops the task after it has been without an owner for this long, or after no control node
    /// with a quorum has renewed the task's lease for this long plus 20 s. The instance is started
    /// elsewhere after the same time plus [`STOP_AFTER_MARGIN`](crate::STOP_AFTER_MARGIN). Two attempts
    /// therefore never overlap, provided that the worker's clock keeps running and the task can be stopped.
    /// Likewise, an instance that is moved to another worker is stopped before it starts there.
    StopAfter(Duration),
    /// The instance is started elsewhere after `lost_after`. If the worker is alive but unreachable, two
    /// attempts run until it reconnects, and then the older one is stopped.
    Replace {
        /// How long the worker must be lost before the instance is replaced.
        lost_after: Duration,
    },
}

impl LostPolicy {
    /// Returns the duration of [`StopAfter`](Self::StopAfter), or `None` for other policies. A task receives
    /// this duration only when it starts, so changing the duration causes the running tasks to be replaced.
    #[must_use]
    pub fn stop_after(self) -> Option<Duration> {
        match self {
            Self::StopAfter(after) => Some(after),
            Self::Keep | Self::Replace { .. } => None,
        }
    }

    pub(crate) fn check(self) -> Result<(), PolicyError> {
        match self {
            Self::Keep => Ok(()),
            Self::StopAfter(after) => check_duration("the delay before a lost worker stops the task", after),
            Self::Replace { lost_after } => {
                check_duration("the delay before a lost task is replaced", lost_after)
            }
        }
    }
}

/// The policy for rolling updates, and for moving instances off draining workers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatePolicy {
    /// The maximum number of instances that are replaced at the same time.
    pub max_parallel: u32,
    /// How long a new instance must run before it counts as healthy and the next one is replaced.
    pub healthy_after: Duration,
    /// The update pauses if no instance becomes healthy for this long.
    pub progress_deadline: Duration,
}

impl Default for UpdatePolicy {
    /// Replaces one instance at a time. A new instance counts as healthy after 10 s, and the progress
    /// deadline is ten minutes.
    fn default() -> Self {
        Self {
            max_parallel: 1,
            healthy_after: Duration::from_secs(10),
            progress_deadline: Duration::from_secs(600),
        }
    }
}

impl UpdatePolicy {
    pub(crate) fn check(&self) -> Result<(), PolicyError> {
        check_duration("the time until an instance counts as healthy", self.healthy_after)?;
        check_duration("the progress deadline", self.progress_deadline)?;
        if self.max_parallel == 0 { Err(PolicyError::NothingInParallel) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum() {
        let policy = RestartPolicy::default();
        let seconds: Vec<u64> = (1..=11).map(|failures| policy.backoff(failures).as_secs()).collect();
        assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        assert_eq!(policy.backoff(u32::MAX), policy.pause_max);
    }

    #[test]
    fn invalid_policies_are_rejected() {
        assert_eq!(
            LostPolicy::StopAfter(Duration::MAX).check(),
            Err(PolicyError::TooLong("the delay before a lost worker stops the task"))
        );
        let nothing = UpdatePolicy { max_parallel: 0, ..UpdatePolicy::default() };
        assert_eq!(nothing.check(), Err(PolicyError::NothingInParallel));
        let crossed = RestartPolicy { pause_initial: Duration::from_secs(301), ..RestartPolicy::default() };
        assert_eq!(crossed.check(), Err(PolicyError::PausesCrossed));
    }
}
