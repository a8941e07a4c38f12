//! Tracks which workers hold the objects that jobs must run next to, for scheduling.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use phalanx_jobs::Nodes;
use phalanx_supervision::InstanceState;
use tokio::time::Instant;

use super::SupervisorDriver;
use crate::data::ObjectLocation;

/// How often an object is located while no instance is pending. The location is still needed to move
/// instances off a drained worker.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The objects that this node's jobs require, each with the time and result of its last lookup.
#[derive(Default)]
pub(super) struct Objects(BTreeMap<String, (Instant, ObjectLocation)>);

impl SupervisorDriver {
    /// Returns the objects that are due for a lookup, and drops those that no job requires any more.
    pub(super) fn objects_to_find(&mut self) -> BTreeSet<String> {
        let now = Instant::now();
        let (mut all, mut wanted) = (BTreeSet::new(), BTreeSet::new());
        for job in self.assigned.iter().filter_map(|name| self.core.job(name)) {
            let Some(object) = job.spec().requirements.object() else { continue };
            let is_known = self.objects.0.get(object).is_some_and(|(at, _)| now < *at + REFRESH_INTERVAL);
            if !is_known || job.records().any(|record| record.state == InstanceState::Pending) {
                wanted.insert(object.to_owned());
            }
            all.insert(object.to_owned());
        }
        self.objects.0.retain(|object, _| all.contains(object));
        wanted
    }

    /// Caches the locations in `found`, and labels each worker with the objects that it holds.
    pub(super) fn labelled(&mut self, mut nodes: Nodes, found: Vec<ObjectLocation>) -> Nodes {
        let now = Instant::now();
        self.objects.0.extend(found.into_iter().map(|near| (near.object().to_owned(), (now, near))));
        self.objects.0.values().for_each(|(_, near)| near.label(&mut nodes.nodes));
        nodes
    }
}
