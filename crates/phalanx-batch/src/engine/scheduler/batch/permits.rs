//! Renews the workers' permits to run the items of a batch with `kill-when-lost`.
//!
//! A deposed scheduler may still reach a worker that its successor cannot. So a renewal dates from the last time at
//! which a quorum confirmed the claim, or from the worker's last report if that is earlier.

use std::time::Duration;

use tokio::time::Instant;

use super::{Batch, Post};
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

    pub(super) fn renewal(&self, post: &Post) -> Option<Renewal> {
        let (RunnerClock(reading), received_at) = post.clock?;
        Some(Renewal(reading.saturating_sub((received_at - self.confirmed_at?).as_millis() as i64)))
    }

    /// Returns whether an item that starts now is likely to get its first renewal in time.
    pub(super) fn allows_grants(&self, now: Instant, lost_after: Duration) -> bool {
        self.confirmed_at.is_some_and(|at| now - at < lost_after / 3)
    }
}

impl Batch {
    /// Notes that no later claim existed at `at`. Returns whether there may be orders to send.
    pub(in crate::engine::scheduler) fn confirm_claim(&mut self, at: Instant) -> bool {
        let Some(permits) = &mut self.permits else { return false };
        permits.confirmed_at = Some(at);
        if permits.renewed_at.is_none_or(|last| at - last >= self.header.spec.lost_after / RENEWALS) {
            permits.renewed_at = Some(at);
            self.touch_where(|post| !post.held.is_empty());
        }
        !self.touched.is_empty() || !self.wanting.is_empty()
    }
}
