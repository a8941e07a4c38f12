//! The control node's ownership policy, which derives the next step from the acting owner and the proxy's
//! state.
//!
//! The decision is a pure function of three facts, so it can be read and tested as a table. A suspected node
//! counts as alive: [`Owners::acting`](super::Owners) skips only nodes that membership considers down.

use super::Acting;

/// A control node's current relationship with a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holding {
    /// The node has no link to the worker.
    NoLink,
    /// This node has a link to the worker, but holds no fencing token for it.
    Link,
    /// This control node has a link to the worker, and has already told the worker to connect to its owner
    /// instead.
    Redirected,
    /// The control node has asked to become the worker's owner, and is waiting for the reply.
    Claiming,
    /// This node hosts the worker and holds its current fencing token.
    Active,
    /// This node holds the worker's current fencing token, and is handing the worker over to the control node
    /// that should now host it.
    Giving,
    /// This node holds the worker's current fencing token and is handing the worker over, but the receiver is
    /// no longer the node that should host it.
    GivingAstray,
    /// The node holds the worker's current fencing token and has offered to hand the worker over. The offer
    /// cannot be withdrawn.
    Offered,
}

/// The action that a control node should take next for a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Do nothing for now.
    Wait,
    /// Ask the worker to accept this node as its owner.
    Claim,
    /// Redirect the worker to the control node that should now host it.
    Redirect,
    /// Hand the worker over to the control node that should now host it, as soon as the rate limit allows.
    Give,
    /// Cancel the handover and keep the worker.
    Keep,
}

/// The ownership policy, which decides whether a control node claims, redirects or hands over a worker.
#[derive(Debug, Clone, Copy)]
pub struct Steward;

impl Steward {
    /// Returns what this control node should do next about one worker.
    ///
    /// `acting` is the control node that should host the worker, and `mine` says whether that is this node.
    /// `by_dialling` says whether the worker must dial its owner. It is `false` for a control node's own
    /// worker, which is already linked to all control nodes.
    #[must_use]
    pub fn next(holding: Holding, acting: Option<&Acting>, mine: bool, by_dialling: bool) -> Step {
        use Holding::{Active, Claiming, Giving, GivingAstray, Link, NoLink, Offered, Redirected};
        match (holding, acting.is_some(), mine) {
            (GivingAstray, ..) => Step::Keep,
            // Change nothing while there is no acting owner.
            (_, false, _) | (NoLink | Claiming | Giving | Offered, ..) => Step::Wait,
            (Link | Redirected, true, true) => Step::Claim,
            (Link, true, false) if by_dialling => Step::Redirect,
            (Link | Redirected, true, false) | (Active, true, true) => Step::Wait,
            (Active, true, false) => Step::Give,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::{AddressList, NodeId};

    #[test]
    fn policy_matches_decision_table() {
        let acting = Acting {
            node: NodeId::new("a").unwrap(),
            addresses: AddressList::default(),
            standbys: Vec::new(),
        };
        let next = |holding, mine, by_dialling| Steward::next(holding, Some(&acting), mine, by_dialling);
        assert_eq!(next(Holding::Link, true, true), Step::Claim);
        assert_eq!(next(Holding::Redirected, true, true), Step::Claim);
        assert_eq!(next(Holding::Link, false, true), Step::Redirect);
        assert_eq!(next(Holding::Link, false, false), Step::Wait);
        assert_eq!(next(Holding::Redirected, false, true), Step::Wait);
        assert_eq!(next(Holding::Active, false, true), Step::Give);
        assert_eq!(next(Holding::Active, true, true), Step::Wait);
        assert_eq!(next(Holding::Giving, false, true), Step::Wait);
        assert_eq!(next(Holding::GivingAstray, true, true), Step::Keep);
        assert_eq!(next(Holding::Offered, true, true), Step::Wait);
        assert_eq!(Steward::next(Holding::Active, None, false, true), Step::Wait);
        assert_eq!(Steward::next(Holding::GivingAstray, None, false, true), Step::Keep);
    }
}
