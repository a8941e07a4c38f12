//! The outcomes of one batch's attempts on one worker.

use std::time::Duration;

use phalanx_jobs::items::{Cause, ItemEnd};
use tokio::time::Instant;

use crate::engine::protocol::worker_fault;
use crate::engine::scheduler::pool::backoff;

/// The number of consecutive faults at which a worker counts as faulty.
const FAULTS_MAX: u32 = 3;

/// The longest interval between two trial items of a faulty worker.
const FAULT_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The counts of the recorded successes and failures, without those that only raised an item's memory.
#[derive(Default)]
pub(in crate::engine::scheduler) struct Outcomes {
    pub(in crate::engine::scheduler) successes: u64,
    pub(super) failures: u64,
    pub(in crate::engine::scheduler) streak: Option<Streak>,
}

/// The failures since the last success.
pub(in crate::engine::scheduler) struct Streak {
    pub(in crate::engine::scheduler) len: u64,
    pub(super) began_at: Instant,
    /// The cause, the end and the duration of the last one.
    pub(in crate::engine::scheduler) cause: Cause,
    pub(super) failed_at: Instant,
    pub(super) duration: Duration,
    /// The number of items that the worker got as a suspect, and when it got the current one.
    pub(super) trials: u32,
    pub(super) trial_since: Option<Instant>,
}

impl Outcomes {
    pub(in crate::engine::scheduler) fn add(&mut self, now: Instant, end: &ItemEnd, duration: Duration) {
        let earlier = self.streak.take();
        let Some(failure) = &end.failure else {
            self.successes += 1;
            return;
        };

        self.failures += 1;
        let first = Streak {
            len: 1,
            began_at: now,
            cause: failure.cause,
            failed_at: now,
            duration,
            trials: 0,
            trial_since: None,
        };
        self.streak = Some(match earlier {
            Some(Streak { len, began_at, trials, .. }) => Streak { len: len + 1, began_at, trials, ..first },
            None => first,
        });
    }

    pub(in crate::engine::scheduler) fn start_trial(&mut self, now: Instant) {
        if let Some(streak) = &mut self.streak {
            streak.trials = streak.trials.saturating_add(1);
            streak.trial_since = Some(now);
        }
    }
}

/// The consecutive *faults* of a worker: attempts that could not start, or could not store their files.
#[derive(Default)]
pub(in crate::engine::scheduler) struct Faults {
    count: u32,
    /// When a faulty worker gets its next trial item, and its last error.
    pub(in crate::engine::scheduler) backoff: Option<(Instant, String)>,
    /// How long the last attempt took.
    duration: Duration,
    /// Since when every attempt has ended in a shortage.
    short_since: Option<Instant>,
}

impl Faults {
    pub(super) fn is_faulty(&self) -> bool {
        self.count >= FAULTS_MAX
    }

    /// Returns whether the next trial item cannot clearly have got past the point at which the last one failed.
    pub(in crate::engine::scheduler) fn is_trial_undecided(&self, now: Instant) -> bool {
        let since_start = self.backoff.as_ref().map(|(start, _)| now.saturating_duration_since(*start));
        since_start.is_some_and(|elapsed| elapsed / 2 < self.duration)
    }

    /// Counts an attempt. `can_move` is whether another worker could run the item.
    pub(in crate::engine::scheduler) fn add(
        &mut self,
        now: Instant,
        end: &ItemEnd,
        duration: Duration,
        can_move: bool,
    ) {
        let fault = worker_fault(end);
        self.count = if fault.is_some() { self.count.saturating_add(1) } else { 0 };
        self.backoff = None;
        self.duration = duration;

        // If no worker can start the program, the batch fails quickly. A full disk may be cleaned up.
        if self.is_faulty() && (can_move || matches!(fault, Some(Cause::Shortage | Cause::Storage))) {
            let delay = backoff(self.count + 1 - FAULTS_MAX).min(FAULT_BACKOFF_MAX);
            let error = end.failure.as_ref().map(|failure| failure.message.clone());
            self.backoff = Some((now + delay, error.unwrap_or_default()));
        }
    }

    /// Returns whether an attempt has ended in a shortage of the worker that has lasted for less than `limit`.
    pub(in crate::engine::scheduler) fn excuses(
        &mut self,
        now: Instant,
        end: &ItemEnd,
        limit: Duration,
    ) -> bool {
        if worker_fault(end) == Some(Cause::Shortage) && now - *self.short_since.get_or_insert(now) < limit {
            return true;
        }
        self.short_since = None;
        false
    }
}

/// The reason why a worker is unfit for the batch, and when it is tried again.
pub(in crate::engine::scheduler) struct Unfitness {
    pub(in crate::engine::scheduler) reason: String,
    pub(super) trial_at: Instant,
}
