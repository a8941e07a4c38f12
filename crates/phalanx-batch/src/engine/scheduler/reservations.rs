//! Limits the workers that keep resources free for a batch's large items. No more of them may do so than items wait.

use std::collections::BTreeSet;
use std::mem::take;

use phalanx_base::NodeId;

use super::workers::Workers;

/// The workers that want to reserve resources. None is both allowed and denied.
#[derive(Default)]
pub(super) struct Reservations {
    allowed: BTreeSet<NodeId>,
    denied: BTreeSet<NodeId>,
}

impl Reservations {
    pub(super) fn allowed(&self) -> impl Iterator<Item = &NodeId> {
        self.allowed.iter()
    }

    pub(super) fn is_denied(&self, name: &NodeId) -> bool {
        self.denied.contains(name)
    }

    /// Notes that a worker reserves. Returns whether it is newly denied, because `limit` others do.
    pub(super) fn request(&mut self, name: &NodeId, limit: usize) -> bool {
        self.release(name);
        if self.allowed.len() >= limit || self.is_denied(name) {
            return self.denied.insert(name.clone());
        }
        self.allowed.insert(name.clone());
        false
    }

    /// Frees a worker's place for another one. A denial stays in force.
    pub(super) fn release(&mut self, name: &NodeId) {
        self.allowed.remove(name);
    }

    pub(super) fn forget(&mut self, name: &NodeId) {
        self.allowed.remove(name);
        self.denied.remove(name);
    }

    /// Ends all reservations and denials, and returns their workers.
    pub(super) fn drain(&mut self) -> Vec<NodeId> {
        take(&mut self.allowed).union(&take(&mut self.denied)).cloned().collect()
    }

    /// Denies the reservations above `limit`, or lifts all denials if there are fewer.
    pub(super) fn enforce(&mut self, limit: usize, workers: &mut Workers) {
        while self.allowed.len() > limit
            && let Some(name) = self.allowed.pop_last()
        {
            workers.touch(&name);
            self.denied.insert(name);
        }

        if self.allowed.len() < limit {
            take(&mut self.denied).iter().for_each(|name| workers.touch(name));
        }
    }
}
