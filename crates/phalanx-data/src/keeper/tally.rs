//! Replication statistics of a set, for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use phalanx_base::NodeId;

use super::Keeper;
use super::choosing::Choice;
use crate::depot::Size;
use crate::name::SetName;
use crate::part::{Part, PartOf};
use crate::places::Orders;
use crate::policy::Policy;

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
    /// The number of under-replicated shards for which no other worker is available.
    pub parts_without_room: u64,
    /// The number of shards without a read quorum.
    pub shards_unavailable: u64,
    /// The number of replicas that are filling.
    pub replicas_filling: u64,
}

/// The entry count of each shard's fullest replica in the previous polling round. Workers are polled one by
/// one while writes continue, so replicas that are in sync seldom report equal counts.
pub(super) type Before = BTreeMap<PartOf, u64>;

impl Keeper {
    /// Computes the replication statistics of a set. Call it once after each polling round.
    pub fn tally(
        &mut self,
        now: Instant,
        (set, policy, parts): (&SetName, &Policy, &[Orders]),
        may_replace: bool,
    ) -> Tally {
        let (mut tally, copies) = (Tally::default(), usize::from(policy.copies));
        let replace_after = Duration::from_millis(policy.replace_after_ms);
        for (part, orders) in Part::all().zip(parts) {
            let of = PartOf { set: set.clone(), part };
            let present = &orders.places.present;
            let fullest = self.fullest(&of);
            tally.entries += fullest.entries;
            tally.bytes += self.copies(&of).map(|(.., size)| size.taken()).sum::<u64>();
            let before = self.before.insert(of.clone(), fullest.entries).unwrap_or_default();
            let is_whole = |worker| {
                let has_entries = |size: Size| size.entries >= before.min(fullest.entries);
                let is_sound = self.is_filled(&of, worker) && self.damaged(&of, worker) == 0;
                is_sound && self.size(&of, worker).is_some_and(has_entries)
            };
            let health = self.shard_health(&of, &orders.places);
            tally.shards_unavailable += u64::from(health.is_unavailable(policy));
            let filling = present.iter().filter(|it| self.is_filling(&of, it)).count();
            tally.replicas_filling += filling as u64;
            // A replica that is moving is not missing: the former one stays until its successor is filled.
            let moving =
                orders.places.former.iter().filter(|it| self.is_filled(&of, it)).count().min(filling);
            tally.parts_short +=
                u64::from(present.iter().filter(|it| is_whole(it)).count() + moving < copies);
            // An unreachable worker gets a grace period to return before it needs a replacement.
            let will_do = |worker| match self.is_here(worker) {
                true => !self.lacks_room(&of, worker),
                false => !may_replace || self.away_for(now, worker) < replace_after,
            };
            // The replica count grows by one at a time, so a shard may be short although a worker could take it.
            let is_short = present.iter().filter(|it| will_do(it)).count() < copies;
            let is_growing = is_short && present.len() < copies && self.has_spare(policy, &of, present);
            tally.parts_without_room += u64::from(is_short && !is_growing);
        }
        tally
    }

    /// Whether another worker could take a replica of the shard.
    fn has_spare(&self, policy: &Policy, of: &PartOf, present: &BTreeSet<NodeId>) -> bool {
        Choice::new(self, policy, &[], 0).next(present, self.fullest(of).taken()).is_some()
    }
}
