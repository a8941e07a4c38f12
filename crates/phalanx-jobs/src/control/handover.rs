//! The handover of a worker between two control nodes without downtime, on both the sending and the receiving
//! side.
//!
//! The sender follows the stages of [`Handover`] and records earlier attempts in
//! [`HandoverSender`](super::outgoing_handover::HandoverSender). The receiver asks for the worker, stores the
//! offer in [`HandoverReceiver`](super::incoming_handover::HandoverReceiver), and claims the worker with the
//! offer's token.

use std::time::Instant;

use phalanx_base::{NodeId, NodeStatus, Role, planted};

use super::block_reason::Blocker;
use super::claim::Claim;
use super::event_logs::BootLogs;
use super::proxy::Proxy;
use super::{BlockReason, ControlEvent, Effects};
use crate::config::OFFER_MARGIN;
use crate::ownership::{Handover, Owners, Stage};
use crate::wire::{Declined, HandoverToken, Offer, Redirect, Release, Wanted};

impl Proxy {
    /// Returns whether the worker is ready to be handed over, subject only to the rate limit.
    pub(crate) fn needs_handover(&self, owners: &dyn Owners) -> bool {
        self.is_elsewhere(owners)
            && !planted!("never-gives")
            && matches!(self.claim, Claim::Active(_))
            && self.sender.backoff_until().is_none()
            && owners.may_give()
    }

    /// Returns whether the last attempt to hand the worker over to the control node that should now own it
    /// failed.
    pub(crate) fn last_handover_failed(&self) -> bool {
        self.sender.failure().is_some()
    }

    /// Returns whether this worker is being handed over to another control node, and that handover counts
    /// toward the limit on concurrent handovers.
    pub(crate) fn is_moving(&self) -> bool {
        matches!(&self.claim, Claim::HandingOver(_, handover) if handover.counts())
    }

    /// Starts handing the worker over to the control node that should now host it. If the worker dials
    /// control nodes itself, it is sent a redirect that tells it to open a second link, to that node.
    pub(crate) fn start_handover(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) {
        let (Claim::Active(fence), Some(acting), Some(link)) = (&self.claim, &self.acting, &self.link) else {
            return;
        };
        if link.role == Role::Worker {
            fx.send(link.link, Redirect { owner: acting.as_standby(), roster: owners.roster() });
        }
        let mut handover = Handover::new(now, acting.node.clone());
        if let Some(by) = self.sender.take_requester(now) {
            handover.handle_wanted(now, &by);
        }
        self.claim = Claim::HandingOver(*fence, handover);
        self.sender.begin(now);
        self.offer_when_idle(now, fx);
    }

    /// Handles another control node's request for the worker.
    pub(crate) fn handle_wanted(&mut self, now: Instant, by: &NodeId, wanted: &Wanted, fx: &mut Effects) {
        if self.generation() != Some(wanted.generation) {
            return;
        }
        let Claim::HandingOver(_, handover) = &mut self.claim else {
            return self.sender.record_request(now, by);
        };
        // A receiver that asks again after the offer was sent has not received it.
        let again = handover.stage() == Stage::Offered && handover.to() == by;
        handover.handle_wanted(now, by);
        if again {
            self.send_offer(now, fx);
        } else {
            self.offer_when_idle(now, fx);
        }
    }

    /// Sends the handover offer once all event handlers are idle. The events that they handled are
    /// acknowledged first, so the receiving control node neither misses nor repeats events.
    pub(super) fn offer_when_idle(&mut self, now: Instant, fx: &mut Effects) {
        let is_idle = self.boots.current().is_none_or(|logs| logs.is_resumed() && logs.is_idle());
        if is_idle || planted!("offer-while-busy") {
            self.offer(now, fx);
        }
    }

    fn offer(&mut self, now: Instant, fx: &mut Effects) {
        if let Claim::HandingOver(_, handover) = &mut self.claim
            && handover.handle_quiet(now)
        {
            self.sender.count_offer();
            self.send_offer(now, fx);
        }
    }

    fn send_offer(&self, now: Instant, fx: &mut Effects) {
        let (Claim::HandingOver(fence, handover), Some(logs)) = (&self.claim, self.boots.current()) else {
            return;
        };
        let remaining = handover.until().saturating_duration_since(now).saturating_sub(OFFER_MARGIN);
        if remaining.is_zero() {
            return;
        }
        let valid_ms = u64::try_from(remaining.as_millis()).unwrap_or(0);
        let worker = self.worker.clone();
        let generation = logs.generation();
        let fence = *fence;
        let receiver = handover.to().clone();
        let cursors = logs.cursors();
        let token = HandoverToken { worker: worker.clone(), generation, fence, receiver, cursors }.encode();
        let (states, states_of) = logs.states_to_offer();
        let number = self.sender.offer_number();
        let offer = Offer { worker, generation, fence, number, valid_ms, token, states };
        fx.event(ControlEvent::Offer { to: handover.to().clone(), offer, states_of });
    }

