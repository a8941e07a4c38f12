//! The model of a handover. The production `Handover` drives the owner's steps, and both ends act as the
//! proxy does.

use phalanx_jobs::{Handover, Stage as HandoverStage};

use crate::ownership_model::network::{PeerMessage, ToWorker};
use crate::ownership_model::rules::Mutant;
use crate::ownership_model::transition::{Transition, start};
use crate::ownership_model::world::{Claim, Node, Offer, Token, to_u8};

impl Transition<'_> {
    /// Makes `node` start to hand the worker over to the control node that it believes should own the worker.
    pub(crate) fn start_handover(&mut self, node: Node, remembers_request: bool) {
        let acting = self.world.acting(self.rules, node);
        let Claim::Active(fence) = self.control(node).claim else { return };
        self.send_on_link(node, ToWorker::Redirect(acting));
        let mut handover = Handover::new(start(), acting.id().clone());
        let control = self.control(node);
        if std::mem::take(&mut control.is_wanted) && remembers_request {
            handover.handle_wanted(start(), node.other().id());
        }
        control.claim = Claim::HandingOver(fence, handover);
        self.offer_when_quiet(node);
    }

    pub(crate) fn offer_when_quiet(&mut self, node: Node) {
        let skips_wait = self.rules.has(Mutant::QuietNotAwaited);
        let control = self.control(node);
        let is_quiet = control.progress.handling.is_none() || skips_wait;
        if let Claim::HandingOver(_, handover) = &mut control.claim
            && is_quiet
            && handover.handle_quiet(start())
        {
            control.offers += 1;
            self.send_offer(node);
        }
    }

    fn send_offer(&mut self, node: Node) {
        let control = self.world.control(node);
        if let Claim::HandingOver(fence, handover) = &control.claim {
            let receiver = Node::of(handover.to());
            let cursor = to_u8(control.progress.cursor.handled());
            let token = Token { generation: control.generation, fence: *fence, receiver, cursor };
            let offer = Offer { number: control.offers, token };
            self.send_to_peer(PeerMessage::Offer { to: receiver, offer });
        }
    }

    /// Aborts a handover that failed or timed out. The node remains the owner and backs off.
    pub(crate) fn abort_handover(&mut self, node: Node) {
        self.control(node).is_backing_off = true;
        self.keep(node);
    }

    pub(crate) fn keep(&mut self, node: Node) {
        let control = self.control(node);
        if let Claim::HandingOver(fence, _) = control.claim {
            control.claim = Claim::Active(fence);
            self.dispatch(node);
        }
    }

    pub(crate) fn send_to_peer(&mut self, message: PeerMessage) {
        if self.control(message.to()).up {
            self.world.peer_messages.insert(message);
        }
    }

    /// Handles a message from the other control node.
    pub(crate) fn handle_peer_message(&mut self, message: PeerMessage) {
        match message {
            PeerMessage::Wanted { to, generation } => self.handle_wanted(to, generation),
            PeerMessage::Offer { to, offer } => self.handle_offer(to, offer),
            PeerMessage::Declined { to, fence, number } => self.handle_declined(to, fence, number),
        }
    }

    fn handle_wanted(&mut self, node: Node, generation: u8) {
        let by = node.other().id();
        let control = self.control(node);
        if control.generation != generation {
            return;
        }
        let Claim::HandingOver(_, handover) = &mut control.claim else {
            control.is_wanted = true;
            return;
        };
        let again = handover.stage() == HandoverStage::Offered && handover.to() == by;
        handover.handle_wanted(start(), by);
        if again {
            self.send_offer(node);
        } else {
            self.offer_when_quiet(node);
        }
    }

    fn handle_offer(&mut self, node: Node, offer: Offer) {
        let mine = self.world.acting(self.rules, node) == node;
        let declines_accepted = self.rules.has(Mutant::TakenOfferDeclined);
        let control = self.control(node);
        let claiming = matches!(control.claim, Claim::Attaching { .. });
        let key = (offer.token.generation, offer.token.fence, offer.number);
        let fits = mine && claiming && control.generation == offer.token.generation;
        // A duplicate may arrive late, even after newer offers.
        let is_late = Some(key) <= control.declined || Some(key) < control.taken;
        if !fits || is_late {
            // The token of an accepted offer may already have reached the worker. Declining the offer now
            // would let the old owner resume alongside the new one.
            if control.taken == Some(key) && !declines_accepted {
                return;
            }
            control.declined = control.declined.max(Some(key));
            return self.send_to_peer(PeerMessage::Declined {
                to: node.other(),
                fence: key.1,
                number: key.2,
            });
        }
        control.offer = Some(offer);
        control.taken = Some(key);
        control.claim = Claim::None;
        self.follow_plan(node);
    }

    fn handle_declined(&mut self, node: Node, fence: u8, number: u8) {
        let control = self.control(node);
        if let Claim::HandingOver(held, handover) = &control.claim
            && (*held, control.offers) == (fence, number)
            && handover.stage() == HandoverStage::Offered
        {
            self.abort_handover(node);
        }
    }
}
