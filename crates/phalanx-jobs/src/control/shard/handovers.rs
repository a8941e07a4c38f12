//! Handovers in a shard: starting them, and handling other control nodes' handover messages.

use std::time::Instant;

use phalanx_base::NodeId;

use super::ShardCore;
use crate::control::ControlEvent;
use crate::wire::{Declined, Offer, Wanted};

impl ShardCore {
    /// Starts queued handovers, as far as the rate limit allows.
    pub(super) fn start_handovers(&mut self, now: Instant) {
        while let Some(worker) = self.moves.start_next(now) {
            if let Some(proxy) = self.proxies.get_mut(&worker) {
                proxy.start_handover(now, self.owners.as_ref(), &mut self.effects);
            }
            self.refresh(&worker);
        }
    }

    /// Handles a request for a worker from another control node that has a link to it.
    pub fn handle_wanted(&mut self, now: Instant, by: &NodeId, wanted: &Wanted) {
        let worker = &wanted.worker;
        let Some(proxy) = self.proxies.get_mut(worker) else { return };
        // If the request comes too early, the other node repeats it.
        if self.moves.start(now, worker) {
            proxy.start_handover(now, self.owners.as_ref(), &mut self.effects);
        }
        proxy.handle_wanted(now, by, wanted, &mut self.effects);
        self.refresh(worker);
    }

    /// Handles a handover offer from a worker's current owner.
    pub fn handle_offer(&mut self, now: Instant, from: NodeId, offer: Offer) {
        let worker = offer.worker.clone();
        let Some(proxy) = self.proxies.get_mut(&worker) else {
            let declined = Declined { worker, fence: offer.fence, number: offer.number };
            return self.effects.event(ControlEvent::Decline { to: from, declined });
        };
        proxy.handle_offer(now, from, offer, self.owners.as_ref(), &mut self.effects);
        self.refresh(&worker);
    }

    /// Handles another control node's refusal of a handover offer.
    pub fn handle_declined(&mut self, now: Instant, by: &NodeId, declined: &Declined) {
        if let Some(proxy) = self.proxies.get_mut(&declined.worker) {
            proxy.handle_declined(now, by, declined, &mut self.effects);
        }
        self.refresh(&declined.worker);
    }
}
