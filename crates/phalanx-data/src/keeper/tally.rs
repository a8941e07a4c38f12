//! How the copies of a set are, for its people.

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

/// How a set is kept, by what its workers have said last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tally {
    /// How many names it knows, removed ones among them, each counted once.
    pub entries: u64,
    /// What all copies take on the disks of their workers, in bytes.
    pub bytes: u64,
    /// How many parts have fewer copies than were asked for: a worker is away, or its copy is not filled yet.
    pub parts_short: u64,
    /// How many of these no other worker can take.
    pub parts_without_room: u64,
    /// The number of shards without a read quorum.
    pub shards_unavailable: u64,
    /// The number of replicas that are filling.
    pub replicas_filling: u64,
}

/// How many names the fullest copy of each part had at the last look. Workers are asked one after the other while writers go on, so
/// that equal copies seldom tell equal numbers.
pub(super) type Before = BTreeMap<PartOf, u64>;

impl Keeper {
    /// Counts the copies of a set. Call it once after each look at the workers.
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
            // A worker that is away has its time to come back before another one is looked for.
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
