//! A control node's cache of the locations of the workers that it calls.

use std::collections::BTreeMap;

use phalanx_base::{Generation, NodeId};

/// The maximum number of cached locations. A full cache is cleared, since a miss costs only one lookup.
const LOCATIONS_MAX: usize = 65_536;

/// A cache of each worker's last known host and generation.
#[derive(Debug, Default)]
pub(super) struct Locations(BTreeMap<NodeId, (NodeId, Generation)>);

impl Locations {
    pub(super) fn find(&self, worker: &NodeId) -> Option<(NodeId, Generation)> {
        self.0.get(worker).cloned()
    }

    pub(super) fn set(&mut self, worker: &NodeId, location: Option<(NodeId, Generation)>) {
        match location {
            Some(location) => {
                if self.0.len() >= LOCATIONS_MAX && !self.0.contains_key(worker) {
                    self.0.clear();
                }
                self.0.insert(worker.clone(), location);
            }
            None => drop(self.0.remove(worker)),
        }
    }
}
