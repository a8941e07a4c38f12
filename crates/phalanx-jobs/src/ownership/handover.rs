//! The current owner's side of a handover, from the decision to move a worker until the worker's stand-down
//! message.
//!
//! A handover is make-before-break: the owner keeps serving while the worker connects to the receiver. Only
//! when the receiver has a link to the worker and requests it does the owner quiesce. After its offer the
//! owner handles no more events, so the receiver continues exactly where the owner stopped. If anything
//! fails, the owner resumes, because it never gave up ownership.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

/// The timeout for each step of a handover: waiting for the new owner's request, quiescing, and waiting for
/// the worker to tell the old owner to stand down.
pub const GIVING_STEP_MAX: Duration = Duration::from_secs(30);

/// The backoff before a failed handover is retried.
pub const GIVING_PAUSE: Duration = Duration::from_secs(10);

/// How long a worker may take to connect to the receiver before its handover stops counting against the
/// concurrency limit. A worker that cannot reach the receiver would otherwise delay other handovers for the
/// whole step timeout.
const SLOW_LINK_AFTER: Duration = Duration::from_secs(5);

/// The stage of a handover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// The worker was asked to connect to its next owner, and that control node has not requested the
    /// handover yet.
    Calling,
    /// The receiving control node has asked to take over the worker, and the current owner is waiting for
    /// running event handlers to finish.
    Quieting,
    /// The owner has sent its offer to the receiver.
    Offered,
}

/// The state of one handover at the current owner.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Handover {
    to: NodeId,
    stage: Stage,
    until: Instant,
    /// The deadline for the receiving control node to request the worker. If it has not done so by then, this
    /// handover no longer counts against the limit on concurrent handovers.
    late_at: Option<Instant>,
}

impl Handover {
    /// Starts a handover of the worker to the control node `to`.
    #[must_use]
    pub fn new(now: Instant, to: NodeId) -> Self {
        Self { to, stage: Stage::Calling, until: now + GIVING_STEP_MAX, late_at: Some(now + SLOW_LINK_AFTER) }
    }

    /// Returns the control node that receives the worker.
    #[must_use]
    pub fn to(&self) -> &NodeId {
        &self.to
    }

    /// Returns the handover's current stage.
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Returns whether the handover counts against the limit on concurrent moves.
    #[must_use]
    pub fn counts(&self) -> bool {
        self.late_at.is_some() || self.stage != Stage::Calling
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout).
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.stage == Stage::Calling { self.late_at } else { None }
    }

    /// Stops counting this handover against the limit on concurrent handovers if the worker is slow to
    /// connect to its new control node.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.late_at.take_if(|at| *at <= now);
    }

    /// Returns the deadline of the current step.
    #[must_use]
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Handles a request from the control node `by` to take over the worker. The request is ignored unless
    /// `by` is the intended receiver of the handover.
    pub fn handle_wanted(&mut self, now: Instant, by: &NodeId) {
        if *by == self.to && self.stage == Stage::Calling {
            self.stage = Stage::Quieting;
            self.until = now + GIVING_STEP_MAX;
        }
    }

    /// Records that none of the worker's event handlers is running. Returns whether the handover offer should
    /// now be sent to the receiving control node.
    pub fn handle_quiet(&mut self, now: Instant) -> bool {
        let ready = self.stage == Stage::Quieting;
        if ready {
            self.stage = Stage::Offered;
            self.until = now + GIVING_STEP_MAX;
        }
        ready
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    #[test]
    fn handover_quiesces_for_receiver_and_offers_once() {
        let now = Instant::now();
        let node = |name| NodeId::new(name).unwrap();
        let mut handover = Handover::new(now, node("b"));
        assert!(!handover.handle_quiet(now), "the receiver has not requested the worker");
        assert!(handover.counts());
        handover.handle_timeout(handover.poll_timeout().unwrap());
        assert!(!handover.counts(), "a slow handover must not delay others");
        handover.handle_wanted(now, &node("c"));
        assert_eq!(handover.stage(), Stage::Calling);
        let later = now + Duration::from_secs(29);
        handover.handle_wanted(later, &node("b"));
        assert_eq!((handover.stage(), handover.until()), (Stage::Quieting, later + GIVING_STEP_MAX));
        assert!(handover.counts());
        assert!(handover.handle_quiet(later));
        assert!(!handover.handle_quiet(later));
        handover.handle_wanted(later, &node("b"));
        assert_eq!(handover.stage(), Stage::Offered);
    }
}
