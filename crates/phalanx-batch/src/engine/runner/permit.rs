//! Kills the items of a [`KillWhenLost`] batch before any scheduler can grant them again.
//!
//! Each report has the runner's clock. The scheduler returns a reading before which no scheduler can have begun to
//! count the worker's silence, so late messages and one-way links cannot extend the permit.

use std::time::Duration;

use tokio::time::Instant;

use super::lane::Lane;
use super::{Action, Runner, next};
use crate::engine::protocol::{Order, Renewal, RunnerClock};
use crate::model::options::KillWhenLost;

/// The time for processes to die. A further hundredth of `lost-after` allows for clock drift.
const KILL_MARGIN: Duration = Duration::from_secs(2);

/// A worker's permission to run the items of one batch.
pub(super) struct Permit {
    /// The zero of the clock in reports.
    origin: Instant,
    expires_at: Instant,
}

impl Permit {
    pub(super) fn clock(&self, now: Instant) -> RunnerClock {
        RunnerClock((now - self.origin).as_millis() as i64)
    }
}

impl Lane {
    /// A permit is never removed, because a worker that is no longer eligible gets a spec without added fields.
    pub(super) fn renew_permit(&mut self, now: Instant, order: &Order) {
        if self.permit.is_none() && self.spec.has::<KillWhenLost>() {
            self.permit = Some(Permit { origin: now, expires_at: now });
        }
        if let Some(permit) = &mut self.permit
            && let Ok(Some(Renewal(reading))) = order.fields.get()
            && let Ok(age_ms) = u64::try_from(permit.clock(now).0.saturating_sub(reading))
        {
            let used = Duration::from_millis(age_ms) + KILL_MARGIN + self.spec.lost_after / 100;
            permit.expires_at = permit.expires_at.max(now + self.spec.lost_after.saturating_sub(used));
        }
    }
}

impl<R> Runner<R> {
    /// Kills and returns the items whose permit has expired. Returns when the next permit expires.
    pub(super) fn expire_permits(&mut self, now: Instant) -> Option<Instant> {
        let mut earliest = None;
        for lane in self.lanes.values_mut() {
            let Some(Permit { expires_at, .. }) = lane.permit else { continue };
            if now < expires_at {
                earliest = earliest.into_iter().chain([expires_at]).min();
                continue;
            }
            let has_live_attempts = lane.running.values().any(|run| !run.is_aborted);
            if !has_live_attempts && lane.queue.is_empty() && lane.unrecorded() == 0 {
                continue;
            }
            lane.return_queue();
            lane.note_interruption();
            // A late success would stop the next attempt after that one has overwritten its files.
            lane.discard_results();
            for (number, run) in lane.running.iter_mut().filter(|(_, run)| !run.is_aborted) {
                (run.is_stopped, run.is_aborted) = (true, true);
                self.actions.push_back(Action::Abort(*number));
            }
            lane.version = next(&mut self.version);
        }
        earliest
    }
}
