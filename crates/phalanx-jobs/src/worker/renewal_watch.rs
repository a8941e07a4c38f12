//! Detects an owner through which no lease is renewed.
//!
//! An owner that is cut off from the other control nodes keeps sending heartbeats, so the worker would stay with it until
//! its leased tasks stop. Once the renewals are overdue, the worker therefore dials the standbys beside its owner, and
//! accepts the claim of a node that considers the owner down.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use crate::wire::Standby;

/// How long after the last grant the renewals are overdue. This is twice their interval.
const OVERDUE_AFTER: Duration = Duration::from_secs(8);

/// The first delay between two dials. It doubles after each pass through the standbys.
const DIAL_DELAY_MIN: Duration = Duration::from_secs(2);

/// How often the delay doubles.
const DOUBLINGS_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct RenewalWatch {
    /// The owner and its standbys.
    controls: Vec<Standby>,
    due_at: Option<Instant>,
    /// The number of timeouts since the last grant or change of owner.
    timeouts: usize,
}

impl RenewalWatch {
    pub(super) fn set_controls(&mut self, controls: &[Standby]) {
        controls.clone_into(&mut self.controls);
    }

    /// Starts the wait for the next grant.
    pub(super) fn restart(&mut self, now: Instant) {
        self.due_at = Some(now + OVERDUE_AFTER);
        self.timeouts = 0;
    }

    pub(super) fn stop(&mut self) {
        self.due_at = None;
        self.timeouts = 0;
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.timeouts > 0
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due_at
    }

    /// Handles the timeout, and returns the standby to dial.
    pub(super) fn handle_timeout(&mut self, now: Instant, owner: &NodeId) -> Option<Standby> {
        let standbys: Vec<&Standby> = self.controls.iter().filter(|control| control.node != *owner).collect();
        let pass_length = standbys.len().max(1);
        let standby = standbys.get(self.timeouts % pass_length).copied().cloned();

        let doublings = (self.timeouts / pass_length).min(DOUBLINGS_MAX);
        self.due_at = Some(now + DIAL_DELAY_MIN * (1 << doublings));
        self.timeouts += 1;
        standby
    }
}
