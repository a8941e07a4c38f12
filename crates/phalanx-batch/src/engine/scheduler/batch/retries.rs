//! Decides whether a failed item runs again, when, and with how much memory.
//!
//! After an out-of-memory kill, an item asks for twice its memory. It gets less if no worker has that much at the time
//! of the grant, so it never waits for a larger worker.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{Cause, ItemEnd, WarningKind};
use tokio::time::Instant;

use super::health::OTHER_WORKER_WAIT;
use super::{Batch, LOSSES_MAX, Post};
use crate::engine::protocol::{Outlasted, failure};
use crate::engine::ranges::single;
use crate::engine::scheduler::journal::Tally;
use crate::engine::scheduler::pool::Pool;
use crate::model::Spec;
use crate::revision::{AttemptSettings, memory_of};

/// The limit on the raises of one item, in case the workers' capacities keep changing.
const RAISES_MAX: u32 = 32;

/// The state of an item that needs more memory than the spec says.
#[derive(Default)]
pub(super) struct Raise {
    memory: u64,
    /// The number of attempts that have used no retry.
    count: u32,
    /// The workers that have been granted the next attempt, and so were too busy if the item is back in the pool.
    tried: BTreeSet<NodeId>,
}

/// Returns an empty pool and the raises for a new scheduler. The checkpoint has neither the times nor the causes of
/// failures, so each delay restarts, and each failure counts as a lack of memory.
pub(super) fn resume(now: Instant, spec: &Spec, tally: &Tally) -> (Pool, SortedMap<u64, Raise>) {
    let (policy, mut pool, mut raises) = (spec.retry_policy(), Pool::default(), SortedMap::new());
    for (index, retry) in tally.retries.iter().filter(|(_, retry)| retry.attempts > retry.losses) {
        let mut raise = Raise { memory: memory_of(&spec.needs), ..Raise::default() };
        while raise.count < retry.attempts - retry.losses && raise.memory < policy.max_memory {
            (raise.memory, raise.count) =
                (raise.memory.saturating_mul(2).min(policy.max_memory), raise.count + 1);
        }
        raises.extend((raise.count > 0).then_some((*index, raise)));
        pool.delays.insert(*index, now + policy.delay);
    }
    (pool, raises)
}

impl Post {
    /// Returns the most memory that the worker may have for an item. A worker that has yet to report may have any
    /// amount, and one that is unreachable counts until it is lost.
    fn memory_bound(&self) -> u64 {
        let takes_items = (self.is_eligible || self.is_unmatched) && !self.has_left && self.refusal.is_none();
        let unknown = if self.is_silent { 0 } else { u64::MAX };
        if takes_items && self.unfitness.is_none() { self.memory.unwrap_or(unknown) } else { 0 }
    }
}

impl Batch {
    /// Raises the memory of an item that has run out of it, if a worker may have more. Returns whether it did. `post`
    /// belongs to the reporting worker, and is not among the others.
    pub(super) fn raise_memory(&mut self, post: &Post, index: u64, end: &mut ItemEnd) -> bool {
        let Some(failure) = end.failure.as_mut().filter(|it| it.cause == Cause::OutOfMemory) else {
            return false;
        };
        let Ok(Some(AttemptSettings { needs, .. })) = end.fields.get() else { return false };
        let (had, max) = (memory_of(&needs), self.header.spec.retry_policy().max_memory);
        let count = self.raises.get(&index).map_or(0, |raise| raise.count);
        if had >= max || count >= RAISES_MAX {
            return false;
        }
        if self.posts.values().chain([post]).all(|post| post.memory_bound() <= had) {
            failure.message = format!("no worker has more than {} for an item", needs.amount_text("memory"));
            return false;
        }
        let memory = had.saturating_mul(2).min(max);
        self.raises.insert(index, Raise { memory, count: count + 1, tried: BTreeSet::new() });
        true
    }

    /// Returns whether an attempt is the item's last one, and otherwise starts the retry delay.
    pub(super) fn settle(
        &mut self,
        now: Instant,
        (index, attempt): (u64, u32),
        end: &mut ItemEnd,
        retries: u32,
    ) -> bool {
        let losses = self.journal.live.retries.get(&index).map_or(0, |retry| retry.losses);
        let raises = self.raises.get(&index).map_or(0, |raise| raise.count);
        let has_outlasted = matches!(end.fields.get(), Ok(Some(Outlasted)));
        let is_final = match end.failure.as_ref().map(|failure| failure.cause) {
            None => true,
            Some(_) if has_outlasted && self.outlasted.contains(index) => {
                let message = "the item outlasted two whole allocations; raise the workers' time limit";
                *end = failure(Cause::Timeout, message);
                true
            }
            Some(Cause::WorkerLost) => losses + 1 >= LOSSES_MAX,
            // A new process could succeed with the extra line as its result.
            Some(_) if end.warning().is_some_and(|warning| warning.kind == WarningKind::ExtraLine) => true,
            Some(_) if attempt.saturating_sub(losses + raises) > retries => true,
            Some(_) => {
                self.pool.delays.insert(index, now + self.header.spec.retry_policy().delay);
                false
            }
        };
        self.outlasted.extend(has_outlasted.then(|| single(index)));
        if is_final {
            self.raises.remove(&index);
        }
        is_final
    }

    /// Returns whether an item that has been due for `waited` should go to another worker, or `None` unless its memory
    /// is raised.
    pub(super) fn fits_better_elsewhere(
        &self,
        index: u64,
        waited: Duration,
        here: (&NodeId, &Post),
    ) -> Option<bool> {
        let raise = self.raises.get(&index)?;
        let rank = |(worker, post): (&NodeId, &Post)| {
            let is_preferred = waited < OTHER_WORKER_WAIT && !raise.tried.contains(worker);
            (post.memory_bound().min(raise.memory), is_preferred)
        };
        let own = rank(here);
        Some(self.posts.iter().any(|other| rank(other) > own))
    }

    /// Adds the raised memory of a granted item to the worker's next order.
    pub(super) fn grant_memory(&mut self, worker: &NodeId, index: u64) {
        let Some((raise, post)) = self.raises.get_mut(&index).zip(self.posts.get_mut(worker)) else { return };
        if !raise.tried.insert(worker.clone()) {
            raise.tried.retain(|tried| tried == worker);
        }
        let memory = raise.memory.min(post.memory_bound()).max(memory_of(&self.header.spec.needs));
        post.raised.0.push((index, memory));
    }
}
