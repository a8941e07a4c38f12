//! Decides whether an item runs again after a failure or a loss, on which worker, and with how much memory.
//!
//! The [`Tally`] has the recorded counts of attempts. The history here is not recorded, and a new scheduler starts without it.
//!
//! After an out-of-memory kill, an item asks for twice its memory. It gets less if no worker has that much at the time
//! of the grant, so it never waits for a larger worker to join.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{Cause, ItemEnd, NoRetry, WarningKind};

use super::journal::Tally;
use super::workers::{Worker, Workers};
use crate::engine::protocol::{FAILURES_IN_A_ROW, Outlasted, failure};
use crate::engine::ranges::{Ranges, single};
use crate::model::Spec;
use crate::model::revision::{AttemptSettings, memory_of};

/// The number of lost attempts at which an item fails.
pub(super) const LOSSES_MAX: u32 = 3;

/// The limit on the raises of one item, in case the workers' capacities keep changing.
const RAISES_MAX: u32 = 32;

/// How long a retry waits for a worker that is only slightly better, or that may never take it.
const OTHER_WORKER_WAIT: Duration = Duration::from_secs(5);

/// How long a last retry waits for a worker on which the batch has succeeded, while an untried one is free.
const PROVEN_WORKER_WAIT: Duration = Duration::from_secs(60);

/// Returns whether an item fails if it loses one more worker.
pub(super) fn is_last_loss(index: u64, tally: &Tally) -> bool {
    tally.losses(index) + 1 >= LOSSES_MAX
}

/// The consequence of an attempt for its item.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// The attempt is the item's result.
    Final,
    /// The item runs again after the retry delay, and has used one retry.
    Retry,
    /// The attempt was lost, so the item runs again without using a retry.
    Replace,
    /// The item runs again with more memory, without using a retry.
    RaiseMemory,
}

/// The state of an item that needs more memory than the spec gives.
#[derive(Default)]
struct Raise {
    memory: u64,
    /// The number of attempts that have used no retry.
    count: u32,
    /// The workers that have been granted the next attempt, and so were too busy if the item is back in the pool.
    tried: BTreeSet<NodeId>,
}

/// How likely a worker is to fail a retry, from the least likely.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    Low,
    /// The retry is the last one, and the batch has not succeeded on the worker.
    Unproven,
    /// Other items fail on the worker.
    Failing,
    /// The item has failed on a worker that is otherwise healthy.
    Failed,
    /// The item has failed on the worker, and so do others.
    Broken,
}

#[derive(Default)]
pub(super) struct Retries {
    /// The workers on which each item that awaits a retry has failed. The checkpoint has only the last one.
    failed_on: SortedMap<u64, Vec<NodeId>>,
    raises: SortedMap<u64, Raise>,
    /// The items that have outlasted one allocation. After a takeover, only the limit on losses bounds them.
    outlasted: Ranges,
    /// The items that a lost worker may have started without reporting it. The next loss counts for them.
    unsure: Ranges,
}

impl Retries {
    /// Creates the history of a new scheduler. The checkpoint has no causes, so each failure counts as a lack of memory.
    pub(super) fn resume(spec: &Spec, tally: &Tally) -> Self {
        let max_memory = spec.retry_policy().max_memory;
        let mut this = Self::default();
        for (index, retry) in &tally.retries {
            let mut raise = Raise { memory: memory_of(&spec.needs), ..Raise::default() };
            while raise.count < retry.attempts.saturating_sub(retry.losses) && raise.memory < max_memory {
                raise.memory = raise.memory.saturating_mul(2).min(max_memory);
                raise.count += 1;
            }
            if raise.count > 0 {
                this.raises.insert(*index, raise);
            }
        }
        this
    }

