//! The fencing token of an attempt, and the messages with which a control node grants a lease to an attempt
//! that has [`OnDisconnect::StopAfter`](crate::wire::OnDisconnect::StopAfter).
//!
//! A grant names the time on the worker's own clock from which the lease counts, so a grant that is delayed
//! does not last longer. The module `leases` of `phalanx-orchestrator` has the safety argument.

use std::time::Duration;

use phalanx_base::Generation;
use serde::{Deserialize, Serialize};

use crate::extensions::Extension;

/// How much longer than `stop-after` a lease lasts. This covers the renewal interval, and the 15 s that a
/// worker needs to notice that its owner is dead.
pub const LEASE_SLACK: Duration = Duration::from_secs(20);

/// How long after the beginning of its lease a worker accepts a task's start.
pub const LEASED_START_WINDOW: Duration = Duration::from_secs(15);

/// The start extension that holds an attempt's fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingToken(pub u64);

impl Extension for FencingToken {
    const TAG: u16 = 3;
    const IS_CRITICAL: bool = false;
}

/// A time on the monotonic clock of one worker process. As a start extension, it is the time from which the
/// task's first lease counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerTime {
    pub(crate) generation: Generation,
    pub(crate) milliseconds: u64,
}

impl WorkerTime {
    /// Returns a time that the worker's clock has certainly reached, given that `elapsed` has passed on
    /// another machine since this reading arrived there.
    #[must_use]
    pub fn advanced_by(self, elapsed: Duration) -> Self {
        let elapsed = u64::try_from(minus_drift(elapsed).as_millis()).unwrap_or(0);
        Self { milliseconds: self.milliseconds.saturating_add(elapsed), ..self }
    }

    /// Returns the generation of the worker process whose clock this is.
    #[must_use]
    pub fn generation(self) -> Generation {
        self.generation
    }

    /// Returns whether both times come from the same worker process.
    #[must_use]
    pub fn has_same_clock(self, other: Self) -> bool {
        self.generation == other.generation
    }
}

impl Extension for WorkerTime {
    const TAG: u16 = 4;
    const IS_CRITICAL: bool = false;
}

/// Shortens a duration by 0.1 %, the difference in rate between two clocks that NTP slews in opposite
/// directions.
pub(crate) fn minus_drift(duration: Duration) -> Duration {
    duration - duration / 1_000
}
