//! Replication statistics of a set, for operators.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;

use super::Keeper;
use super::chooser::WorkerChooser;
use crate::name::SetName;
use crate::policy::Policy;
use crate::replica_set::Orders;
use crate::shard::{Part, PartOf};
use crate::store::Size;

/// Replication statistics of a set, based on its workers' last reports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tally {
    /// The number of entries, including tombstones. Each is counted once, not per replica.
    pub entries: u64,
    /// The bytes that all replicas take on their workers' disks.
    pub bytes: u64,
    /// The number of under-replicated shards: a worker is unreachable, or its replica is not filled yet.
    pub parts_short: u64,
    /// The number of under-replicated shards for which no further worker is available to hold a replica.
    pub parts_without_room: u64,
    /// The number of shards without a read quorum.
    pub shards_unavailable: u64,
    /// The number of replicas that are filling.
    pub replicas_filling: u64,
}

/// For each shard, the highest entry count that any of its replicas had in the previous polling round. A
/// replica counts as complete once it has reached this count. Counts from the current round cannot be
/// compared with each other, because workers are polled one by one while writes continue.
pub(super) type PreviousCounts = SortedMap<PartOf, u64>;

impl Keeper {
    /// Computes the replication statistics of a data set. Call this once after each round of polling the
    /// workers.
    pub fn tally(
        &mut self,
        now: Instant,
        (set, policy, shard_configs): (&SetName, &Policy, &[Orders]),
        may_replace: bool,
    ) -> Tally {
        let (mut tally, replicas) = (Tally::default(), usize::from(policy.copies));
        let replace_after = Duration::from_millis(policy.replace_after_ms);
        for (shard, shard_config) in Part::all().zip(shard_configs) {
            let shard_id = PartOf { set: set.clone(), part: shard };
            let present = &shard_config.places.present;
            let fullest = self.fullest(&shard_id);
            tally.entries += fullest.entries;
            tally.bytes += self.replicas(&shard_id).map(|(.., size)| size.disk_bytes()).sum::<u64>();
            let before = self.previous_counts.insert(shard_id.clone(), fullest.entries).unwrap_or_default();
            let is_complete = |worker| {
                let has_entries = |size: Size| size.entries >= before.min(fullest.entries);
                let is_healthy = self.is_filled(&shard_id, worker) && self.damaged(&shard_id, worker) == 0;
                is_healthy && self.size(&shard_id, worker).is_some_and(has_entries)
            };
            let health = self.shard_health(&shard_id, &shard_config.places);
            tally.shards_unavailable += u64::from(health.is_unavailable(policy));
            let filling = present.iter().filter(|it| self.is_filling(&shard_id, it)).count();
            tally.replicas_filling += filling as u64;
            // A replica that is moving is not missing: the former one stays until its successor is filled.
            let moving = shard_config
                .places
                .former
                .iter()
                .filter(|it| self.is_filled(&shard_id, it))
                .count()
                .min(filling);
            tally.parts_short +=
                u64::from(present.iter().filter(|it| is_complete(it)).count() + moving < replicas);
            // An unreachable worker gets a grace period to return before it needs a replacement.
            let is_usable = |worker| match self.is_reachable(worker) {
                true => !self.lacks_capacity(&shard_id, worker),
                false => !may_replace || self.unreachable_for(now, worker) < replace_after,
            };
            // A shard may have too few replicas even though a worker has capacity, because the replica count
            // grows by one at a time.
            let is_short = present.iter().filter(|it| is_usable(it)).count() < replicas;
            let is_growing =
                is_short && present.len() < replicas && self.has_spare(policy, &shard_id, present);
            tally.parts_without_room += u64::from(is_short && !is_growing);
        }
        tally
    }

    /// Returns whether a worker that is not in `present` could store a replica of the shard.
    fn has_spare(&self, policy: &Policy, shard_id: &PartOf, present: &BTreeSet<NodeId>) -> bool {
        WorkerChooser::new(self, &shard_id.set, policy, &[], 0)
            .next(present, self.fullest(shard_id).disk_bytes())
            .is_some()
    }
}
