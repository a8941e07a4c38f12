//! The timeout of a program or a container.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The time between SIGTERM and SIGKILL for a task that has no `stop-grace` from a job.
pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Returns the failure reason for a task that exceeded its timeout.
pub(crate) fn reason(timeout: Duration) -> String {
    format!("it exceeded its timeout of {timeout:?}, and was stopped")
}

/// Reads `CLOCK_BOOTTIME`, which all processes of a machine share, and which keeps counting during a suspend.
pub(crate) fn now_ms() -> u64 {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    milliseconds(Duration::try_from(clock_gettime(clock)).unwrap_or_default())
}

/// Converts an instant of this process to `CLOCK_BOOTTIME`.
pub(crate) fn boot_time_ms(at: Instant) -> u64 {
    // Read `CLOCK_BOOTTIME` first, so that a stall between the two readings makes the result earlier, never
    // later.
    let (now_ms, now) = (now_ms(), tokio::time::Instant::now().into_std());
    let (ahead, behind) = (at.saturating_duration_since(now), now.saturating_duration_since(at));
    now_ms.saturating_add(milliseconds(ahead)).saturating_sub(milliseconds(behind))
}

pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
