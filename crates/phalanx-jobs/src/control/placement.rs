//! Applies placement to one worker: the proxy claims, redirects or keeps the worker, and handles its
//! responses.

use std::time::Instant;

use phalanx_base::{NodeStatus, Role, Usage};

use super::claim::Claim;
use super::limits::CLASSES_MAX;
use super::proxy::{Proxy, WorkerReport};
use super::{ControlEvent, Effects};
use crate::class::CLASS_NAME_BYTES_MAX;
use crate::config::{CLAIM_RETRY, LINGER, OFFER_RETRY};
use crate::ownership::{Holding, Owners, Stage, Step, Steward};
use crate::session::Violation;
use crate::wire::{Attach, Attached, Kind, Nack, Redirect};

impl Proxy {
    /// Returns whether the worker should currently be hosted by a control node other than this one.
    pub(super) fn is_elsewhere(&self, owners: &dyn Owners) -> bool {
        self.acting.as_ref().is_some_and(|acting| !owners.is_me(&acting.node))
    }

    /// Claims the worker, redirects it, keeps it or does nothing, depending on which control node should
    /// currently host it.
    pub(crate) fn apply_placement(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) {
        let acting = owners.acting(&self.worker);
        if acting.as_ref().map(|acting| &acting.node) != self.acting.as_ref().map(|acting| &acting.node) {
            self.sender.forget_failure();
            if self.claim == Claim::Redirected && self.linger_until.is_none() {
                // The worker was redirected to a node that is no longer its owner.
                self.claim = Claim::None;
            }
        }
        if self.acting != acting {
            self.acting = acting;
            self.knows_standbys = false;
        }

        let mine = self.acting.as_ref().is_some_and(|acting| {
            let fails_over = self.fence().is_none() && self.failover_for.as_ref() == Some(&acting.node);
            owners.is_me(&acting.node) || fails_over
        });
        let by_dialling = self.link.as_ref().is_some_and(|link| link.role == Role::Worker);
        match Steward::next(self.holding(), self.acting.as_ref(), mine, by_dialling) {
            Step::Wait => {}
            Step::Claim => self.attach(now, owners, fx),
            Step::Redirect => {
                if let (Some(link), Some(acting)) = (&self.link, &self.acting) {
                    self.claim = Claim::Redirected;
                    fx.send(link.link, Redirect { owner: acting.as_standby(), roster: owners.roster() });
                }
            }
            // The shard starts the handover, subject to its rate limit.
            Step::Give => {}
            Step::Keep => self.cancel_handover(now, fx),
        }

        self.watch_own_worker(now, owners);
    }

    fn holding(&self) -> Holding {
        if self.link.is_none() {
            return Holding::NoLink;
        }
        match &self.claim {
            Claim::None => Holding::Link,
            Claim::Redirected => Holding::Redirected,
            Claim::Attaching { .. } => Holding::Claiming,
            Claim::Active(_) => Holding::Active,
            Claim::HandingOver(_, handover) if handover.stage() == Stage::Offered => Holding::Offered,
            Claim::HandingOver(_, handover) => match &self.acting {
                Some(acting) if acting.node == *handover.to() => Holding::Giving,
                _ => Holding::GivingAstray,
            },
        }
    }

    fn attach(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) {
        let (Some(link), Some(acting)) = (&self.link, &self.acting) else { return };
        self.claim = Claim::Attaching { retry_at: None };
        if let Some(session) = &mut self.session {
            session.reopen(now);
        }

        // A node in a minority is probably the one that is cut off, so it takes only its built-in worker from a live owner.
        let may_displace = || owners.is_me(&self.worker) || !is_in_minority(owners);
        let attach = Attach {
            roster: owners.roster(),
            last_fence: self.last_fence,
            sees_down: self.refused_for.clone().filter(|present| owners.is_down(present) && may_displace()),
            handover_token: self.receiver.offer(now).map(|offer| offer.token.clone()),
            standbys: acting.to_dial(),
        };
        self.knows_standbys = true;
        fx.send(link.link, attach);
    }

