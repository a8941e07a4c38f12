//! The workers of one batch.

mod health;
mod outbox;
mod outcomes;
mod worker;

use std::collections::BTreeSet;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

pub(super) use self::worker::{Eligibility, Enlistment, Worker, WorkerState};
use super::journal::Roll;
use crate::model::Spec;

/// The scheduler's records of a batch's workers. A batch may have thousands of workers, so this type also keeps indexes,
/// which avoid a scan of all records for each report.
#[derive(Default)]
pub(super) struct Workers {
    records: SortedMap<NodeId, Worker>,
    by_state: SortedMap<WorkerState, BTreeSet<NodeId>>,
    /// The workers whose items succeed or still run, as of their last report.
    healthy: BTreeSet<NodeId>,
    /// The workers whose last report lists queued or running items that are not assigned to them.
    duplicating: BTreeSet<NodeId>,
    /// The workers with tickets that cannot be verified until the page with the tickets' items is loaded.
    unverified: BTreeSet<NodeId>,
    /// The workers that have turned out to be unable to run the items, and have not yet been named in the log of a
    /// successful item.
    unannounced: BTreeSet<NodeId>,
    /// The workers to which the scheduler must send a new order, because its content has changed.
    touched: Vec<NodeId>,
    /// Whether a list of the cluster's workers has arrived since the batch was added.
    pub(super) has_list: bool,
}

impl Workers {
    /// Creates a record for each worker that a checkpoint lists. These workers start in the state `Awaited`, because they
    /// may hold grants of an earlier scheduler.
    pub(super) fn new(roll: &Roll, spec: &Spec) -> Self {
        let mut workers = Self::default();
        for (name, was_eligible) in roll {
            let eligibility = match was_eligible {
                _ if spec.revision() > 0 => Eligibility::Unknown,
                true => Eligibility::Eligible,
                false => Eligibility::Ineligible,
            };
            let state = WorkerState::Awaited;
            workers.insert(
                name,
                Worker { state, eligibility, enlistment: Enlistment::Enlisted, ..Worker::default() },
            );
            workers.touch(name);
        }
        workers
    }

    fn insert(&mut self, name: &NodeId, worker: Worker) {
        self.by_state.entry(worker.state).or_default().insert(name.clone());
        self.records.insert(name.clone(), worker);
    }

    /// Removes a lost worker.
    pub(super) fn remove(&mut self, name: &NodeId) -> Option<Worker> {
        let indexes = [&mut self.healthy, &mut self.duplicating, &mut self.unverified];
        for index in self.by_state.values_mut().chain(indexes) {
            index.remove(name);
        }
        self.records.remove(name)
    }

    /// Lends out a worker's record, so that the caller can change it while comparing it with the other workers. The
    /// caller must return it with [`check_in`](Self::check_in).
    pub(super) fn check_out(&mut self, name: &NodeId) -> Option<Worker> {
        self.records.remove(name)
    }

    pub(super) fn check_in(&mut self, name: &NodeId, worker: Worker) {
        let memberships = [
            (&mut self.healthy, worker.is_healthy()),
            (&mut self.duplicating, !worker.reported.active.difference(&worker.held).is_empty()),
            (&mut self.unverified, worker.tickets.first_pending().is_some()),
        ];
        for (index, is_member) in memberships {
            if is_member {
                index.insert(name.clone());
            } else {
                index.remove(name);
            }
        }
        self.records.insert(name.clone(), worker);
    }

    pub(super) fn get(&self, name: &NodeId) -> Option<&Worker> {
        self.records.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &NodeId) -> Option<&mut Worker> {
        self.records.get_mut(name)
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeId, &Worker)> {
        self.records.iter()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Worker> {
        self.records.values()
    }

    pub(super) fn set_state(&mut self, name: &NodeId, state: WorkerState) {
        if let Some(worker) = self.records.get_mut(name)
            && worker.state != state
        {
            self.by_state.entry(worker.state).or_default().remove(name);
            self.by_state.entry(state).or_default().insert(name.clone());
            worker.state = state;
        }
    }

    pub(super) fn is_in(&self, name: &NodeId, state: WorkerState) -> bool {
        self.get(name).is_some_and(|worker| worker.state == state)
    }

    pub(super) fn names_in(&self, state: WorkerState) -> impl Iterator<Item = &NodeId> {
        self.by_state.get(&state).into_iter().flatten()
    }

    pub(super) fn any_in(&self, state: WorkerState) -> bool {
        self.by_state.get(&state).is_some_and(|names| !names.is_empty())
    }

    /// Returns whether some item may be running on two workers, because one of them was declared lost and has returned.
    pub(super) fn has_duplicates(&self) -> bool {
        !self.duplicating.is_empty()
    }

    pub(super) fn unverified(&self) -> Vec<NodeId> {
        self.unverified.iter().cloned().collect()
    }

    /// Sets whether a connected worker is eligible for the batch, and creates a record for an eligible worker that has
    /// none. Returns whether the [list of workers for the next checkpoint](Self::roll) has changed.
    pub(super) fn set_eligible(&mut self, name: &NodeId, is_eligible: bool) -> bool {
        if is_eligible && !self.records.contains_key(name) {
            self.insert(name, Worker { has_demand: true, ..Worker::default() });
        }
        let Some(worker) = self.records.get_mut(name) else { return false };

        let has_changed = worker.is_eligible() != is_eligible;
        worker.eligibility = if is_eligible { Eligibility::Eligible } else { Eligibility::Ineligible };
        if has_changed {
            worker.needs_spec = true;
            self.touch(name);
        }
        has_changed
    }

    /// Returns the workers that the next checkpoint must list.
    pub(super) fn roll(&self) -> Roll {
        let present = self.iter().filter(|(_, worker)| !worker.has_left());
        present.map(|(name, worker)| (name.clone(), worker.is_eligible())).collect()
    }

    /// Lets the workers in `recorded` receive items. `recorded` is the list of workers in the last durable checkpoint. A
    /// worker gets no items until it is on that list, because the next scheduler waits only for the reports of the listed
    /// workers.
    pub(super) fn enlist(&mut self, recorded: &Roll) {
        for (name, worker) in &mut self.records {
            if worker.enlistment == Enlistment::Pending && recorded.contains_key(name) {
                worker.enlistment = Enlistment::Enlisted;
            }
        }
    }

    /// Marks a worker's order as changed, so that the scheduler sends it again.
    pub(super) fn touch(&mut self, name: &NodeId) {
        if let Some(worker) = self.records.get_mut(name) {
            worker.outbox.mark_changed();
            self.touched.push(name.clone());
        }
    }

    pub(super) fn touch_where(&mut self, is_affected: impl Fn(&Worker) -> bool) {
        for (name, worker) in &mut self.records {
            if is_affected(worker) {
                worker.outbox.mark_changed();
                self.touched.push(name.clone());
            }
        }
    }

    pub(super) fn touch_all(&mut self) {
        self.touch_where(|_| true);
    }

    /// Makes the next order to each worker include the spec again.
    pub(super) fn resend_spec(&mut self) {
        self.records.values_mut().for_each(|worker| worker.needs_spec = true);
        self.touch_all();
    }

    pub(super) fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    pub(super) fn take_touched(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.touched)
    }
}
