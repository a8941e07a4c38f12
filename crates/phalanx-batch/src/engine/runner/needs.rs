//! Adapts a lane's needs to its next item, which may have new settings or raised memory.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Resources;
use tokio::time::Instant;

use super::lane::Lane;
use super::{Runner, WAIT_MAX, next};
use crate::model::revision::memory_of;

/// How long an item with raised memory first waits for other items to end. The wait doubles with each return, so the
/// item starts however long the others run.
const RAISED_WAIT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct RaiseState {
    /// The raised memory in the lane's needs.
    memory: Option<u64>,
    /// The memory that tasks leave for an item, if the batch may raise memory.
    pub(super) capacity: Option<u64>,
    /// The number of items with raised memory that were returned since one has started.
    pub(super) returns: u32,
}

/// Returns the largest share of any resource that an item takes, in millionths.
pub(super) fn weight(needs: &Resources, total: &Resources) -> u64 {
    let shares = needs.iter().filter_map(|(name, need)| Some((need / total.get(name)? * 1e6) as u64));
    shares.max().unwrap_or(0).clamp(1, 1_000_000)
}

impl Lane {
    fn next_memory(&self) -> Option<u64> {
        self.queue.front()?.grant.memory
    }

    pub(super) fn has_outdated_needs(&self) -> bool {
        self.raise.memory != self.next_memory()
    }

    /// Takes the needs from the spec and the next item, and frees the slots that were reserved for other needs.
    pub(super) fn update_needs(&mut self, total: &Resources) {
        self.raise.memory = self.next_memory();
        let needs = self.raise.memory.into_iter().fold(self.spec.needs.clone(), Resources::memory);
        if needs != *self.needs {
            (self.weight, self.needs) = (weight(&needs, total), Arc::new(needs));
            self.is_uniform = self.running.is_empty();
            self.slots.clear();
        }
    }

    /// Returns the items that have waited too long to the scheduler. The result says whether there were any.
    pub(super) fn expire_queue(&mut self, now: Instant) -> bool {
        let (len, is_raised) = (self.queue.len(), self.next_memory().is_some());
        let waited = self.queue.front().map_or(Duration::ZERO, |next| now - next.grant.received_at);
        if waited < WAIT_MAX + self.transfers.lead().unwrap_or_default() {
            return false;
        } else if is_raised && waited < RAISED_WAIT * (1 << self.raise.returns.min(20)) {
            self.queue.truncate(1);
        } else {
            self.raise.returns += u32::from(is_raised);
            self.return_queue();
        }
        self.queue.len() < len
    }
}

impl<R> Runner<R> {
    /// Updates the memory that each batch can get, and returns the items that need more.
    pub(super) fn update_capacities(&mut self) {
        let may_raise = |lane: &Lane| lane.spec.retry_policy().max_memory > 0;
        if !self.lanes.values().any(may_raise) {
            return;
        }
        let freed = self.freed(&self.ledger.free(), None);
        for lane in self.lanes.values_mut().filter(|lane| may_raise(lane)) {
            let capacity = Some(if freed.fits(&lane.spec.needs) > 0 { memory_of(&freed) } else { 0 });
            let len = lane.queue.len();
            lane.queue.retain(|queued| queued.grant.memory <= capacity);
            if std::mem::replace(&mut lane.raise.capacity, capacity) != capacity || lane.queue.len() < len {
                lane.version = next(&mut self.version);
            }
        }
    }
}
