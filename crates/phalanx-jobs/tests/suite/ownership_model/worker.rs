//! The model of the worker. The `Arbiter` decides each claim, and this module acts on the verdict as the
//! worker's core does.

use phalanx_base::{Fence, RosterVersion};
use phalanx_jobs::wire::Attach;
use phalanx_jobs::{LinkNumber, Verdict};

use crate::ownership_model::network::{Admitted, Command, Event, ToControl, ToWorker};
use crate::ownership_model::properties::Violation;
use crate::ownership_model::rules::Mutant;
use crate::ownership_model::transition::{Transition, after_hold_periods};
use crate::ownership_model::world::{AttachRequest, Node, Token, Worker, fence_number};

impl Transition<'_> {
    /// Handles a frame that the worker received on the control lane of a link.
    pub(crate) fn handle_at_worker(&mut self, link: u8, frame: ToWorker) {
        match frame {
            ToWorker::Attach(claim) => self.handle_attach(link, claim),
            ToWorker::Redirect(owner) => {
                self.world.worker.refused.remove(&link);
                if !self.is_linked(owner) {
                    self.world.worker.redirected = Some(owner);
                }
            }
            ToWorker::Heartbeat { fence, roster } => match self.admit(link, fence) {
                Admitted::Yes => {
                    self.note_effect(link, fence);
                    let arbiter = &mut self.world.worker.arbiter;
                    arbiter.handle_beat(LinkNumber(link.into()), RosterVersion(roster.into()));
                    self.world.worker.is_flowing = true;
                    self.pump_events();
                }
                Admitted::Late => {}
                Admitted::Violation => self.reject_at_worker(link),
            },
            ToWorker::Ack { fence, through } => match self.admit(link, fence) {
                Admitted::Yes => {
                    self.note_effect(link, fence);
                    self.handle_ack(through);
                }
                Admitted::Late if self.rules.has(Mutant::LateAcknowledgementsTaken) => {
                    self.note_effect(link, fence);
                    self.handle_ack(through);
                }
                Admitted::Late => {}
                Admitted::Violation => self.reject_at_worker(link),
            },
        }
    }

    fn is_linked(&self, node: Node) -> bool {
        self.world.links.iter().any(|link| link.control == node && link.session.is_some())
    }

    fn admit(&self, link: u8, fence: u8) -> Admitted {
        let session = self.world.link(link).and_then(|link| link.session);
        session.map_or(Admitted::Late, |session| session.admit(fence))
    }

    fn reject_at_worker(&mut self, link: u8) {
        self.note_rejection();
        self.close_at_worker(link);
    }

    /// Called when a frame takes effect on the worker. Records a violation unless the frame came from the
    /// current owner with the current fencing token.
    fn note_effect(&mut self, link: u8, fence: u8) {
        let node = self.world.link(link).map(|link| link.control);
        let is_current = self
            .world
            .worker
            .current_owner()
            .is_some_and(|(owner, _, _, current)| Some(owner) == node && current == fence);
        if !is_current {
            self.record_violation(Violation::FormerOwnerAccepted);
        }
    }

    fn handle_ack(&mut self, through: u8) {
        let worker = &mut self.world.worker;
        worker.acked = worker.acked.max(through);
        worker.sent = worker.sent.max(worker.acked);
        if self.world.worker.acked > self.world.history.handled {
            self.record_violation(Violation::UnhandledAcknowledged);
        }
    }

    fn handle_attach(&mut self, link: u8, claim: AttachRequest) {
        let Some(node) = self.world.link(link).map(|link| link.control) else { return };
        let is_given = self.has_valid_token(node, &claim);
        let former = self.world.worker.current_owner();
        let worker = &mut self.world.worker;
        let now = after_hold_periods(worker.hold_periods);
        let boot = self.world.links.iter().find(|known| known.number == link).map_or(0, |link| link.boot);
        let verdict = worker.arbiter.handle_attach(
            now,
            LinkNumber(link.into()),
            &node.boot(boot),
            &claim.as_attach(),
            is_given,
        );
        match verdict {
            Verdict::Refused { present, fence } => {
                worker.refused.insert(link, claim);
                let nack = ToControl::Nack { present: Node::of(&present), fence: fence_number(fence) };
                self.send_to_control(link, nack);
            }
            Verdict::Granted { fence, .. } => {
                self.note_grant(node, former, &claim, fence_number(fence), is_given);
                self.grant(link, former.map(|(_, _, link, fence)| (link, fence)), fence_number(fence));
            }
        }
    }

    fn grant(&mut self, link: u8, former: Option<(u8, u8)>, fence: u8) {
        if let Some((former, former_fence)) = former.filter(|(former, _)| *former != link) {
            if !self.rules.has(Mutant::StandDownNotSent) {
                self.send_to_control(former, ToControl::StandDown { fence: former_fence });
            }
            if let Some(session) = self.link(former).and_then(|link| link.session.as_mut()) {
                session.retire();
            }
        }
        if let Some(session) = self.link(link).and_then(|link| link.session.as_mut()) {
            session.grant(fence);
        }
        let worker = &mut self.world.worker;
        worker.is_settled = false;
        worker.refused.remove(&link);
        worker.is_flowing = false;
        worker.sent = worker.acked;
        let acked = worker.acked;
        self.send_to_control(link, ToControl::Attached { fence, acked });
    }

    /// Returns whether an ownership claim has a valid handover token. The current owner must have issued the
    /// token to `receiver`, and the worker must have received all of that owner's event acknowledgements.
    fn has_valid_token(&self, receiver: Node, claim: &AttachRequest) -> bool {
        let (Some(token), Some((_, _, _, fence))) = (claim.token, self.world.worker.current_owner()) else {
            return false;
        };
        let Worker { generation, acked, .. } = self.world.worker;
        let cursor = if self.rules.has(Mutant::CursorsIgnored) { token.cursor } else { acked };
        token == Token { generation, fence, receiver, cursor }
    }

    /// Handles a command that the worker received.
    pub(crate) fn handle_command(&mut self, link: u8, command: Command) {
        let worker = &self.world.worker;
        let holds = worker.arbiter.holds(LinkNumber(link.into()), Fence(command.fence.into()));
        let runs =
            command.generation == worker.generation && (holds || self.rules.has(Mutant::FormerOwnerObeyed));
        let node = self.world.link(link).map(|link| link.control);
        let is_current = worker.current_owner().is_some_and(|(owner, boot, _, fence)| {
            (Some(owner), boot, fence) == (node, command.boot, command.fence)
        });
        if runs && !is_current {
            self.record_violation(Violation::FormerOwnerObeyed);
        }
    }

    fn pump_events(&mut self) {
        let Some((_, _, link, fence)) = self.world.worker.current_owner() else { return };
        let first = self.world.worker.sent + 1;
        let last = self.rules.events;
        self.world.worker.sent = last.max(self.world.worker.sent);
        if let Some(link) = self.link(link).filter(|link| link.is_alive) {
            link.events.extend((first..=last).map(|sequence| Event { fence, sequence }));
        }
    }

    /// Closes a link from the worker's end.
    pub(crate) fn close_at_worker(&mut self, link: u8) {
        self.lose_at_worker(link);
        self.cut(link);
    }

    /// Handles the loss of a link at the worker.
    pub(crate) fn lose_at_worker(&mut self, link: u8) {
        if let Some(link) = self.link(link) {
            link.session = None;
        }
        self.world.worker.refused.remove(&link);
        self.orphan(link);
        self.forget_links();
    }

    /// Makes the worker drop its owner if the owner was connected over `link`. The worker then grants the
    /// best of the ownership claims that it refused earlier, without waiting for the claimant to retry.
    fn orphan(&mut self, link: u8) {
        let worker = &mut self.world.worker;
        if !worker.arbiter.handle_lost(LinkNumber(link.into())) {
            return;
        }
        worker.is_settled = false;
        self.world.history.is_graceful = false;
        if self.rules.has(Mutant::FencesForgotten) {
            worker.arbiter = phalanx_jobs::Arbiter::default();
        }
        let best = worker.refused.iter().filter(|(claimant, _)| **claimant != link);
        let best = best.max_by_key(|(_, claim)| claim.roster).map(|(claimant, claim)| (*claimant, *claim));
        if let Some((claimant, claim)) = best {
            worker.refused.remove(&claimant);
            self.handle_attach(claimant, claim);
        }
    }

    /// Restarts the worker with a new generation.
    pub(crate) fn restart_worker(&mut self) {
        let generation = self.world.worker.generation + 1;
        self.world.worker = Worker::started(generation);
        self.world.history.reset();
        for link in &mut self.world.links {
            link.session = None;
        }
        self.forget_links();
    }
}

impl AttachRequest {
    fn as_attach(self) -> Attach {
        Attach {
            roster: RosterVersion(self.roster.into()),
            last_fence: Fence(self.last_fence.into()),
            sees_down: self.sees_down.map(|node| node.id().clone()),
            // The token has already been checked, and the arbiter only gets the result.
            handover_token: None,
            standbys: Vec::new(),
        }
    }
}
