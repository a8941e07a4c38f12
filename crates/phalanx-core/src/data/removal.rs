//! Finds the newest write timestamp in a set, so that removing the set covers all of its objects.

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_data::wire::{CopyAnswer, CopyQuestion, NAMES_MAX, SUMS_MAX};
use phalanx_data::{Cluster, KnownSet, NoAnswer, Orders, Part, PartOf, SetName, ask};

const MINUTE_MS: u64 = 60_000;

/// The number of minutes in a day.
const DAY: u64 = 24 * 60;

/// The maximum number of pages to read when searching for a data set's newest write. The search reads the
/// entries of the latest minute that has writes. If those fill more pages, the end of that minute is used as
/// the newest timestamp.
const PAGES_MAX: usize = 8;

/// Returns the newest write timestamp on any reachable replica of the data set. Returns 0 if all timestamps
/// are earlier than the current minute. The timestamp can be in the future if a writer's clock was ahead.
pub(super) async fn newest_ms(cluster: &dyn Cluster, set: &SetName, known: &KnownSet) -> u64 {
    let mut by_worker: SortedMap<&NodeId, Vec<(Part, &Orders)>> = SortedMap::new();
    for (shard, orders) in Part::all().zip(&known.parts) {
        for worker in orders.places.readers() {
            by_worker.entry(worker).or_default().push((shard, orders));
        }
    }
    let mut queries = Vec::new();
    for (worker, shards) in by_worker {
        queries.push(newest_ms_on(cluster, set, worker, shards));
    }
    join_all(queries).await.into_iter().max().unwrap_or_default()
}

async fn newest_ms_on(
    cluster: &dyn Cluster,
    set: &SetName,
    worker: &NodeId,
    shards: Vec<(Part, &Orders)>,
) -> u64 {
    let mut newest = 0;
    for (shard, orders) in shards {
        let replica = Replica { cluster, worker, id: PartOf { set: set.clone(), part: shard }, orders };
        let Ok(ms) = replica.newest_ms().await else { break };
        newest = newest.max(ms);
    }
    newest
}

struct Replica<'a> {
    cluster: &'a dyn Cluster,
    worker: &'a NodeId,
    id: PartOf,
    orders: &'a Orders,
}

impl Replica<'_> {
    async fn newest_ms(&self) -> Result<u64, NoAnswer> {
        let now = self.cluster.now_ms() / MINUTE_MS;
        let Some(day) = self.last((now, u64::MAX / MINUTE_MS + 1), DAY).await? else { return Ok(0) };
        let Some(minute) = self.last((day, day.saturating_add(DAY)), 1).await? else { return Ok(0) };
        let (minutes, mut after) = ((minute, minute.saturating_add(1)), None);
        for _ in 0..PAGES_MAX {
            let request = CopyQuestion::WrittenIn { of: self.id.clone(), minutes, after: after.clone() };
            let CopyAnswer::WrittenIn(mut page) = ask(self.cluster, self.worker, request).await? else {
                break;
            };
            let is_last = page.len() < NAMES_MAX;
            after = page.pop().map(|(name, entry)| (entry.stamp, name)).or(after);
            if is_last {
                return Ok(after.map_or(0, |(timestamp, _)| timestamp.ms));
            }
        }
        Ok(minutes.1.saturating_mul(MINUTE_MS))
    }

    /// Divides the time range `minutes` into intervals of `step` minutes. Returns the start of the last
    /// interval in which the replica has entries.
    async fn last(&self, minutes: (u64, u64), step: u64) -> Result<Option<u64>, NoAnswer> {
        let request = CopyQuestion::Sums { of: self.id.clone(), orders: self.orders.clone(), minutes, step };
        match ask(self.cluster, self.worker, request).await? {
            CopyAnswer::Sums(sums, _) if sums.len() < SUMS_MAX => Ok(sums.last().map(|sum| sum.minute)),
            _ => Err(NoAnswer::Unexpected),
        }
    }
}