    /// Handles the receiver's refusal of an offer.
    pub(crate) fn handle_declined(
        &mut self,
        now: Instant,
        by: &NodeId,
        declined: &Declined,
        fx: &mut Effects,
    ) {
        if let Claim::HandingOver(fence, handover) = &self.claim
            && (*fence, self.sender.offer_number()) == (declined.fence, declined.number)
            && handover.stage() == Stage::Offered
            && handover.to() == by
        {
            let reason = BlockReason::OfferDeclined { receiver: by.clone() };
            self.fail_handover(now, Blocker { reason, since: now }, fx);
        }
    }

    /// Advances the handover's timers. A stage that times out fails the handover, unless it waits for a handler.
    pub(super) fn handle_handover_timeout(&mut self, now: Instant, fx: &mut Effects) {
        let Claim::HandingOver(_, handover) = &mut self.claim else { return };
        handover.handle_timeout(now);
        if let Claim::HandingOver(_, handover) = &self.claim
            && handover.until() <= now
        {
            let blocker = self.stage_blocker(now, handover);
            if matches!(blocker.reason, BlockReason::Handler { .. })
                && self.boots.current().is_some_and(BootLogs::is_resumed)
            {
                // The handler's batch is unacknowledged, so the worker sends it to the receiver.
                tracing::warn!(worker = %self.worker, why = %blocker.reason, "handing over without waiting any longer; the next owner repeats these events");
                self.offer(now, fx);
            } else {
                self.fail_handover(now, blocker, fx);
            }
        }
    }

    /// Fails the handover. This node remains the owner and retries after a backoff.
    fn fail_handover(&mut self, now: Instant, blocker: Blocker, fx: &mut Effects) {
        if let Claim::HandingOver(_, handover) = &self.claim {
            let to = handover.to();
            let why = &blocker.reason;
            tracing::info!(worker = %self.worker, %to, %why, "handover failed and will be retried");
        }
        self.sender.handle_failed(now, blocker);
        fx.handovers.failed += 1;
        self.cancel_handover(now, fx);
    }

    /// Cancels the handover in progress and resumes dispatching events.
    pub(super) fn cancel_handover(&mut self, now: Instant, fx: &mut Effects) {
        if let Claim::HandingOver(fence, _) = self.claim {
            self.claim = Claim::Active(fence);
            self.boots.dispatch_all(now, fx);
        }
    }

    /// Releases the worker immediately, without offering a handover. The worker then connects by itself to
    /// the control node that should host it. Returns `false` if this node does not host the worker or no
    /// other node can take it.
    pub(crate) fn release(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) -> bool {
        let (Some(fence), Some(link), Some(acting)) = (self.fence(), &self.link, &self.acting) else {
            return false;
        };
        if owners.is_me(&acting.node) {
            return false;
        }
        fx.send(link.link, Release { fence, owner: acting.as_standby() });
        let generation = link.boot.generation;
        self.claim = Claim::Redirected;
        self.retire(now);
        self.boots.reset(generation, fx);
        self.set_status(NodeStatus::Connecting, fx);
        true
    }

    /// Asks the worker's current owner to hand the worker over. Does nothing if that owner is down. In that
    /// case, this node's claim tells the worker that the owner is down.
    pub(super) fn request_handover(&self, owner: &NodeId, owners: &dyn Owners, fx: &mut Effects) {
        if owners.is_down(owner) || owners.is_me(owner) {
            return;
        }
        if let Some(generation) = self.generation() {
            let wanted = Wanted { worker: self.worker.clone(), generation };
            fx.event(ControlEvent::Want { from: owner.clone(), wanted });
        }
    }

    /// Handles the current owner's offer. Claims the worker with the offer's token if this node should still
    /// host it, and declines otherwise.
    pub(crate) fn handle_offer(
        &mut self,
        now: Instant,
        from: NodeId,
        offer: Offer,
        owners: &dyn Owners,
        fx: &mut Effects,
    ) {
        let is_mine = self.acting.as_ref().is_some_and(|acting| owners.is_me(&acting.node));
        let is_claiming = matches!(self.claim, Claim::Attaching { .. });
        let is_of_this_boot = self.generation() == Some(offer.generation);
        if is_mine && is_claiming && is_of_this_boot && !self.receiver.is_late(&offer) {
            self.receiver.take(now, offer);
            self.claim = Claim::None;
            self.apply_placement(now, owners, fx);
        } else if let Some(declined) = self.receiver.decline(offer) {
            fx.event(ControlEvent::Decline { to: from, declined });
        }
    }
}
