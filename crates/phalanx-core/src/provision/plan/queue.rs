//! Follows machines through the queue of a provider that reports their status.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_batch::internal::WaitReason;

use super::{LOST_MAX, Machine, Plan, Snapshot, State};
use crate::provision::MachineStatus;

/// How long a provider may take to list a new machine.
const LISTED_WITHIN: Duration = Duration::from_secs(30);

/// How long pending machines stay in the queue after the last work has stopped waiting. This bridges short gaps, such as
/// that between two steps of a workflow.
const CANCEL_AFTER: Duration = Duration::from_secs(10);

/// How long a machine may be pending before other kinds of workers are started in its place.
const PENDING_MAX: Duration = Duration::from_secs(5 * 60);

/// A provider's report on a machine. The texts are its reasons, and may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::provision) enum Status {
    Pending(String),
    Running,
    Ended(String),
    /// The provider has reclaimed the machine. This does not count as a failed start.
    Preempted,
    /// The machine is missing from the provider's report.
    Unlisted,
}

impl From<MachineStatus> for Status {
    fn from(status: MachineStatus) -> Self {
        match status {
            MachineStatus::Pending(reason) => Self::Pending(reason),
            MachineStatus::Running => Self::Running,
            MachineStatus::Ended(reason) => Self::Ended(reason),
            MachineStatus::Preempted => Self::Preempted,
        }
    }
}

impl Machine {
    fn is_overdue(&self, now: Instant) -> bool {
        matches!(self.state, State::Queued { since } if now.saturating_duration_since(since) >= PENDING_MAX)
    }

    fn is_pending(&self) -> bool {
        matches!(self.state, State::Queued { .. }) && self.pending_reason.is_some()
    }
}

impl Plan {
    pub(super) fn apply_status(&mut self, now: Instant, seen: &Snapshot) {
        for (worker, status) in &seen.status {
            let Some(machine) = self.machines.get_mut(worker) else { continue };
            match (machine.state, status) {
                (State::Serving { .. } | State::Draining | State::Stopped { .. }, _) => {}
                (State::Queued { .. }, Status::Running) => machine.state = State::Starting { since: now },
                // The provider has suspended the machine.
                (State::Lost { stop_at }, Status::Pending(_)) if now < stop_at => {
                    machine.state = State::Lost { stop_at: now + LOST_MAX };
                }
                (State::Queued { since } | State::Starting { since }, Status::Pending(reason)) => {
                    (machine.state, machine.is_unproven) = (State::Queued { since }, true);
                    machine.pending_reason = Some(reason.clone());
                }
                (_, Status::Running | Status::Pending(_)) => {}
                (State::Queued { since }, Status::Unlisted) if now < since + LISTED_WITHIN => {}
                (_, Status::Ended(_) | Status::Preempted | Status::Unlisted) => {
                    let has_failed = machine.is_unproven && machine.state.is_expected();
                    (machine.state, machine.has_ended) = (State::Lost { stop_at: now }, true);
                    let error = match status {
                        Status::Ended(why) if !why.is_empty() => {
                            format!("it ended before it connected: {why}")
                        }
                        _ => "it ended before it connected".to_owned(),
                    };
                    if has_failed && *status != Status::Preempted {
                        self.handle_start_failed(now, worker, &error);
                    }
                }
            }
        }
    }

    /// Cancels pending machines once no work has needed them for `CANCEL_AFTER`. Keeps enough machines for the minimum.
    pub(super) fn cancel_queued(&mut self, now: Instant, may_be_needed: bool) {
        self.unneeded_since = (!may_be_needed).then(|| self.unneeded_since.unwrap_or(now));
        if self.unneeded_since.is_some_and(|since| since + CANCEL_AFTER <= now) {
            let spare = self.available().saturating_sub(self.limits.min);
            for machine in self.machines.values_mut().filter(|it| it.is_pending()).take(spare) {
                machine.state = State::Lost { stop_at: now };
            }
        }
    }

    pub(in crate::provision) fn has_ended(&self, worker: &NodeId) -> bool {
        self.machines.get(worker).is_some_and(|machine| machine.has_ended)
    }

    /// Returns whether the last snapshot had a waiting batch for which workers may be started now.
    pub(in crate::provision) fn has_batches(&self, now: Instant) -> bool {
        self.batches.values().any(|since| *since <= Some(now))
    }

    /// Returns whether no further worker can be expected soon.
    pub(in crate::provision) fn is_exhausted(&self, now: Instant) -> bool {
        self.existing() >= self.limits.max
            || self.start_error.is_some()
            || self.refusal.is_some()
            || self.machines.values().any(|machine| machine.is_overdue(now))
    }

    /// Returns the batches that kept waiting although a worker of this kind was idle.
    pub(in crate::provision) fn unused_by(&self) -> &BTreeSet<String> {
        &self.unused_by
    }

    pub(in crate::provision) fn has_unplaceable_instances(&self) -> bool {
        self.unplaceable > 0
    }

    /// Counts the workers that are idle, or that are expected soon.
    pub(in crate::provision) fn spare(&self, now: Instant) -> usize {
        let is_expected = |it: &Machine| it.state.is_expected() && !it.is_overdue(now);
        self.usable().filter(|it| is_expected(it) || it.idle_since().is_some()).count()
    }

    /// Explains why waiting batches have no further workers yet.
    pub(in crate::provision) fn delay(&self, now: Instant) -> Option<WaitReason> {
        let reason =
            self.machines.values().filter(|it| it.is_pending()).find_map(|it| it.pending_reason.as_ref());
        let reason = reason.filter(|it| !it.is_empty()).map(|it| format!(" ({it})")).unwrap_or_default();
        let (text, is_stalled) = match (&self.start_error, self.count(State::is_expected)) {
            (Some(error), _) => (format!("The provisioner {}.", error.trim_end_matches('.')), true),
            (None, 0) if !self.has_batches(now) => {
                let minutes = self.postponements.values().min()?.as_secs() / 60;
                (
                    format!(
                        "A new worker did not take or finish any item, so the next worker starts within {minutes} min."
                    ),
                    true,
                )
            }
            (None, 0) => {
                let refusal = self.refusal.as_ref()?.trim_end_matches('.');
                (format!("The provider refuses further workers for now: {refusal}."), false)
            }
            (None, count) => (format!("Requested workers have not started yet: {count}{reason}."), false),
        };
        Some(WaitReason { text, is_stalled })
    }
}
