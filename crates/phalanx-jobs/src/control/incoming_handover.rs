//! The receiving side of a handover: the offers that this node has received for a worker.

use std::time::{Duration, Instant};

use phalanx_base::{Fence, Generation};

use crate::ownership::GIVING_STEP_MAX;
use crate::wire::{Declined, Offer};

/// The identity of a handover offer. Later offers compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OfferId {
    /// The generation of the worker process that the offer is about.
    generation: Generation,
    /// The fencing token of the control node that made the handover offer.
    fence: Fence,
    number: u64,
}

impl From<&Offer> for OfferId {
    fn from(offer: &Offer) -> Self {
        Self { generation: offer.generation, fence: offer.fence, number: offer.number }
    }
}

/// The handover offers received for one worker. Duplicates of an offer may arrive late, even after newer
/// offers.
#[derive(Debug, Default)]
pub(super) struct HandoverReceiver {
    /// The handover offer that this node has accepted, and when it expires.
    offer: Option<(Offer, Instant)>,
    /// The last handover offer that this node declined. A late duplicate of that offer must not be accepted,
    /// because its sender has resumed hosting the worker.
    declined: Option<OfferId>,
    /// The last handover offer that this node accepted. A duplicate of it must not be declined, because its
    /// sender would then resume hosting the worker.
    taken: Option<OfferId>,
}

impl HandoverReceiver {
    /// Returns whether `offer` was already declined or is older than another offer.
    pub(super) fn is_late(&self, offer: &Offer) -> bool {
        let id = Some(OfferId::from(offer));
        id <= self.declined || id < self.taken
    }

    /// Accepts an offer and stores its token for the next claim.
    pub(super) fn take(&mut self, now: Instant, offer: Offer) {
        let valid = Duration::from_millis(offer.valid_ms).min(GIVING_STEP_MAX);
        self.taken = Some(OfferId::from(&offer));
        self.offer = Some((offer, now + valid));
    }

    /// Declines an offer. Returns the message for its sender, or `None` if the offer was already accepted.
    pub(super) fn decline(&mut self, offer: Offer) -> Option<Declined> {
        let id = Some(OfferId::from(&offer));
        // The worker may already have the token. Declining now would let the sender keep running alongside
        // the new owner.
        if self.taken == id {
            return None;
        }
        self.declined = self.declined.max(id);
        Some(Declined { worker: offer.worker, fence: offer.fence, number: offer.number })
    }

    /// Returns the accepted offer if it has not expired.
    pub(super) fn offer(&self, now: Instant) -> Option<&Offer> {
        self.offer.as_ref().filter(|(_, until)| now < *until).map(|(offer, _)| offer)
    }

    /// Discards the handover offer, because the offer was used or its sender no longer owns the worker.
    pub(super) fn drop_offer(&mut self) {
        self.offer = None;
    }

    /// Returns whether this node has never received a handover offer for the worker. If so, there is no
    /// duplicate offer to watch for.
    pub(super) fn is_empty(&self) -> bool {
        self.offer.is_none() && self.declined.is_none() && self.taken.is_none()
    }
}
