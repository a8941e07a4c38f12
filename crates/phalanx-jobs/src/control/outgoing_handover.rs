//! The sending side of a handover: the history of this node's attempts to hand over a worker.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use super::block_reason::Blocker;
use crate::config::CLAIM_RETRY;
use crate::ownership::GIVING_PAUSE;

/// The history of this node's attempts to hand over one worker. The handover in progress is stored in the
/// [`Claim`](super::claim::Claim).
#[derive(Debug, Default)]
pub(super) struct HandoverSender {
    /// The control node that asked for the worker before the handover began, and when it asked.
    wanted_by: Option<(NodeId, Instant)>,
    /// The number of times that this node has offered to hand the worker over to another control node.
    offers: u64,
    /// The end of the backoff after a failed handover.
    backoff_until: Option<Instant>,
    /// The reason why the last attempt to hand the worker over to another control node failed.
    failure: Option<Blocker>,
    /// When the last handover began.
    began_at: Option<Instant>,
}

impl HandoverSender {
    /// Records that the control node `by` has asked for the worker before this node began to hand it over.
    /// This happens if `by` learns of the new placement first, or if the rate limit delays the handover.
    pub(super) fn record_request(&mut self, now: Instant, by: &NodeId) {
        self.wanted_by = Some((by.clone(), now));
    }

    /// Removes the pending request for a handover of this worker. Returns the control node that made the
    /// request, if the request is still recent.
    pub(super) fn take_requester(&mut self, now: Instant) -> Option<NodeId> {
        let (by, requested_at) = self.wanted_by.take()?;
        (now.saturating_duration_since(requested_at) <= CLAIM_RETRY).then_some(by)
    }

    /// Records the start of a handover.
    pub(super) fn begin(&mut self, now: Instant) {
        self.began_at = Some(now);
    }

    /// Records that the handover has completed and returns its duration.
    pub(super) fn end(&mut self, now: Instant) -> Duration {
        self.began_at.take().map_or(Duration::ZERO, |began| now.saturating_duration_since(began))
    }

    /// Increments the offer number.
    pub(super) fn count_offer(&mut self) {
        self.offers += 1;
    }

    /// Returns the number of the last offer.
    pub(super) fn offer_number(&self) -> u64 {
        self.offers
    }

    /// Records a failed handover and starts the backoff before the next one.
    pub(super) fn handle_failed(&mut self, now: Instant, blocker: Blocker) {
        // If the reason is unchanged, keep its original start time.
        let before = self.failure.take().filter(|before| before.reason == blocker.reason);
        self.failure = Some(before.unwrap_or(blocker));
        self.backoff_until = Some(now + GIVING_PAUSE);
    }

    /// Clears the record of the last failed handover. It no longer applies once the worker is assigned to a
    /// different control node.
    pub(super) fn forget_failure(&mut self) {
        self.failure = None;
    }

    /// Clears the handover backoff and the last handover failure, after the worker has accepted this node as
    /// its owner again.
    pub(super) fn handle_attached(&mut self) {
        self.backoff_until = None;
        self.failure = None;
    }

    /// Returns why the last attempt to hand the worker over to the control node that should host it failed.
    pub(super) fn failure(&self) -> Option<&Blocker> {
        self.failure.as_ref()
    }

    /// Returns the end of the backoff after a failed handover.
    pub(super) fn backoff_until(&self) -> Option<Instant> {
        self.backoff_until
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.backoff_until.take_if(|until| *until <= now);
    }
}
