//! Renews the workers' permits to run the items of a batch with `kill-when-lost`.
//!
//! A deposed scheduler may still reach a worker that its successor cannot. So a renewal dates from the last time at
//! which a quorum confirmed the claim, or from the worker's last report if that is earlier.

use std::time::Duration;

use tokio::time::Instant;

use super::workers::Worker;
use crate::engine::protocol::{Renewal, RunnerClock};

/// The number of renewals within `lost-after`.
const RENEWALS: u32 = 15;

pub(super) struct Permits {
    /// The permits of earlier schedulers date from before this time.
    pub(super) claimed_at: Instant,
    /// A time at which no later claim existed.
    confirmed_at: Option<Instant>,
    renewed_at: Option<Instant>,
}

impl Permits {
    pub(super) fn new(claimed_at: Instant) -> Self {
        Self { claimed_at, confirmed_at: None, renewed_at: None }
    }

    pub(super) fn renewal(&self, worker: &Worker) -> Option<Renewal> {
        let (RunnerClock(reading), received_at) = worker.reported.clock?;
        Some(Renewal(reading.saturating_sub((received_at - self.confirmed_at?).as_millis() as i64)))
    }

    /// Returns whether an item that starts now is likely to get its first renewal in time.
    pub(super) fn allows_grants(&self, now: Instant, lost_after: Duration) -> bool {
        self.confirmed_at.is_some_and(|at| now - at < lost_after / 3)
    }

    /// Notes that no later claim existed at `at`. Returns whether the workers are due a renewal.
    pub(super) fn confirm(&mut self, at: Instant, lost_after: Duration) -> bool {
        self.confirmed_at = Some(at);

        let is_due = self.renewed_at.is_none_or(|last| at - last >= lost_after / RENEWALS);
        if is_due {
            self.renewed_at = Some(at);
        }
        is_due
    }
}
