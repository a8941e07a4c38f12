//! Derives from a proxy's state why its worker's handover is blocked.

use std::time::{Duration, Instant};

use super::block_reason::Blocker;
use super::claim::Claim;
use super::{BlockReason, Blocked, Proxy};
use crate::ownership::{GIVING_STEP_MAX, Handover, Owners, Stage};

/// How long a worker may take to connect to its next owner before it is reported as having no link. This is
/// several times the duration of a dial over the slowest network.
const LINK_LATE: Duration = Duration::from_secs(5);

impl Proxy {
    /// Returns why the worker has not been handed over yet. `since` is when the drain began.
    pub(super) fn blocked(&self, now: Instant, since: Instant, owners: &dyn Owners) -> Option<Blocked> {
        let Blocker { reason, since } = self.blocker(now, since, owners)?;
        let waited = Duration::from_secs(now.saturating_duration_since(since).as_secs());
        Some(Blocked { reason, worker: self.worker.clone(), waited })
    }

    fn blocker(&self, now: Instant, since: Instant, owners: &dyn Owners) -> Option<Blocker> {
        let since_then = |reason| Some(Blocker { reason, since });
        let elsewhere = self.acting.as_ref().filter(|acting| !owners.is_me(&acting.node));
        match (&self.claim, elsewhere) {
            (Claim::Active(_) | Claim::HandingOver(..), None) => since_then(BlockReason::NoReceiver),
            (Claim::HandingOver(_, handover), Some(_)) if handover.stage() == Stage::Calling => {
                Some(self.last_failure().unwrap_or_else(|| self.stage_blocker(now, handover)))
            }
            (Claim::HandingOver(_, handover), Some(_)) => Some(self.stage_blocker(now, handover)),
            (Claim::Active(_), Some(_)) if !owners.may_give() => since_then(BlockReason::NoReceiver),
            (Claim::Active(_), Some(_)) => self.last_failure().or_else(|| since_then(BlockReason::Pace)),
            _ if self.in_flight.is_empty() => None,
            _ => since_then(BlockReason::CallsUnderWay { calls: self.in_flight.len() }),
        }
    }

    /// Returns why the last handover failed, if the reason still applies.
    fn last_failure(&self) -> Option<Blocker> {
        match self.sender.failure() {
            Some(Blocker { reason: BlockReason::Handler { .. } | BlockReason::Resuming, .. }) => {
                self.busy_handler()
            }
            failure => failure.cloned(),
        }
    }

    fn busy_handler(&self) -> Option<Blocker> {
        let (task, class, since) = self.boots.current()?.oldest_dispatched()?;
        let reason = BlockReason::Handler { task: task.clone(), class: class.clone() };
        Some(Blocker { reason, since })
    }

    /// Returns what the current stage of `handover` is waiting for.
    pub(super) fn stage_blocker(&self, now: Instant, handover: &Handover) -> Blocker {
        // All stages have the same timeout, so the stage's start follows from its deadline.
        let since = handover.until().checked_sub(GIVING_STEP_MAX).unwrap_or(now);
        let is_late = now.saturating_duration_since(since) >= LINK_LATE;
        let receiver = handover.to().clone();
        let reason = match handover.stage() {
            Stage::Calling if is_late => BlockReason::NotLinked { receiver },
            Stage::Calling => BlockReason::Calling { receiver },
            Stage::Quieting => {
                return self.busy_handler().unwrap_or(Blocker { reason: BlockReason::Resuming, since });
            }
            Stage::Offered => BlockReason::OfferUnanswered { receiver },
        };
        Blocker { reason, since }
    }
}
