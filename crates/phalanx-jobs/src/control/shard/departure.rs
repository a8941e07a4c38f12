//! The drain of a shard whose node is leaving: its progress, its blockers and the final release of workers.

use std::time::Instant;

use super::ShardCore;
use crate::control::drain::{Blocked, BlockedList, DrainProgress, Draining};

impl ShardCore {
    /// Immediately releases all hosted workers that have another owner, because this node must leave. Events
    /// that handlers are still processing are redelivered to the next owner.
    pub fn release_all(&mut self, now: Instant) {
        let (mut released, mut reasons) = (Vec::new(), BlockedList::default());
        let since = self.draining.as_ref().map_or(now, Draining::since);
        for (worker, proxy) in &mut self.proxies {
            let blocked = proxy.blocked(now, since, self.owners.as_ref());
            if proxy.release(now, self.owners.as_ref(), &mut self.effects) {
                released.push(worker.clone());
                blocked.into_iter().for_each(|blocked| reasons.add(blocked));
            }
        }
        if let Some(draining) = &mut self.draining {
            draining.record_released(&released, reasons.into_vec());
        }
        for worker in &released {
            self.refresh(worker);
        }
    }

    /// Returns the progress of this shard's drain. All counts are zero unless the node is leaving.
    #[must_use]
    pub fn drain_progress(&self, now: Instant) -> DrainProgress {
        self.draining
            .as_ref()
            .map_or_else(DrainProgress::default, |draining| draining.progress(self.blocked(now)))
    }

    /// Returns the workers whose handover is blocked, with the reasons.
    fn blocked(&self, now: Instant) -> Vec<Blocked> {
        let Some(draining) = &self.draining else { return Vec::new() };
        let mut list = BlockedList::default();
        for proxy in self.proxies.values() {
            if let Some(blocked) = proxy.blocked(now, draining.since(), self.owners.as_ref()) {
                list.add(blocked);
            }
        }
        list.into_vec()
    }
}
