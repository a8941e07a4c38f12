//! A batch's part of its owner's quota.

use std::time::Duration;

use tokio::time::Instant;

use crate::engine::quota_monitor::Allowance;
use crate::model::WaitReason;
use crate::model::quota::Amount;

/// How long quota stays free for a batch whose workers ask for no item.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// After that, how long the batch keeps no quota free, for each batch of its owner.
const OFFER_BACKOFF: Duration = Duration::from_secs(10);

/// A batch's use of the quota.
#[derive(Clone, Copy)]
pub(super) struct Consumption {
    /// The resources of one further item.
    pub(super) need: Amount,
    /// The number and the resources of the granted items.
    pub(super) held: u64,
    pub(super) reserved: Amount,
}

#[derive(Default)]
pub(super) struct QuotaShare {
    pub(super) allowance: Allowance,
    /// The number of items that the workers may hold.
    ceiling: u64,
    /// Whether the GPUs set the ceiling.
    lacks_gpus: bool,
    pub(super) granted_at: Option<Instant>,
    /// Since when free quota has been kept for the batch.
    offered_at: Option<Instant>,
    backoff_until: Option<Instant>,
}

impl QuotaShare {
    /// Returns the number of items that may be granted in addition to `held`.
    pub(super) fn spare(&self, held: u64) -> u64 {
        self.ceiling.saturating_sub(held)
    }

    pub(super) fn keeps_quota_free(&self) -> bool {
        self.offered_at.is_some()
    }

    /// Lets the batch take `free`. Returns whether that has blocked or unblocked it.
    pub(super) fn begin_turn(&mut self, free: Amount, Consumption { need, held, .. }: Consumption) -> bool {
        let was_blocked = self.spare(held) == 0;
        let spare = if self.allowance.excess.is_some() { 0 } else { free.fits(need) };

        self.lacks_gpus = free.gpus.checked_div(need.gpus) == Some(spare);
        self.ceiling = held.saturating_add(spare);
        was_blocked != (spare == 0)
    }

    /// Ends the batch's turn among `batches`, and returns the quota that later ones must leave for its next item.
    pub(super) fn end_turn(
        &mut self,
        now: Instant,
        Consumption { need, held, reserved }: Consumption,
        was_granted: bool,
        wants_more: bool,
        batches: u32,
    ) -> Amount {
        if was_granted {
            self.granted_at = Some(now);
            self.offered_at = None;
            self.backoff_until = None;
        } else if self.offered_at.is_some_and(|at| now - at >= OFFER_TIMEOUT) {
            self.backoff_until = Some(now + OFFER_BACKOFF * batches);
        }

        let could_fit =
            self.allowance.quota.limit().minus(self.allowance.jobs).minus(reserved).fits(need) > 0;
        let claims = batches > 1 && wants_more && could_fit && self.backoff_until <= Some(now);
        let is_blocked = self.spare(held) == 0;
        self.offered_at = (claims && !is_blocked).then(|| self.offered_at.unwrap_or(now));

        // A batch may wait long for a GPU, so it leaves the cores to others until then.
        let cores = if is_blocked && self.lacks_gpus { 0 } else { need.cores };
        Amount { cores, ..need }.times(claims.into())
    }

    /// Explains why an item waits for the quota of `user`. The batch is stalled if no item's end would help.
    pub(super) fn wait_reason(&self, user: &str, need: Amount) -> WaitReason {
        let Allowance { quota, jobs, excess, is_unknown } = &self.allowance;
        let available = quota.limit().minus(*jobs);
        let is_stalled = available.fits(need) == 0;
        let is_gpus = if is_stalled { need.gpus > available.gpus } else { self.lacks_gpus };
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
        WaitReason { text, is_stalled: is_stalled || excess.is_some() }
    }
}
