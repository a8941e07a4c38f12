//! Applies the reports of workers, and the loss of a worker, to a batch.

use std::time::Duration;

use phalanx_base::{Boot, NodeId, planted};
use phalanx_jobs::items::Cause;
use tokio::time::Instant;

use super::{Batch, LOSSES_MAX, Now, Post, include};
use crate::engine::protocol::{
    Finished, QUEUED_MAX, RUNNING_MAX, Report, Stopping, Ticket, bounded, failure, shortened, worker_fault,
};
use crate::engine::ranges::{Ranges, clip, single};
use crate::engine::scheduler::pool::backoff;
use crate::model::ItemResult;

/// The number of consecutive faults at which a worker counts as faulty.
const FAULTS_MAX: u32 = 3;

/// The longest interval between two trial items of a faulty worker.
const FAULT_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long a worker's shortage may last before it counts against one item, which may be its cause.
const SHORTAGE_WAIT: Duration = Duration::from_secs(3_600);

/// The wait for a silent worker of an earlier round, which may have ended long ago.
const EARLIER_ROUND_WAIT: Duration = Duration::from_secs(3);

impl Batch {
    /// Processes a report. Returns whether it confirms the worker's current order.
    pub(in crate::engine::scheduler) fn handle_report(
        &mut self,
        now: Now,
        boot: &Boot,
        mut report: Report,
        accepts_results: bool,
    ) -> bool {
        self.check_inherited(now, boot);
        let worker = &boot.node;
        let Some(mut post) = self.posts.remove(worker) else { return true };
        let is_confirmed = post.sent_in.is_some_and(|sequence| sequence <= report.applied);
        post.refusal = report.refusal.take().map(shortened);
        if report.is_fenced || !self.verify(worker, &mut post, &report) {
            self.posts.insert(worker.clone(), post);
            return is_confirmed;
        }
        post.generation = Some(boot.generation);
        post.unconfirmed.retain(|(sequence, _)| *sequence > report.applied);
        post.has_demand = if is_confirmed { report.has_demand } else { post.has_demand };
        post.has_seen_demand = report.has_demand;
        let in_flight: u64 = post.in_flight().map(|it| it.indexes.end - it.indexes.start).sum();
        post.wanted =
            u64::from(report.wanted).min((QUEUED_MAX + RUNNING_MAX) as u64).saturating_sub(in_flight);
        let interrupted =
            (report.is_leaving && !post.has_left).then(|| post.starts(now.at, report.interrupted.clone()));
        if post.has_left != report.is_leaving {
            (post.has_left, post.is_enlisted, self.journal.needs_checkpoint) =
                (report.is_leaving, false, true);
        }
        post.read_fields(now.at, &report);
        post.needs_spec &= !is_confirmed;
        let is_surplus = self.note_reservation(worker, report.is_reserving);
        self.note_pool_check(worker, &post);
        self.awaited.remove(worker);
        let (received, had_rivals) = (post.received, !self.rivals.is_empty());
        let has_foreign_results = self.reconcile(now, worker, &mut post, report);
        self.cancel_returned(now, worker);
        self.note_interruption(now, worker, interrupted.unwrap_or_default());
        if post.received != received {
            self.journal.push_receipt((worker.clone(), boot.generation, post.received));
            if planted!("result-dropped-early") {
                post.recorded = post.received;
            }
        }
        let must_stop =
            !post.discarded.is_empty() || !post.active.intersection(&self.journal.live.done).is_empty();
        let is_changed = is_surplus
            || post.received != received
            || (is_confirmed && (must_stop || (post.has_unsent && accepts_results)));
        include(&mut self.healthy, worker, post.is_healthy());
        include(&mut self.rivals, worker, !post.active.difference(&post.held).is_empty());
        if post.received != received && (had_rivals || has_foreign_results) {
            self.stop_beaten_attempts();
        }
        self.posts.insert(worker.clone(), post);
        if is_changed {
            self.touch(worker);
        }
        match self.quota {
            // The next dispatch serves the worker, once the owner's other batches have had their turn.
            Some(_) => include(&mut self.wanting, worker, true),
            None => self.serve(now.at, worker),
        }
        is_confirmed && self.posts.get(worker).is_some_and(|post| post.sent_in.is_some())
    }

    fn stop_beaten_attempts(&mut self) {
        let done = &self.journal.live.done;
        let beaten = self.posts.iter().filter(|(_, other)| !other.active.intersection(done).is_empty());
        for other in beaten.map(|(other, _)| other.clone()).collect::<Vec<_>>() {
            self.touch(&other);
        }
    }

    /// Returns the number of workers that may reserve resources for the batch.
    fn reservations_max(&self) -> usize {
        usize::try_from(self.pool.len().min(self.allowance())).unwrap_or(usize::MAX)
    }

