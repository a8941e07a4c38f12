//! Moves replicas of healthy shards to satisfy the selector and the spread, and to give new workers their share.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use super::Keeper;
use super::chooser::WorkerChooser;
use crate::policy::Policy;
use crate::replica_set::{Orders, Places};
use crate::shard::PartOf;

/// Rebalancing starts no move while this many shards of the set are moving.
pub(super) const MOVING_MAX: usize = 16;

/// The average rate at which one control node starts rebalancing moves, over all its sets.
const BYTES_PER_SECOND: u64 = 32 << 20;

/// How far ahead of the rate limit moves may start. This covers the interval between two polling rounds.
const BURST: Duration = Duration::from_secs(10);

/// The amount of rebalancing that may still start in this round.
pub(super) struct Budget {
    shards: usize,
    limit: Instant,
    /// The time until which moves have used up the rate.
    pub(super) until: Instant,
}

impl Budget {
    pub(super) fn new(now: Instant, until: Option<Instant>, shard_configs: &[Orders]) -> Self {
        let moving =
            shard_configs.iter().filter(|shard_config| !shard_config.places.former.is_empty()).count();
        let until = until.map_or(now, |until| until.max(now));
        Self { shards: MOVING_MAX.saturating_sub(moving), limit: now + BURST, until }
    }

    fn spend(&mut self, bytes: u64) {
        self.shards -= 1;
        self.until += Duration::from_millis(bytes / (BYTES_PER_SECOND / 1_000));
    }
}

impl Keeper {
    /// Returns a better replica set for a shard, if there is one and the budget allows the move.
    pub(super) fn rebalanced(
        &self,
        shard_id: &PartOf,
        policy: &Policy,
        replica_set: &Places,
        chooser: &mut WorkerChooser<'_>,
        budget: &mut Budget,
    ) -> Option<Places> {
        let is_healthy =
            |worker: &NodeId| self.is_filled(shard_id, worker) && self.damaged(shard_id, worker) == 0;
        let is_settled = replica_set.former.is_empty() && replica_set.present.iter().all(is_healthy);
        if policy.is_removed || budget.shards == 0 || budget.until > budget.limit || !is_settled {
            return None;
        }
        let (bytes, mut present) = (self.fullest(shard_id).disk_bytes(), replica_set.present.clone());
        // Relieving the busiest worker first avoids a second move to even out the shares.
        let mut holders: Vec<&NodeId> = replica_set.present.iter().collect();
        holders.sort_by_key(|worker| Reverse(chooser.share(worker)));
        for worker in holders {
            present.remove(worker);
            let better = chooser.better(worker, &present, &replica_set.present, bytes);
            present.insert(better.unwrap_or_else(|| worker.clone()));
        }
        let moves = present.difference(&replica_set.present).count() as u64;
        (moves > 0).then(|| {
            budget.spend(bytes.saturating_mul(moves));
            replica_set.next(chooser.next_random(), present, &replica_set.present)
        })
    }
}
