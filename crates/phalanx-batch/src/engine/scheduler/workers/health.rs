//! Keeps a broken worker from failing a batch's items, by comparing it with the other workers.
//!
//! - A *suspect* worker fails far more items than a healthy one. It gets one trial item at a time.
//! - A *faulty* worker cannot start attempts or store their files. It gets trial items too, unless no worker can start
//!   the program.
//! - An *unfit* worker cannot provide the batch's Python environment, or does not allow its S3 endpoint. Its attempts are
//!   not recorded while another worker may be fit. Once all are unfit, the items fail.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::items::{Content, INLINE_BYTES_MAX, ItemEnd};
use tokio::time::Instant;

use super::outcomes::{Outcomes, Streak, Unfitness};
use super::{Worker, Workers};
use crate::engine::protocol::FAILURES_IN_A_ROW;
use crate::engine::scheduler::pool::backoff;

/// How long items must at least run without a failure, before that alone clears a suspect worker.
const TRIAL_MIN: Duration = Duration::from_secs(5);

/// A suspect worker's run of failures is this many times as long as the average one of a healthy worker.
const STREAK_FACTOR: u64 = 10;

/// The time after which an unfit worker is tried again.
const TRIAL_INTERVAL: Duration = Duration::from_secs(60);

/// The number of unfit workers that the warning names.
const NAMES_MAX: usize = 5;

impl Workers {
    /// Returns a worker's failures if they are far more than those of a healthy worker. If every worker fails alike,
    /// the items are at fault, and none is suspect.
    pub(in crate::engine::scheduler) fn suspicion<'a>(
        &self,
        now: Instant,
        worker: &'a Worker,
    ) -> Option<&'a Streak> {
        let streak = worker.outcomes.streak.as_ref()?;
        let excess = streak.len.checked_sub(FAILURES_IN_A_ROW)?;

        let quiet_min = TRIAL_MIN.max(streak.duration * 4).max(streak.failed_at - streak.began_at);
        let is_passing = !worker.reported.running.is_empty()
            && now - streak.trial_since.unwrap_or(streak.failed_at) > quiet_min;

        let is_better = |other: &Worker| {
            let Outcomes { successes, failures, .. } = other.outcomes;
            other.has_capacity() && excess >= STREAK_FACTOR * failures / successes.max(1)
        };
        let mut healthy = self.healthy.iter().filter_map(|other| self.get(other));
        (!is_passing && healthy.any(is_better)).then_some(streak)
    }

    /// Returns whether a worker gets only one item at a time.
    pub(in crate::engine::scheduler) fn is_on_trial(&self, now: Instant, worker: &Worker) -> bool {
        worker.faults.backoff.is_some() || self.suspicion(now, worker).is_some()
    }

    /// Returns whether a worker must wait for its next trial item.
    pub(in crate::engine::scheduler) fn is_throttled(&self, now: Instant, worker: &Worker) -> bool {
        let must_wait = |it: &Streak| !worker.held.is_empty() || now < it.failed_at + backoff(it.trials + 1);
        worker.faults.backoff.as_ref().is_some_and(|(until, _)| now < *until)
            || self.is_barred(now, worker)
            || self.suspicion(now, worker).is_some_and(must_wait)
    }

    /// Returns whether some worker is neither faulty nor unfit.
    pub(in crate::engine::scheduler) fn has_faultless(&self) -> bool {
        self.all().any(|worker| worker.is_fit() && !worker.faults.is_faulty())
    }

    /// Returns whether some worker may be fit. An unreachable one counts until it is lost, so that a short outage fails no item.
    fn has_candidate(&self) -> bool {
        self.all().any(|worker| worker.is_eligible() && worker.accepts_items() && worker.unfitness.is_none())
    }

    /// Returns whether a worker must leave the items to others.
    fn is_barred(&self, now: Instant, worker: &Worker) -> bool {
        worker.unfitness.as_ref().is_some_and(|it| now < it.trial_at) && self.has_candidate()
    }

    /// Updates the fitness of a worker that is checked out. Returns whether the attempt must not be recorded.
    pub(in crate::engine::scheduler) fn note_fitness(
        &mut self,
        now: Instant,
        name: &NodeId,
        worker: &mut Worker,
        end: &ItemEnd,
    ) -> bool {
        if let Some(failure) = &end.failure
            && end.is_unfit()
        {
            let unfitness = Unfitness { reason: failure.message.clone(), trial_at: now + TRIAL_INTERVAL };
            if worker.unfitness.replace(unfitness).is_none() {
                self.unannounced.insert(name.clone());
            }
            return self.has_candidate();
        }

        if worker.unfitness.is_some() && end.failure.is_none() && !self.is_barred(now, worker) {
            worker.unfitness = None;
            if !self.has_candidate() {
                // Only some items of the queue need what all workers lack.
                self.records.values_mut().for_each(|other| other.unfitness = None);
            }
        }
        false
    }

    /// Names the newly unfit workers in the log of a success, which every client shows, and which outlasts the scheduler.
    pub(in crate::engine::scheduler) fn announce_unfit(&mut self, end: &mut ItemEnd) {
        let Content::Inline(log) = &mut end.log else { return };
        if self.unannounced.is_empty() || end.failure.is_some() || log.len() > INLINE_BYTES_MAX {
            return;
        }

        let workers = std::mem::take(&mut self.unannounced);
        let unfit = workers.iter().filter_map(|it| Some((it.as_str(), self.get(it)?.unfitness.as_ref()?)));
        let (names, causes): (Vec<_>, Vec<_>) = unfit.take(NAMES_MAX).unzip();
        let Some(Unfitness { reason, .. }) = causes.first() else { return };

        let names = names.join(", ");
        let more = if workers.len() > NAMES_MAX { " and others" } else { "" };
        let line = format!("phalanx: warning: no work goes to {names}{more}: {reason}\n");
        *log = [log, line.as_bytes()].concat().into();
    }
}