    /// Handles the worker's acceptance of this node as its host.
    pub(super) fn handle_attached(
        &mut self,
        now: Instant,
        attached: Attached,
        owners: &dyn Owners,
        fx: &mut Effects,
    ) -> Result<(), Violation> {
        if attached.fence <= self.last_fence {
            return Err(Violation::OutOfOrder(Kind::Attached));
        }
        let has_long_name = attached.classes.iter().any(|class| class.name.len() > CLASS_NAME_BYTES_MAX);
        if attached.classes.len() > CLASSES_MAX || has_long_name {
            return Err(Violation::TooLarge(Kind::Attached));
        }

        let states = self.receiver.offer(now).map(|offer| offer.states.clone());
        self.receiver.drop_offer();
        if let Some(logs) = self.boots.current_mut() {
            logs.expect_states(states.unwrap_or_default());
            logs.begin(attached.tasks)?;
        }

        self.boots.end_absence();
        if let Some(session) = &mut self.session {
            session.grant(now, attached.fence);
        }
        self.last_fence = attached.fence;
        self.claim = Claim::Active(attached.fence);
        self.refused_for = None;
        self.failover_for = None;
        self.linger_until = None;
        self.sender.handle_attached();
        if let Some(link) = &self.link {
            fx.event(ControlEvent::OpenEventLane(link.link));
        }

        let Attached { tasks, labels, classes, .. } = attached;
        self.reported = WorkerReport { tasks, labels, classes, usage: Usage::default() };
        fx.changes.record(&self.worker);
        self.set_status(attached.status, fx);
        self.allow_events(now, attached.fence, owners, fx);

        // Placement may have changed while the claim was in flight.
        self.apply_placement(now, owners, fx);
        Ok(())
    }

    /// Handles a worker's refusal of this node's claim because the worker has another live owner. Asks that
    /// owner for a handover, unless the owner has already offered one.
    pub(super) fn handle_nack(&mut self, now: Instant, nack: Nack, owners: &dyn Owners, fx: &mut Effects) {
        let Nack { present, fence } = nack;
        if !matches!(self.claim, Claim::Attaching { .. }) {
            return;
        }
        self.last_fence = self.last_fence.max(fence);

        // The worker no longer needs a fallback host, unless its owner is cut off.
        let failover_target = if owners.is_down(&present) { None } else { self.failover_for.take() };
        if failover_target.is_some()
            && failover_target.as_ref() == self.acting.as_ref().map(|acting| &acting.node)
        {
            self.claim = Claim::Redirected;
            return;
        }

        let offered = self.receiver.offer(now).is_some_and(|offer| offer.fence == fence);
        let retry = if offered { OFFER_RETRY } else { CLAIM_RETRY };
        if !offered {
            self.receiver.drop_offer();
            self.request_handover(&present, owners, fx);
        }

        self.refused_for = Some(present);
        self.claim = Claim::Attaching { retry_at: Some(now + retry) };
    }

    /// Handles the worker's notice that it has accepted another control node as its owner.
    pub(super) fn stand_down(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) {
        let was_handed_over = matches!(self.claim, Claim::HandingOver(..));
        if was_handed_over {
            fx.handovers.given += 1;
            fx.handovers.durations.note(self.sender.end(now));
        }
        self.claim = Claim::Redirected;
        self.retire(now);
        self.boots.request_survivors(now, fx);
        match (was_handed_over, self.generation()) {
            (true, Some(generation)) => self.boots.reset(generation, fx),
            _ => self.boots.supersede(),
        }
        self.set_status(NodeStatus::Connecting, fx);
        self.apply_placement(now, owners, fx);
    }

    /// Retires the session, which then only delivers outstanding replies.
    pub(super) fn retire(&mut self, now: Instant) {
        self.linger_until = Some(now + LINGER);
        if let Some(session) = &mut self.session {
            session.retire(now);
        }
    }
}

/// Returns whether this node sees fewer than half of the control nodes. Either side of an even split may have the quorum.
fn is_in_minority(owners: &dyn Owners) -> bool {
    let controls = owners.controls();
    let down = controls.iter().filter(|control| owners.is_down(control)).count();
    !owners.may_give() && 2 * down > controls.len()
}
