//! The timeout of a program or a container.

use std::time::Duration;

/// The time between SIGTERM and SIGKILL for a task that has no `stop-grace` from a job.
pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Returns the failure reason for a task that exceeded its timeout.
pub(crate) fn reason(timeout: Duration) -> String {
    format!("it exceeded its timeout of {timeout:?}, and was stopped")
}

pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
