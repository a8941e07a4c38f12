//! A batch's part of its owner's quota.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;

use super::Batch;
use crate::model::WaitReason;
use crate::quota_model::Amount;
use crate::quota_monitor::Allowance;

/// How long quota stays free for a batch whose workers ask for no item.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// After that, how long the batch keeps no quota free, for each batch of its owner.
const OFFER_BACKOFF: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(in crate::engine::scheduler) struct QuotaShare {
    pub(in crate::engine::scheduler) allowance: Allowance,
    /// The number of items that the workers may hold.
    pub(super) ceiling: u64,
    /// Whether the GPUs set the ceiling.
    lacks_gpus: bool,
    granted_at: Option<Instant>,
    /// Since when free quota has been kept for the batch.
    pub(super) offered_at: Option<Instant>,
    backoff_until: Option<Instant>,
}

impl Batch {
    /// Returns whether the allowance has changed.
    pub(in crate::engine::scheduler) fn set_allowance(&mut self, allowance: Option<Allowance>) -> bool {
        let old = self.quota.as_ref().map(|share| &share.allowance);
        if old == allowance.as_ref() {
            return false;
        } else if old.map(|it| it.quota) != allowance.as_ref().map(|it| it.quota) {
            self.posts.values_mut().for_each(|post| post.needs_spec = true);
            self.touch_where(|_| true);
        }
        let share = self.quota.take().unwrap_or_default();
        self.quota = allowance.map(|allowance| QuotaShare { allowance, ..share });
        true
    }

    pub(in crate::engine::scheduler) fn need(&self) -> Amount {
        Amount::of(&self.header.spec.needs)
    }

    /// Returns the resources of the granted items, some of which may have started with other settings.
    pub(in crate::engine::scheduler) fn reserved(&self) -> Amount {
        let (mut count, mut amount) = (self.held, Amount::default());
        if self.header.spec.revision() > 0 {
            for outdated in self.posts.values().map(|post| post.outdated) {
                (count, amount) = (count.saturating_sub(outdated.count), amount.plus(outdated.amount));
            }
        }
        amount.plus(self.need().times(count))
    }

    /// Returns whether a reachable worker may hold items of an earlier scheduler.
    pub(in crate::engine::scheduler) fn awaits_reports(&self) -> bool {
        self.awaited.iter().any(|worker| self.posts.get(worker).is_some_and(|post| !post.is_silent))
    }

    /// Returns the batch's place among those of its owner. The lowest gets free quota first.
    pub(in crate::engine::scheduler) fn rank(&self) -> impl Ord + use<> {
        let (Amount { cores, gpus }, granted_at) =
            (self.reserved(), self.quota.as_ref().and_then(|it| it.granted_at));
        (Reverse(self.header.spec.priority), cores, gpus, granted_at, self.header.created_ms)
    }

    /// Lets the batch take `free`. Returns whether that has blocked or unblocked it.
    pub(in crate::engine::scheduler) fn offer_quota(&mut self, free: Amount) -> bool {
        let (need, held) = (self.need(), self.held);
        let Some(share) = &mut self.quota else { return false };
        let spare = if share.allowance.excess.is_some() { 0 } else { free.fits(need) };
        share.lacks_gpus = free.gpus.checked_div(need.gpus) == Some(spare);
        (std::mem::replace(&mut share.ceiling, held.saturating_add(spare)) > held) != (spare > 0)
    }

    /// Ends the batch's turn among `batches`, and returns the quota that later ones must leave for its next item.
    pub(in crate::engine::scheduler) fn claim_quota(
        &mut self,
        now: Instant,
        was_granted: bool,
        batches: u32,
    ) -> Amount {
        let (need, reserved) = (self.need(), self.reserved());
        let wants = self.wants_quota(now) && self.posts.values().any(|post| post.is_usable());
        let Some(share) = &mut self.quota else { return Amount::default() };
        if was_granted {
            (share.granted_at, share.offered_at, share.backoff_until) = (Some(now), None, None);
        } else if share.offered_at.is_some_and(|at| now - at >= OFFER_TIMEOUT) {
            share.backoff_until = Some(now + OFFER_BACKOFF * batches);
        }
        let could_fit =
            share.allowance.quota.limit().minus(share.allowance.jobs).minus(reserved).fits(need) > 0;
        let claims = batches > 1 && wants && could_fit && share.backoff_until <= Some(now);
        let is_blocked = share.ceiling <= self.held;
        share.offered_at = (claims && !is_blocked).then(|| share.offered_at.unwrap_or(now));
        // A batch may wait long for a GPU, so it leaves the cores to others until then.
        let cores = if is_blocked && share.lacks_gpus { 0 } else { need.cores };
        Amount { cores, ..need }.times(claims.into())
    }

    fn wants_quota(&self, now: Instant) -> bool {
        self.own_allowance() > 0 && (self.next_fresh().is_some() || self.due_retries(now).next().is_some())
    }

    /// Returns why items wait for the quota, if they do. The batch is stalled if no item's end would help.
    pub(super) fn quota_reason(&self, now: Instant) -> Option<WaitReason> {
        let share =
            self.quota.as_ref().filter(|share| share.ceiling <= self.held && self.wants_quota(now))?;
        let (Allowance { quota, jobs, excess, is_unknown }, user) = (&share.allowance, &self.header.owner);
        let (need, available) = (self.need(), quota.limit().minus(*jobs));
        let is_stalled = available.fits(need) == 0;
        let is_gpus = if is_stalled { need.gpus > available.gpus } else { share.lacks_gpus };
        let is_held_by_jobs = is_stalled && quota.limit().fits(need) > 0;
        let [limit, jobs, need] = [quota.limit(), *jobs, need].map(|amount| amount.text(is_gpus));
        let text = match excess {
            Some(excess) => format!("No item starts, because {excess}."),
            None if is_held_by_jobs => format!(
                "An item needs {need}, but the quota of {user} is {limit}, and their jobs hold {jobs}, even while \
                 pending or failed; find them with `phalanx job ls`, and stop one with `phalanx job stop`."
            ),
            None if is_stalled => format!(
                "An item needs {need}, but the quota of {user} is {limit}; lower the need with `phalanx batch set`, \
                 or ask an admin to raise the quota."
            ),
            None if *is_unknown => {
                format!("Items wait until all batches that share the quota of {user} have a scheduler.")
            }
            None => format!("Items wait for the quota of {user}, which is {limit}; see `phalanx usage`."),
        };
        Some(WaitReason { text, is_stalled: is_stalled || excess.is_some() })
    }
}
