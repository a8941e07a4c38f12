//! The safety properties of the protocol, and the history needed to check them.

use std::collections::BTreeSet;

use stateright::Property;

use crate::model::Ownership;
use crate::turn::Turn;
use crate::world::{Claim, ClaimOf, Node, World};

/// A property violation caused by a single step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Breach {
    FenceIssuedTwice,
    FenceNotAbove,
    FormerOwnerObeyed,
    FormerOwnerHeard,
    TokenTooEarly,
    TokenTooLate,
    GiverGoesOn,
    EventHandledTwice,
    EventLeftOut,
    UnhandledAcknowledged,
    HonestPeerRefused,
}

/// The history of the worker's current boot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct History {
    pub(crate) breaches: BTreeSet<Breach>,
    /// The highest fence that was granted.
    granted: u8,
    /// The fence that was handed over with the last token.
    given: u8,
    /// The highest sequence number passed to an event handler on any node.
    dispatched: u8,
    /// The highest sequence number for which an event handler has returned.
    pub(crate) handled: u8,
    /// Whether every owner change so far was a handover: no node crashed and no owner lost its link.
    pub(crate) is_graceful: bool,
}

impl History {
    pub(crate) fn new() -> Self {
        Self { is_graceful: true, ..Self::default() }
    }

    /// Resets the history for a new boot of the worker. Violations are kept.
    pub(crate) fn start_anew(&mut self) {
        *self = Self { breaches: std::mem::take(&mut self.breaches), ..Self::new() };
    }

    /// Records a control node's crash. The events that it handled may be handled again, even by an earlier
    /// owner.
    pub(crate) fn note_crash(&mut self) {
        (self.is_graceful, self.given) = (false, 0);
    }
}

impl Turn<'_> {
    /// Records and checks a fence that the worker granted.
    pub(crate) fn note_grant(
        &mut self,
        to: Node,
        former: Option<(Node, u8, u8, u8)>,
        claim: &ClaimOf,
        fence: u8,
        by_token: bool,
    ) {
        if fence <= self.world.history.granted {
            self.breach(Breach::FenceIssuedTwice);
        }
        if fence <= claim.last_fence {
            self.breach(Breach::FenceNotAbove);
        }
        self.world.history.granted = self.world.history.granted.max(fence);
        let Some((giver, boot, _, given)) = former else { return };
        if !by_token {
            self.world.history.is_graceful = false;
            return;
        }
        self.world.history.given = given;
        let control = self.world.control(giver);
        if giver == to || !control.up || control.boot != boot {
            return;
        }
        let has_let_go = control.followed.in_hand.is_none()
            && control.followed.cursor.handled() == u64::from(self.world.worker.acked);
        let goes_on = match &control.claim {
            Claim::Active(fence) => *fence == given,
            Claim::Giving(fence, giving) => *fence == given && giving.stage() != phalanx_jobs::Stage::Offered,
            Claim::None | Claim::SentOn | Claim::Attaching { .. } => false,
        };
        let holds = control.fence() == Some(given);
        if holds && !has_let_go {
            self.breach(Breach::TokenTooEarly);
        }
        if goes_on {
            self.breach(Breach::TokenTooLate);
        }
    }

    /// Records that a frame was rejected as a protocol violation. This must not happen unless frames were
    /// reordered or duplicated.
    pub(crate) fn note_break_off(&mut self) {
        if self.world.budget.disorders == self.rules.budget.disorders {
            self.breach(Breach::HonestPeerRefused);
        }
    }

    /// Records and checks the events passed to a handler, under the fence that its node believes it holds.
    pub(crate) fn note_dispatch(&mut self, generation: u8, fence: Option<u8>, first: u8, last: u8) {
        if generation != self.world.worker.generation {
            return;
        }
        let history = &mut self.world.history;
        let (is_again, is_gap) = (first <= history.dispatched, first > history.dispatched + 1);
        let goes_on = fence.is_some_and(|fence| fence <= history.given);
        let is_graceful = history.is_graceful;
        history.dispatched = history.dispatched.max(last);
        if is_again && is_graceful {
            self.breach(Breach::EventHandledTwice);
        }
        if is_gap {
            self.breach(Breach::EventLeftOut);
        }
        if goes_on {
            self.breach(Breach::GiverGoesOn);
        }
    }
}

/// Returns whether no step so far has caused this violation.
fn is_kept(world: &World, breach: Breach) -> bool {
    !world.history.breaches.contains(&breach)
}

/// Returns each control node that believes it holds a fence of the worker's current boot, with that fence.
fn holders(world: &World) -> impl Iterator<Item = (Node, u8)> + '_ {
    let generation = world.worker.generation;
    let present = move |node: &Node| world.control(*node).generation == generation;
    Node::ALL.into_iter().filter(present).filter_map(|node| Some((node, world.control(node).fence()?)))
}

/// Returns whether no two control nodes claim the same fence, and only the actual owner claims the current
/// one.
fn has_one_holder(world: &World) -> bool {
    let fences: Vec<u8> = holders(world).map(|(_, fence)| fence).collect();
    let is_double = fences.len() == 2 && fences[0] == fences[1];
    let is_right = |(node, fence): (Node, u8)| match world.worker.present() {
        Some((owner, boot, _, present)) if present == fence => {
            (owner, boot) == (node, world.control(node).boot)
        }
        _ => true,
    };
    !is_double && holders(world).all(is_right)
}

/// Returns whether control nodes know only fences that the worker has issued.
fn fences_are_known_after_they_are_issued(world: &World) -> bool {
    let known = world.controls.iter().filter(|control| control.generation == world.worker.generation);
    known.map(|control| control.last_fence).all(|fence| fence <= world.history.granted)
}

pub(crate) fn properties() -> Vec<Property<Ownership>> {
    vec![
        Property::always("no fence is issued twice", |_, w| is_kept(w, Breach::FenceIssuedTwice)),
        Property::always("fences increase at each control node", |_, w| is_kept(w, Breach::FenceNotAbove)),
        Property::always("only the owner holds the current fence", |_, w| has_one_holder(w)),
        Property::always("no fence is known before it is issued", |_, w| {
            fences_are_known_after_they_are_issued(w)
        }),
        Property::always("commands run only under the current fence", |_, w| {
            is_kept(w, Breach::FormerOwnerObeyed)
        }),
        Property::always("messages of a former owner have no effect", |_, w| {
            is_kept(w, Breach::FormerOwnerHeard)
        }),
        Property::always("a token is accepted only after its issuer's handlers have returned", |_, w| {
            is_kept(w, Breach::TokenTooEarly)
        }),
        Property::always("a token is accepted only before its issuer resumes", |_, w| {
            is_kept(w, Breach::TokenTooLate)
        }),
        Property::always("a former owner handles no events after a handover", |_, w| {
            is_kept(w, Breach::GiverGoesOn)
        }),
        Property::always("graceful moves repeat no event", |_, w| is_kept(w, Breach::EventHandledTwice)),
        Property::always("no event is skipped", |_, w| is_kept(w, Breach::EventLeftOut)),
        Property::always("only handled events are acknowledged", |_, w| {
            is_kept(w, Breach::UnhandledAcknowledged)
        }),
        Property::always("a correct peer is never rejected for a protocol violation", |_, w| {
            is_kept(w, Breach::HonestPeerRefused)
        }),
    ]
}
