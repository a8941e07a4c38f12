//! The safety properties of the protocol, and the history needed to check them.

use std::collections::BTreeSet;

use stateright::Property;

use crate::ownership_model::model::Ownership;
use crate::ownership_model::transition::Transition;
use crate::ownership_model::world::{AttachRequest, Claim, Node, World};

/// A property violation caused by a single step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Violation {
    FenceIssuedTwice,
    FenceNotAbove,
    FormerOwnerObeyed,
    FormerOwnerAccepted,
    TokenTooEarly,
    TokenTooLate,
    FormerOwnerResumed,
    EventHandledTwice,
    EventSkipped,
    UnhandledAcknowledged,
    CorrectPeerRejected,
}

/// The history of the worker's current boot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct History {
    pub(crate) violations: BTreeSet<Violation>,
    /// The highest fencing token that the worker has granted.
    granted: u8,
    /// The fencing token of the control node that issued the most recently used handover token.
    handed_over: u8,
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

    /// Resets the history when the worker restarts. Recorded violations are kept.
    pub(crate) fn reset(&mut self) {
        *self = Self { violations: std::mem::take(&mut self.violations), ..Self::new() };
    }

    /// Records that a control node crashed. The events that it handled are then allowed to be handled again,
    /// even by an earlier owner of the worker.
    pub(crate) fn note_crash(&mut self) {
        (self.is_graceful, self.handed_over) = (false, 0);
    }
}

impl Transition<'_> {
    /// Records that the worker granted a fencing token, and checks the grant against the safety properties.
    pub(crate) fn note_grant(
        &mut self,
        to: Node,
        former: Option<(Node, u8, u8, u8)>,
        claim: &AttachRequest,
        fence: u8,
        by_token: bool,
    ) {
        if fence <= self.world.history.granted {
            self.record_violation(Violation::FenceIssuedTwice);
        }
        if fence <= claim.last_fence {
            self.record_violation(Violation::FenceNotAbove);
        }
        self.world.history.granted = self.world.history.granted.max(fence);
        let Some((former_owner, boot, _, given)) = former else { return };
        if !by_token {
            self.world.history.is_graceful = false;
            return;
        }
        self.world.history.handed_over = given;
        let control = self.world.control(former_owner);
        if former_owner == to || !control.up || control.boot != boot {
            return;
        }
        let is_drained = control.progress.handling.is_none()
            && control.progress.cursor.handled() == u64::from(self.world.worker.acked);
        let has_resumed = match &control.claim {
            Claim::Active(fence) => *fence == given,
            Claim::HandingOver(fence, giving) => {
                *fence == given && giving.stage() != phalanx_jobs::Stage::Offered
            }
            Claim::None | Claim::Redirected | Claim::Attaching { .. } => false,
        };
        let holds = control.fence() == Some(given);
        if holds && !is_drained {
            self.record_violation(Violation::TokenTooEarly);
        }
        if has_resumed {
            self.record_violation(Violation::TokenTooLate);
        }
    }

    /// Records that a frame was rejected as a protocol violation. This must not happen unless frames were
    /// reordered or duplicated.
    pub(crate) fn note_rejection(&mut self) {
        if self.world.budget.reorderings == self.rules.budget.reorderings {
            self.record_violation(Violation::CorrectPeerRejected);
        }
    }

    /// Records that the events `first` to `last` were passed to an event handler, and checks the safety
    /// properties. `fence` is the fencing token that the handler's node believes it holds.
    pub(crate) fn note_dispatch(&mut self, generation: u8, fence: Option<u8>, first: u8, last: u8) {
        if generation != self.world.worker.generation {
            return;
        }
        let history = &mut self.world.history;
        let (is_again, is_gap) = (first <= history.dispatched, first > history.dispatched + 1);
        let has_resumed = fence.is_some_and(|fence| fence <= history.handed_over);
        let is_graceful = history.is_graceful;
        history.dispatched = history.dispatched.max(last);
        if is_again && is_graceful {
            self.record_violation(Violation::EventHandledTwice);
        }
        if is_gap {
            self.record_violation(Violation::EventSkipped);
        }
        if has_resumed {
            self.record_violation(Violation::FormerOwnerResumed);
        }
    }
}

/// Returns whether no step so far has caused this violation.
fn is_absent(world: &World, violation: Violation) -> bool {
    !world.history.violations.contains(&violation)
}

/// Returns each control node that believes it holds a fencing token from the current worker process, together
/// with that token.
fn holders(world: &World) -> impl Iterator<Item = (Node, u8)> + '_ {
    let generation = world.worker.generation;
    let is_current = move |node: &Node| world.control(*node).generation == generation;
    Node::ALL.into_iter().filter(is_current).filter_map(|node| Some((node, world.control(node).fence()?)))
}

/// Returns whether no two control nodes claim the same fencing token, and only the worker's actual owner
/// claims the current token.
fn has_one_holder(world: &World) -> bool {
    let fences: Vec<u8> = holders(world).map(|(_, fence)| fence).collect();
    let is_double = fences.len() == 2 && fences[0] == fences[1];
    let is_owner = |(node, fence): (Node, u8)| match world.worker.current_owner() {
        Some((owner, boot, _, current)) if current == fence => {
            (owner, boot) == (node, world.control(node).boot)
        }
        _ => true,
    };
    !is_double && holders(world).all(is_owner)
}

/// Returns whether every fencing token that a control node knows was really issued by the worker.
fn fences_are_known_after_they_are_issued(world: &World) -> bool {
    let known = world.controls.iter().filter(|control| control.generation == world.worker.generation);
    known.map(|control| control.last_fence).all(|fence| fence <= world.history.granted)
}

pub(crate) fn properties() -> Vec<Property<Ownership>> {
    vec![
        Property::always("no fence is issued twice", |_, w| is_absent(w, Violation::FenceIssuedTwice)),
        Property::always("fences increase at each control node", |_, w| {
            is_absent(w, Violation::FenceNotAbove)
        }),
        Property::always("only the owner holds the current fence", |_, w| has_one_holder(w)),
        Property::always("no fence is known before it is issued", |_, w| {
            fences_are_known_after_they_are_issued(w)
        }),
        Property::always("commands run only under the current fence", |_, w| {
            is_absent(w, Violation::FormerOwnerObeyed)
        }),
        Property::always("messages of a former owner have no effect", |_, w| {
            is_absent(w, Violation::FormerOwnerAccepted)
        }),
        Property::always("a token is accepted only after its issuer's handlers have returned", |_, w| {
            is_absent(w, Violation::TokenTooEarly)
        }),
        Property::always("a token is accepted only before its issuer resumes", |_, w| {
            is_absent(w, Violation::TokenTooLate)
        }),
        Property::always("a former owner handles no events after a handover", |_, w| {
            is_absent(w, Violation::FormerOwnerResumed)
        }),
        Property::always("graceful moves repeat no event", |_, w| is_absent(w, Violation::EventHandledTwice)),
        Property::always("no event is skipped", |_, w| is_absent(w, Violation::EventSkipped)),
        Property::always("only handled events are acknowledged", |_, w| {
            is_absent(w, Violation::UnhandledAcknowledged)
        }),
        Property::always("a correct peer is never rejected for a protocol violation", |_, w| {
            is_absent(w, Violation::CorrectPeerRejected)
        }),
    ]
}
