//! Determines which actions are possible in a state.
//!
//! Timers have no durations in the model. Each is much longer than a message's latency, so it may fire once
//! nothing that it waits for is in flight. It may also fire earlier, within the fault budget.
//!
//! Two timing rules are part of the protocol and always hold:
//!
//! - An owner is protected from rival claims for a period, measured by the arbiter's clock.
//! - No frame is in flight for longer than the offer margin, which is the time between an offer's expiry and
//!   the moment its issuer resumes.

use phalanx_jobs::Stage as HandoverStage;

use crate::ownership_model::model::{Action, Fault, Timer};
use crate::ownership_model::network::{Lane, PeerMessage, Stage, ToControl, ToWorker};
use crate::ownership_model::rules::{Mutant, Rules};
use crate::ownership_model::world::{Claim, Node, Offer, Token, World};

/// Collects the actions that are possible in a state.
pub(crate) struct EnabledActions<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) world: &'a World,
    pub(crate) actions: &'a mut Vec<Action>,
}

impl EnabledActions<'_> {
    pub(crate) fn list(mut self) {
        for node in Node::ALL {
            self.add_link_actions(node);
            self.add_view_actions(node);
            if self.world.control(node).up {
                self.add_owner_actions(node);
                self.add_timer_actions(node);
            }
        }
        self.add_network_actions();
        self.add_worker_actions();
    }

    fn add(&mut self, is_possible: bool, action: Action) {
        if is_possible {
            self.actions.push(action);
        }
    }

    fn fault(&mut self, is_possible: bool, fault: Fault) {
        self.add(is_possible && remaining_budget(self.world, fault) > 0, Action::Fault(fault));
    }

    /// Adds the action `on_time` to the possible actions if the timer is due. If the timer is not due but
    /// `is_early` is set, adds a fault in which it fires early.
    fn timer(&mut self, is_due: bool, is_early: bool, on_time: Action, timer: Timer) {
        self.add(is_due, on_time);
        self.fault(is_early && !is_due, Fault::Early(timer));
    }

    fn add_link_actions(&mut self, node: Node) {
        let (world, control) = (self.world, self.world.control(node));
        let mut at_worker = world.links.iter().filter(|link| link.control == node && link.session.is_some());
        let is_linked = at_worker.clone().next().is_some();
        let is_orphan = world.worker.arbiter.present().is_none();
        let is_wanted = is_orphan || world.worker.redirected == Some(node);
        // A control node that has lost its worker dials the worker's last address, possibly before the worker
        // has detected the loss.
        let is_dialled = control.link.is_none() && at_worker.all(|link| !link.is_alive);
        self.add(control.up && !is_linked && is_wanted, Action::Dial(node));
        self.add(control.up && is_linked && is_dialled, Action::Dial(node));
        self.add(!control.up && world.worker.redirected == Some(node), Action::DialFails(node));
        let is_lost = control.link.and_then(|link| world.link(link)).is_some_and(|link| !link.is_alive);
        self.add(is_lost, Action::ControlDetectsLoss(node));
    }

    fn add_view_actions(&mut self, node: Node) {
        let (control, other) = (self.world.control(node), self.world.control(node.other()));
        if !control.up {
            return self.add(true, Action::Restart(node));
        }
        self.add(other.up && other.knows_change && !control.knows_change, Action::LearnChange(node));
        self.add(!other.up && !control.sees_other_down, Action::Detect(node));
        self.add(other.up && control.sees_other_down, Action::SeeUp(node));
        self.fault(other.up && !control.sees_other_down, Fault::Suspect(node));
        let is_unknown = !control.knows_change && !other.knows_change;
        self.fault(is_unknown, Fault::ChangeRing(node));
        self.fault(true, Fault::Crash(node));
    }

    fn add_owner_actions(&mut self, node: Node) {
        let (world, control) = (self.world, self.world.control(node));
        self.add(control.progress.handling.is_some(), Action::Handled(node));
        let Some(fence) = control.fence() else { return };
        let alive = control.link.and_then(|link| world.link(link)).filter(|link| link.is_alive);
        let roster = control.roster();
        let is_heartbeat = |frame: &ToWorker| *frame == ToWorker::Heartbeat { fence, roster };
        let current = world.worker.arbiter.present();
        let is_old = current.is_some_and(|current| current.roster.0 < u64::from(roster));
        let sends_heartbeat = is_old && alive.is_some_and(|link| !link.to_worker.iter().any(is_heartbeat));
        self.add(sends_heartbeat, Action::Heartbeat(node));
        self.add(alive.is_some() && world.budget.commands > 0, Action::Command(node));
        let acts = world.acting(self.rules, node) == node;
        let may_give = matches!(control.claim, Claim::Active(_)) && !acts && !control.is_backing_off;
        self.add(may_give, Action::StartHandover(node, true));
        self.add(may_give && control.is_wanted, Action::StartHandover(node, false));
    }

    fn add_timer_actions(&mut self, node: Node) {
        let (world, control) = (self.world, self.world.control(node));
        let link = control.link.and_then(|link| world.link(link));
        let is_answered = link.is_none_or(|link| link.to_worker.is_empty() && link.to_control.is_empty());
        let no_messages = world.peer_messages.is_empty();
        let is_refused =
            control.claim == Claim::Attaching { refused: true } && !self.rules.has(Mutant::ClaimNotRepeated);
        let is_due = is_refused && is_answered && (no_messages || control.offer.is_some());
        self.timer(is_due, is_refused, Action::Retry(node), Timer::Retry(node));

        let is_idle = no_messages && world.links.iter().all(|link| link.is_empty());
        let other = world.control(node.other());
        let will_ask_again = other.up && other.claim == Claim::Attaching { refused: true };
        let gives = matches!(control.claim, Claim::HandingOver(..)) && self.may_abort_handover(node);
        let is_given_time = is_idle && !will_ask_again && control.progress.handling.is_none();
        self.timer(
            gives && is_given_time,
            gives,
            Action::HandoverTimeout(node),
            Timer::HandoverTimeout(node),
        );
        self.add(control.is_backing_off, Action::BackoffEnds(node));
        let offered = control.offer.is_some();
        let is_left = is_idle && (!is_refused || self.offer_is_stale(node));
        self.timer(offered && is_left, offered, Action::OfferEnds(node), Timer::OfferEnds(node));

        // A node that believes it holds a fence receives the worker's reports, unless the worker has retired
        // that fence.
        let stage = link.and_then(|link| link.session).map(|session| session.stage);
        let receives_reports = match control.claim {
            Claim::Attaching { refused } => refused,
            Claim::Active(fence) | Claim::HandingOver(fence, _) => stage == Some(Stage::Granted(fence)),
            Claim::None | Claim::Redirected => true,
        };
        self.add(link.is_some() && is_answered && !receives_reports, Action::ControlTimesOut(node));
    }

    /// Returns whether the handover offer that `node` holds is stale, which means that the worker would
    /// refuse its token. Assumes that no message is in flight.
    fn offer_is_stale(&self, node: Node) -> bool {
        let current = self.world.worker.current_owner().map(|(_, _, _, fence)| fence);
        let is_stale = |offer: Offer| {
            current != Some(offer.token.fence) || offer.token.cursor != self.world.worker.acked
        };
        self.world.control(node).offer.is_some_and(is_stale)
    }

    /// Returns whether `node`'s handover may time out now. This models the safety margin on handover offers.
    ///
    /// The handover cannot time out while the offer is usable, or while a claim with the offer's token or the
    /// worker's resulting stand-down message is in flight. The model also assumes that a dead link is always
    /// detected before the timeout.
    fn may_abort_handover(&self, node: Node) -> bool {
        let control = self.world.control(node);
        let Claim::HandingOver(fence, giving) = &control.claim else { return false };
        if giving.stage() != HandoverStage::Offered || self.rules.has(Mutant::MarginIgnored) {
            return true;
        }
        let is_mine = |token: Token| (token.fence, token.generation) == (*fence, control.generation);
        let is_offer = |message: &PeerMessage| matches!(message, PeerMessage::Offer { offer, .. } if is_mine(offer.token));
        let is_claim =
            |frame: &ToWorker| matches!(frame, ToWorker::Attach(claim) if claim.token.is_some_and(is_mine));
        let is_usable = self.world.control(node.other()).offer.is_some_and(|offer| is_mine(offer.token))
            || self.world.peer_messages.iter().any(is_offer)
            || self.world.links.iter().flat_map(|link| &link.to_worker).any(is_claim);
        let link = control.link.and_then(|link| self.world.link(link)).filter(|link| link.is_alive);
        let learns_first =
            link.is_none_or(|link| link.to_control.contains(&ToControl::StandDown { fence: *fence }));
        !is_usable && !learns_first
    }

    fn add_network_actions(&mut self) {
        let world = self.world;
        for link in &world.links {
            for lane in Lane::ALL {
                let waiting = link.waiting(lane);
                self.add(waiting > 0, Action::Deliver(link.number, lane));
                self.fault(waiting > 0, Fault::Repeat(link.number, lane));
                self.fault(waiting > 1, Fault::Overtake(link.number, lane));
            }
            self.fault(link.is_alive, Fault::Cut(link.number));
            self.add(!link.is_alive && link.session.is_some(), Action::WorkerDetectsLoss(link.number));
        }
        for message in &world.peer_messages {
            self.add(true, Action::Receive(*message));
            self.fault(true, Fault::Lose(*message));
            self.fault(true, Fault::Duplicate(*message));
        }
    }

    fn add_worker_actions(&mut self) {
        let world = self.world;
        for link in &world.links {
            let is_retired =
                link.session.is_some_and(|session| session.stage == Stage::Retired) && link.is_alive;
            let number = link.number;
            let (on_time, early) = (Action::LingerEnds(number), Timer::LingerEnds(number));
            self.timer(is_retired && link.is_empty(), is_retired, on_time, early);
        }
        self.fault(true, Fault::RestartWorker);
        let Some((owner, _, link, fence)) = world.worker.current_owner() else { return };
        let is_doubted = world.control(owner.other()).sees_other_down;
        self.add(is_doubted && !world.worker.is_settled, Action::Settled);
        let control = world.control(owner);
        let is_served = control.link == Some(link) && control.fence() == Some(fence);
        let is_quiet = world
            .link(link)
            .is_some_and(|link| link.is_alive && link.to_worker.is_empty() && link.to_control.is_empty());
        self.add(!is_served && is_quiet, Action::WorkerTimesOut);
    }
}

/// Returns how many more faults of this kind the budget allows.
fn remaining_budget(world: &World, fault: Fault) -> u8 {
    let budget = &world.budget;
    match fault {
        Fault::Cut(_) => budget.cuts,
        Fault::Lose(_) => budget.losses,
        Fault::Duplicate(_) => budget.duplicates,
        Fault::Repeat(..) | Fault::Overtake(..) => budget.reorderings,
        Fault::Crash(_) => budget.crashes,
        Fault::RestartWorker => budget.restarts,
        Fault::Suspect(_) => budget.suspicions,
        Fault::ChangeRing(_) => budget.ring_changes,
        Fault::Early(_) => budget.early_timers,
    }
}