    /// Notes whether a worker reserves. Returns whether it has just begun to, and must stop.
    fn note_reservation(&mut self, worker: &NodeId, is_reserving: bool) -> bool {
        self.reserving.remove(worker);
        let is_allowed = self.reserving.len() < self.reservations_max() && !self.surplus.contains(worker);
        include(&mut self.reserving, worker, is_reserving && is_allowed);
        is_reserving && !is_allowed && self.surplus.insert(worker.clone())
    }

    /// Adapts the number of workers that reserve to the number of waiting items.
    pub(super) fn limit_reservations(&mut self) {
        while self.reserving.len() > self.reservations_max()
            && let Some(worker) = self.reserving.pop_last()
        {
            self.touch(&worker);
            self.surplus.insert(worker);
        }
        if self.reserving.len() < self.reservations_max() {
            std::mem::take(&mut self.surplus).iter().for_each(|worker| self.touch(worker));
        }
    }

    /// Makes the post hold what the report lists, and accepts its results. Returns whether any of them is for
    /// an item that the worker did not hold.
    fn reconcile(&mut self, now: Now, worker: &NodeId, post: &mut Post, report: Report) -> bool {
        let (mut kept, mut tickets, mut has_foreign_results) = (Ranges::default(), Vec::new(), false);
        (post.active, post.running, post.discarded) = Default::default();
        post.has_unsent = report.holdings.iter().any(|holding| !holding.unsent.is_empty());
        let Stopping(stopping) = report.fields.get().ok().flatten().unwrap_or_default();
        // The worker holds a reopened item until its cancelled attempt has exited.
        let stopping = Ranges::from_iter(stopping).difference(&self.journal.live.done);
        for holding in report.holdings {
            if !post.is_valid(&holding.ticket) {
                post.discarded.extend(holding.queued.into_iter().chain(holding.running));
                tickets.push(None);
                continue;
            }
            let bounds = holding.ticket.indexes.clone();
            post.running.extend(holding.running.iter().map(|range| clip(range, &bounds)));
            post.active
                .extend(holding.queued.iter().chain(&holding.running).map(|range| clip(range, &bounds)));
            kept.extend(holding.unsent.iter().map(|range| clip(range, &bounds)));
            kept.extend(stopping.within(bounds));
            tickets.push(Some(holding.ticket));
        }
        post.wanted = if post.discarded.is_empty() { post.wanted } else { 0 };
        self.note_started(&post.held.within(report.interrupted).collect());
        self.note_started(&kept);
        self.note_started(&post.running);
        post.note_running(now.at);
        kept.extend(post.active.iter());
        self.held -= post.held.len();
        kept.iter().for_each(|range| self.pool.take(range, &mut post.held));
        for mut finished in report.results {
            if finished.serial <= post.received {
                continue;
            }
            if !self.conclude((worker, post), finished.index, &mut finished.end) {
                kept.insert(single(finished.index));
                self.delayed.insert(worker.clone());
                break;
            }
            post.received = finished.serial;
            let ticket = tickets.get(finished.holding).and_then(Option::as_ref);
            if let Some(ticket) = ticket.filter(|it| it.indexes.contains(&finished.index)) {
                if !post.held.contains(finished.index) {
                    self.pool.take(single(finished.index), &mut post.held);
                    has_foreign_results = true;
                }
                self.maybe_started.insert(single(finished.index));
                self.accept(now, worker, post, ticket, finished);
            }
        }
        kept.extend(post.in_flight().map(|ticket| ticket.indexes.clone()));
        self.pool.put(now.at, &post.held.difference(&kept), &self.journal.live);
        post.held = post.held.intersection(&kept);
        self.held += post.held.len();
        has_foreign_results
    }