    /// Raises the memory of an item that has run out of it, if one of the `workers` may have more. Returns whether it did.
    pub(super) fn raise_memory<'a>(
        &mut self,
        index: u64,
        end: &mut ItemEnd,
        spec: &Spec,
        mut workers: impl Iterator<Item = &'a Worker>,
    ) -> bool {
        let Some(failure) = end.failure.as_mut().filter(|it| it.cause == Cause::OutOfMemory) else {
            return false;
        };
        let Ok(Some(AttemptSettings { needs, .. })) = end.fields.get() else { return false };

        let had = memory_of(&needs);
        let max = spec.retry_policy().max_memory;
        let count = self.raise_count(index);
        if had >= max || count >= RAISES_MAX {
            return false;
        }
        if workers.all(|worker| worker.memory_bound() <= had) {
            failure.message = format!("no worker has more than {} for an item", needs.amount_text("memory"));
            return false;
        }

        let memory = had.saturating_mul(2).min(max);
        self.raises.insert(index, Raise { memory, count: count + 1, tried: BTreeSet::new() });
        true
    }

    fn raise_count(&self, index: u64) -> u32 {
        self.raises.get(&index).map_or(0, |raise| raise.count)
    }

    /// Decides on an attempt whose memory was not raised. The item may use `retries` retries in total.
    pub(super) fn decide(
        &mut self,
        index: u64,
        attempt: u32,
        end: &mut ItemEnd,
        retries: u32,
        tally: &Tally,
    ) -> Decision {
        let Some(cause) = end.failure.as_ref().map(|failure| failure.cause) else { return Decision::Final };

        if let Ok(Some(Outlasted)) = end.fields.get() {
            if self.outlasted.contains(index) {
                *end = failure(
                    Cause::Timeout,
                    "the item outlasted two whole allocations; raise the workers' time limit",
                );
                return Decision::Final;
            }
            self.outlasted.insert(single(index));
        }

        if cause == Cause::WorkerLost {
            return if is_last_loss(index, tally) { Decision::Final } else { Decision::Replace };
        }

        // A new process could succeed with the extra line as its result.
        let has_extra_line = end.warning().is_some_and(|warning| warning.kind == WarningKind::ExtraLine);
        let failures = attempt.saturating_sub(tally.losses(index) + self.raise_count(index));
        let is_final = has_extra_line || matches!(end.fields.get(), Ok(Some(NoRetry)));
        if is_final || failures > retries { Decision::Final } else { Decision::Retry }
    }

    pub(super) fn note_failure(&mut self, index: u64, name: &NodeId) {
        let names = self.failed_on.entry(index).or_default();
        if !names.contains(name) {
            names.push(name.clone());
        }
    }

    /// Forgets an item that has its result.
    pub(super) fn finish(&mut self, index: u64) {
        self.failed_on.remove(&index);
        self.raises.remove(&index);
    }

    /// Makes the next loss count for these items, even if their worker has not reported them as running.
    pub(super) fn note_unsure(&mut self, items: &Ranges) {
        self.unsure.extend(items.iter());
    }

    /// Notes that a lost worker held the items `open`. Returns those for which the loss counts.
    pub(super) fn note_loss(&mut self, open: &Ranges, running: &Ranges) -> Ranges {
        let mut started = open.intersection(&self.unsure);
        started.extend(open.intersection(running).iter());
        self.note_unsure(open);
        started
    }

    /// Returns the items whose memory is raised.
    pub(super) fn raised(&self) -> impl Iterator<Item = u64> {
        self.raises.keys().copied()
    }

    /// Notes the grant of an item, and returns its memory if that is raised.
    pub(super) fn grant_memory(
        &mut self,
        index: u64,
        name: &NodeId,
        worker: &Worker,
        spec: &Spec,
    ) -> Option<u64> {
        let raise = self.raises.get_mut(&index)?;
        if !raise.tried.insert(name.clone()) {
            raise.tried.retain(|tried| tried == name);
        }
        Some(raise.memory.min(worker.memory_bound()).max(memory_of(&spec.needs)))
    }

    /// Returns whether a retry that has been due for `waited` should go to another worker than `here`.
    pub(super) fn is_better_elsewhere(
        &self,
        index: u64,
        waited: Duration,
        here: (&NodeId, &Worker),
        workers: &Workers,
        spec: &Spec,
        tally: &Tally,
    ) -> bool {
        let Some(retry) = tally.retries.get(&index) else { return false };
        let may_wait = waited < OTHER_WORKER_WAIT;

        // An item with raised memory goes to the worker with the highest rank.
        if let Some(raise) = self.raises.get(&index) {
            let rank = |(name, worker): (&NodeId, &Worker)| {
                (worker.memory_bound().min(raise.memory), may_wait && !raise.tried.contains(name))
            };
            let own = rank(here);
            return workers.iter().any(|other| rank(other) > own);
        }

        // Any other item goes to the worker with the lowest risk.
        let failed_on = self.failed_on.get(&index).map_or(&[][..], Vec::as_slice);
        let is_last = retry.attempts.saturating_sub(retry.losses) >= spec.retries.max(1);
        let risk = |(name, worker): (&NodeId, &Worker)| {
            let has_just_failed = retry.worker == *name && retry.losses == 0;
            let is_proven = worker.outcomes.successes > 0;
            let is_failing = match &worker.outcomes.streak {
                Some(streak) => !is_proven || streak.len >= FAILURES_IN_A_ROW,
                None => is_last && !is_proven && worker.reported.condition.is_some_and(|it| it.is_failing),
            };
            let risk = match (has_just_failed || failed_on.contains(name), is_failing) {
                (true, true) => Risk::Broken,
                (true, false) => Risk::Failed,
                (false, true) => Risk::Failing,
                _ if is_last && !is_proven && waited < PROVEN_WORKER_WAIT => Risk::Unproven,
                _ => Risk::Low,
            };
            (risk, has_just_failed && may_wait)
        };

        let could_run = |worker: &Worker| worker.has_capacity() || (worker.is_fit() && may_wait);
        let own = risk(here);
        own.0 > Risk::Low && workers.iter().any(|other| could_run(other.1) && risk(other) < own)
    }
}
