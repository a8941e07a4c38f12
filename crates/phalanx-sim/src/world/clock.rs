//! The clocks of a simulation: a monotonic clock that all nodes share, and a wall clock per machine, which
//! can jump.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use phalanx::WallClock;
use tokio::time::Instant;

/// The wall-clock time at the start of a simulation (1 January 2026), in milliseconds since the Unix epoch.
const BEGIN_UNIX_MS: u64 = 1_767_225_600_000;

/// The monotonic clock of a simulation, which measures the time since its start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    begin: Instant,
}

impl Clock {
    /// Returns a clock that starts now.
    pub(crate) fn start() -> Self {
        Self { begin: Instant::now() }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.begin.elapsed()
    }

    pub(crate) fn at(&self, elapsed: Duration) -> Instant {
        self.begin + elapsed
    }
}

/// The wall clock of one machine.
#[derive(Debug)]
pub(crate) struct SimWallClock {
    clock: Clock,
    ahead_ms: AtomicI64,
}

impl SimWallClock {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, ahead_ms: AtomicI64::new(0) }
    }

    /// Sets the clock's offset from the true time. A negative offset sets the clock back.
    pub(crate) fn jump(&self, ahead_ms: i64) {
        self.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }
}

impl WallClock for SimWallClock {
    fn unix_ms(&self) -> u64 {
        let elapsed_ms = u64::try_from(self.clock.elapsed().as_millis()).unwrap_or(u64::MAX);
        let now = BEGIN_UNIX_MS.saturating_add(elapsed_ms);
        now.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }
}