    fn accept(&mut self, now: Now, worker: &NodeId, post: &mut Post, ticket: &Ticket, finished: Finished) {
        let (index, mut end, live) = (finished.index, bounded(finished.end), &self.journal.live);
        let attempts = live.retries.get(&index).map_or(0, |retry| retry.attempts);
        let rounds = self.header.first_round(index)..=live.round;
        let is_counted = !rounds.contains(&ticket.round) || ticket.attempt <= attempts;
        if live.done.contains(index) || (end.failure.is_some() && is_counted) {
            return;
        }
        if self.note_fitness(now.at, worker, post, &end) {
            return;
        }
        let fault = worker_fault(&end);
        let is_short = fault == Some(Cause::Shortage);
        let can_move = fault.is_some() && self.has_healthy_worker_besides(worker);
        post.faults = if fault.is_some() { post.faults.saturating_add(1) } else { 0 };
        post.backoff_until = None;
        // If no worker can start the program, the batch fails quickly. A full disk may be cleaned up.
        if post.faults >= FAULTS_MAX && (can_move || is_short || fault == Some(Cause::Storage)) {
            post.backoff_until = Some(now.at + backoff(post.faults + 1 - FAULTS_MAX).min(FAULT_BACKOFF_MAX));
            post.fault = end.failure.as_ref().map(|failure| failure.message.clone()).unwrap_or_default();
        }
        // Without a result, the item returns to the pool. A client that holds its input may sleep for its whole lease.
        let wait = SHORTAGE_WAIT.max(self.header.spec.lease.unwrap_or_default());
        if is_short && now.at - *post.short_since.get_or_insert(now.at) < wait {
            return;
        }
        post.short_since = None;
        let retries = self.header.spec.retries.saturating_add(can_move.into());
        let is_raised = self.raise_memory(post, index, &mut end);
        let is_final = !is_raised && self.settle(now.at, (index, ticket.attempt), &mut end, retries);
        if !is_raised {
            post.outcomes.add(now.at, &end, Duration::from_micros(finished.duration_us));
        }
        // The instant failures of a broken worker say nothing about the remaining items.
        if post.outcomes.successes > 0 {
            self.run_times.add(finished.duration_us, is_final);
        }
        if is_final {
            self.reuse.iter_mut().for_each(|reuse| reuse.note_result(index, ticket, &end));
            self.announce_unfit(&mut end);
            self.failed_on.remove(&index);
        } else {
            let workers = self.failed_on.entry(index).or_default();
            workers.extend((!workers.contains(worker)).then(|| worker.clone()));
        }
        self.journal.push(ItemResult {
            index,
            attempt: ticket.attempt,
            round: self.journal.live.round,
            is_final,
            worker: worker.clone(),
            started_ms: now.unix_ms.saturating_sub(finished.age_ms),
            duration_us: finished.duration_us,
            end,
        });
    }

    /// Returns how long a silence that began at `since` may last before the worker is lost, or `None` if the worker has
    /// no part in the batch.
    pub(in crate::engine::scheduler) fn lost_after(
        &self,
        worker: &NodeId,
        since: Instant,
    ) -> Option<Duration> {
        let is_outdated = self.is_reopened && self.awaited.contains(worker);
        let limit = if is_outdated { EARLIER_ROUND_WAIT } else { Duration::MAX };
        let post = self.posts.get(worker).filter(|post| !post.has_left || !post.held.is_empty());
        post.map(|_| match &self.permits {
            Some(permits) => self.header.spec.lost_after + (permits.claimed_at - since),
            None => self.header.spec.lost_after.min(limit),
        })
    }

    /// Takes back the items of a worker that is lost or has restarted.
    pub(in crate::engine::scheduler) fn lose(&mut self, now: Now, worker: &NodeId, has_restarted: bool) {
        self.hold_inherited(worker);
        let Some(post) = self.posts.remove(worker) else { return };
        self.note_lost_pool(worker, &post);
        let open = post.held.difference(&self.journal.live.done);
        let mut started = open.intersection(&self.unsure);
        started.extend(open.intersection(&post.running).iter());
        self.unsure.extend(open.iter());
        self.note_started(&open);
        for index in started.iter().flatten() {
            let live = &self.journal.live;
            let (attempts, losses) =
                live.retries.get(&index).map_or((0, 0), |retry| (retry.attempts, retry.losses));
            let is_final = losses + 1 >= LOSSES_MAX;
            let message = match is_final {
                true => format!(
                    "{LOSSES_MAX} workers were lost while they ran the item; check whether it crashes them"
                ),
                false => format!("worker {worker} was lost while it ran the item"),
            };
            self.journal.push(ItemResult {
                index,
                attempt: attempts + 1,
                round: live.round,
                is_final,
                worker: worker.clone(),
                started_ms: now.unix_ms,
                duration_us: 0,
                end: failure(Cause::WorkerLost, message),
            });
        }
        self.held -= post.held.len();
        self.pool.put(now.at, &open, &self.journal.live);
        self.raises.retain(|index, _| !self.journal.live.done.contains(*index));
        let Self { awaited, wanting, reserving, idle, surplus, healthy, rivals, .. } = self;
        for set in [awaited, wanting, reserving, idle, surplus, healthy, rivals] {
            set.remove(worker);
        }
        self.journal.needs_checkpoint = true;
        if has_restarted {
            self.set_eligible(worker, post.is_eligible);
        }
    }

    fn has_healthy_worker_besides(&self, worker: &NodeId) -> bool {
        self.posts.iter().any(|(other, post)| other != worker && post.is_fit() && post.faults < FAULTS_MAX)
    }
}
