//! Judges a worker's owner by whether leases are renewed through it.
//!
//! An owner that is cut off from the other control nodes keeps sending heartbeats, so the worker would stay with it until
//! its leased tasks stop. Once the renewals are overdue, the worker therefore dials the standbys beside its owner, and
//! accepts the claim of any node that considers the owner down. While they arrive, it accepts no such claim.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use crate::wire::{Standby, TaskId};

/// How long after the last grant the renewals are overdue. This is twice their interval.
const OVERDUE_AFTER: Duration = Duration::from_secs(8);

/// The first delay between two dials. It doubles after each pass through the standbys.
const DIAL_DELAY_MIN: Duration = Duration::from_secs(2);

/// How often the delay doubles.
const DOUBLINGS_MAX: usize = 5;

/// An owner that takes this long to acknowledge the end of a leased task may have been unable to record it.
const SLOW_END: Duration = Duration::from_secs(4);

/// How long after such an end the worker looks for an owner with a quorum, which would otherwise declare the task lost.
const SLOW_END_SEARCH: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct RenewalWatch {
    /// The owner and its standbys.
    controls: Vec<Standby>,
    due_at: Option<Instant>,
    /// The number of timeouts since the last grant or change of owner.
    timeouts: usize,
    /// The leased tasks whose ends are unacknowledged, and when they ended.
    ending: SortedMap<TaskId, Instant>,
    slow_end_at: Option<Instant>,
}

impl RenewalWatch {
    pub(super) fn set_controls(&mut self, controls: &[Standby]) {
        controls.clone_into(&mut self.controls);
    }

    /// Starts the wait for the next grant.
    pub(super) fn restart(&mut self, now: Instant) {
        self.due_at = Some(now + OVERDUE_AFTER);
        self.timeouts = 0;
        self.slow_end_at = None;
    }

    pub(super) fn stop(&mut self) {
        self.due_at = None;
        self.timeouts = 0;
        self.slow_end_at = None;
    }

    pub(super) fn handle_end(&mut self, now: Instant, task: &TaskId) {
        self.ending.insert(task.clone(), now);
    }

    pub(super) fn handle_end_acknowledged(&mut self, now: Instant, task: &TaskId) {
        if self.ending.remove(task).is_some_and(|ended_at| now >= ended_at + SLOW_END) {
            self.slow_end_at = Some(now);
        }
    }

    /// Returns whether the cluster may not know yet that a leased task has ended. `has_log` says whether a task's event log
    /// still exists.
    pub(super) fn has_doubtful_end(&mut self, now: Instant, has_log: impl Fn(&TaskId) -> bool) -> bool {
        self.ending.retain(|task, _| has_log(task));
        !self.ending.is_empty() || self.slow_end_at.is_some_and(|at| now < at + SLOW_END_SEARCH)
    }

    /// Returns whether a grant or a new owner has arrived recently.
    pub(super) fn is_current(&self) -> bool {
        self.due_at.is_some() && self.timeouts == 0
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.timeouts > 0
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due_at
    }

    /// Handles the timeout. Returns the standby to dial, and those that have been dialled before.
    pub(super) fn handle_timeout(&mut self, now: Instant, owner: &NodeId) -> (Option<Standby>, Vec<NodeId>) {
        let standbys: Vec<&Standby> = self.controls.iter().filter(|control| control.node != *owner).collect();
        let pass_length = standbys.len().max(1);
        let next = standbys.get(self.timeouts % pass_length).copied().cloned();
        let dialled = standbys.iter().take(self.timeouts).map(|standby| standby.node.clone()).collect();

        let doublings = (self.timeouts / pass_length).min(DOUBLINGS_MAX);
        self.due_at = Some(now + DIAL_DELAY_MIN * (1 << doublings));
        self.timeouts += 1;
        (next, dialled)
    }
}
