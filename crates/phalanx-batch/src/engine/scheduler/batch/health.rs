//! Keeps a broken worker from failing a batch's items: retries avoid it, and it gets few fresh items.
//!
//! An exit code does not say whether the item or the worker is at fault, so the scheduler compares the workers.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::items::{Cause, ItemEnd};
use tokio::time::Instant;

use super::{Batch, Post};
use crate::engine::protocol::FAILURES_IN_A_ROW;
use crate::engine::scheduler::pool::backoff;

/// How long a retry waits for a worker that is only slightly better, or that may never take it.
pub(super) const OTHER_WORKER_WAIT: Duration = Duration::from_secs(5);

/// How long a last retry waits for a worker on which the batch has succeeded, while an untried one is free.
const PROVEN_WORKER_WAIT: Duration = Duration::from_secs(60);

/// How long items must at least run without a failure, before that alone clears a suspect worker.
const TRIAL_MIN: Duration = Duration::from_secs(5);

/// A suspect worker's run of failures is this many times as long as the average one of a healthy worker.
const STREAK_FACTOR: u64 = 10;

/// The outcomes of one batch's attempts on one worker.
#[derive(Default)]
pub(super) struct Outcomes {
    pub(super) successes: u64,
    failures: u64,
    streak: Option<Streak>,
}

/// The failures since the last success.
pub(super) struct Streak {
    len: u64,
    began_at: Instant,
    /// The cause, the end and the duration of the last one.
    pub(super) cause: Cause,
    failed_at: Instant,
    duration: Duration,
    /// The number of items that the worker got as a suspect, and when it got the current one.
    trials: u32,
    trial_since: Option<Instant>,
}

impl Outcomes {
    pub(super) fn add(&mut self, now: Instant, end: &ItemEnd, duration: Duration) {
        let (len, began_at, trials) =
            self.streak.take().map_or((1, now, 0), |it| (it.len + 1, it.began_at, it.trials));
        let streak =
            |cause| Streak { len, began_at, cause, failed_at: now, duration, trials, trial_since: None };
        self.streak = end.failure.as_ref().map(|failure| streak(failure.cause));
        self.failures += u64::from(self.streak.is_some());
        self.successes += u64::from(self.streak.is_none());
    }

    pub(super) fn start_trial(&mut self, now: Instant) {
        if let Some(streak) = &mut self.streak {
            (streak.trials, streak.trial_since) = (streak.trials.saturating_add(1), Some(now));
        }
    }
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

impl Post {
    /// Returns whether the worker is known to have resources for an item, now or once other items end.
    fn has_capacity(&self) -> bool {
        self.is_fit() && (!self.held.is_empty() || self.condition.is_some_and(|it| !it.is_full_of_tasks))
    }

    /// Returns whether the worker's items succeed or still run.
    pub(super) fn is_healthy(&self) -> bool {
        self.outcomes.streak.is_none() && (self.outcomes.successes > 0 || !self.running.is_empty())
    }
}

impl Batch {
    /// Returns a worker's failures if they are far more than those of a healthy worker. If every worker fails alike,
    /// the items are at fault, and none is suspect.
    pub(super) fn suspicion<'a>(&self, now: Instant, post: &'a Post) -> Option<&'a Streak> {
        let streak = post.outcomes.streak.as_ref()?;
        let excess = streak.len.checked_sub(FAILURES_IN_A_ROW)?;
        let quiet_min = TRIAL_MIN.max(streak.duration * 4).max(streak.failed_at - streak.began_at);
        let is_passing =
            !post.running.is_empty() && now - streak.trial_since.unwrap_or(streak.failed_at) > quiet_min;
        let is_better = |other: &Post| {
            let Outcomes { successes, failures, .. } = other.outcomes;
            other.has_capacity() && excess >= STREAK_FACTOR * failures / successes.max(1)
        };
        let mut healthy = self.healthy.iter().filter_map(|other| self.posts.get(other));
        (!is_passing && healthy.any(is_better)).then_some(streak)
    }

    /// Returns whether a worker must wait for its next trial item.
    pub(super) fn is_throttled(&self, now: Instant, post: &Post) -> bool {
        let must_wait = |it: &Streak| !post.held.is_empty() || now < it.failed_at + backoff(it.trials + 1);
        post.backoff_until.is_some_and(|until| now < until)
            || self.is_barred(now, post)
            || self.suspicion(now, post).is_some_and(must_wait)
    }

    /// Returns whether a retry that has been due for `waited` should go to another worker.
    pub(super) fn is_better_elsewhere(&self, index: u64, waited: Duration, here: (&NodeId, &Post)) -> bool {
        let Some(retry) = self.journal.live.retries.get(&index) else { return false };
        if let Some(is_better) = self.fits_better_elsewhere(index, waited, here) {
            return is_better;
        }
        let failed_on = self.failed_on.get(&index).map_or(&[][..], Vec::as_slice);
        let was_last = |worker: &NodeId| retry.worker == *worker && retry.losses == 0;
        let is_last = retry.attempts.saturating_sub(retry.losses) >= self.header.spec.retries.max(1);
        let risk = |(worker, post): (&NodeId, &Post)| {
            let is_proven = post.outcomes.successes > 0;
            let is_failing = match &post.outcomes.streak {
                Some(streak) => !is_proven || streak.len >= FAILURES_IN_A_ROW,
                None => is_last && !is_proven && post.condition.is_some_and(|it| it.is_failing),
            };
            let risk = match (was_last(worker) || failed_on.contains(worker), is_failing) {
                (true, true) => Risk::Broken,
                (true, false) => Risk::Failed,
                (false, true) => Risk::Failing,
                _ if is_last && !is_proven && waited < PROVEN_WORKER_WAIT => Risk::Unproven,
                _ => Risk::Low,
            };
            (risk, was_last(worker) && waited < OTHER_WORKER_WAIT)
        };
        let could_run = |post: &Post| post.has_capacity() || (post.is_fit() && waited < OTHER_WORKER_WAIT);
        let own = risk(here);
        own.0 > Risk::Low && self.posts.iter().any(|other| could_run(other.1) && risk(other) < own)
    }
}
