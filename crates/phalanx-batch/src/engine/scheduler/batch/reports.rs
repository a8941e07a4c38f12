//! Applies a worker's report, which lists all items that the worker has, and the attempts that it has finished.

use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId, planted};

use super::Batch;
use crate::engine::protocol::{Finished, Report, Ticket, bounded, shortened, worker_fault};
use crate::engine::ranges::single;
use crate::engine::scheduler::Departure;
use crate::engine::scheduler::now::Now;
use crate::engine::scheduler::retries::Decision;
use crate::engine::scheduler::tickets::Verifier;
use crate::engine::scheduler::workers::{Enlistment, Worker, WorkerState};
use crate::model::ItemResult;

/// How long a worker's shortage may last before it counts against one item, which may be its cause.
const SHORTAGE_WAIT: Duration = Duration::from_secs(3_600);

impl Batch {
    /// Processes a report. Returns whether the worker has its current order.
    pub(in crate::engine::scheduler) fn handle_report(
        &mut self,
        now: Now,
        boot: &Boot,
        mut report: Report,
        accepts_results: bool,
    ) -> bool {
        let name = &boot.node;
        if self.takeover.detect_restart(boot) {
            self.lose(now, name, Departure::Restarted);
        }
        let Some(mut worker) = self.workers.check_out(name) else { return true };

        let applied = report.applied;
        let is_confirmed = worker.outbox.is_confirmed(applied);
        worker.reported.refusal = report.refusal.take().map(shortened);
        if report.is_fenced || !self.verify(name, &mut worker, &report) {
            self.workers.check_in(name, worker);
            return is_confirmed;
        }

        let mut needs_order = self.apply_report(now, boot, &mut worker, report);
        if is_confirmed {
            needs_order |= worker.reported.has_unsent && accepts_results;
            needs_order |= !worker.items_to_stop(&self.journal.live.done).is_empty();
        }
        let was_awaited = worker.is_awaited();
        self.workers.check_in(name, worker);
        if was_awaited {
            self.workers.set_state(name, WorkerState::Invited);
        }
        if needs_order {
            self.workers.touch(name);
        }

        match self.quota {
            // The next dispatch serves the worker, once the owner's other batches have had their turn.
            Some(_) => self.workers.set_state(name, WorkerState::Requesting),
            None => self.serve(now.at, name),
        }
        self.workers.get(name).is_some_and(|worker| worker.outbox.is_confirmed(applied))
    }

    fn verifier<'a>(&'a self, worker: &'a NodeId) -> Verifier<'a> {
        Verifier {
            id: self.id,
            header: &self.header,
            done: &self.journal.live.done,
            pages: &self.pages,
            worker,
        }
    }

    /// Judges the tickets of a report. Returns false if their items must be loaded first. The report is then ignored.
    fn verify(&mut self, name: &NodeId, worker: &mut Worker, report: &Report) -> bool {
        let listed = report.holdings.iter().map(|holding| &holding.ticket);
        worker.tickets.replace(listed.chain(worker.outbox.in_flight()), &self.verifier(name));

        let Some(index) = worker.tickets.first_pending() else { return true };
        self.pages.request(index);
        false
    }

    /// Judges the pending tickets after a page was loaded. Requests the next page, or else a new report.
    pub(in crate::engine::scheduler) fn continue_verification(&mut self) {
        for name in self.workers.unverified() {
            let Some(mut worker) = self.workers.check_out(&name) else { continue };
            worker.tickets.judge_pending(&self.verifier(&name));
            let pending = worker.tickets.first_pending();
            self.workers.check_in(&name, worker);

            match pending {
                Some(index) => self.pages.request(index),
                None => self.workers.touch(&name),
            }
        }
    }

    /// Applies a verified report. Returns whether that has changed the worker's order.
    fn apply_report(&mut self, now: Now, boot: &Boot, worker: &mut Worker, report: Report) -> bool {
        let name = &boot.node;
        worker.read_status(now.at, boot.generation, &report);
        self.with_checks(|checks, batch| checks.note_report(batch, name, worker));

        let mut interrupted = SortedMap::new();
        if worker.has_left() != report.is_leaving {
            worker.enlistment = if report.is_leaving { Enlistment::Left } else { Enlistment::Pending };
            self.journal.needs_checkpoint = true;
            if report.is_leaving {
                interrupted = worker.starts(now.at, report.interrupted.clone());
            }
        }

        self.reservations.release(name);
        let is_denied = report.is_reserving && self.reservations.request(name, self.reservations_max());

        let received = worker.received;
        let has_foreign_results = self.reconcile(now, name, worker, report);
        self.cancel_returned(now, name);
        self.count_interruption(now, name, interrupted);
        if worker.received == received {
            return is_denied;
        }

        self.journal.push_receipt((name.clone(), boot.generation, worker.received));
        if planted!("result-dropped-early") {
            worker.recorded = worker.received;
        }

        // Other workers must stop their attempts of the items that now have a result.
        if has_foreign_results || self.workers.has_duplicates() {
            let done = &self.journal.live.done;
            self.workers.touch_where(|other| !other.reported.active.intersection(done).is_empty());
        }
        true
    }

    /// Makes the worker hold what the report lists, and accepts its results. Returns whether any of them is for
    /// an item that the worker did not hold.
    fn reconcile(&mut self, now: Now, name: &NodeId, worker: &mut Worker, report: Report) -> bool {
        let mut kept = worker.read_holdings(now.at, &report, &self.journal.live.done);
        self.withdrawals.note_started(worker.held.within(report.interrupted));
        self.withdrawals.note_started(kept.iter().chain(worker.reported.running.iter()));

        // After a takeover or a loss, the worker has items that are in the pool.
        kept.extend(worker.reported.active.iter());
        for range in kept.iter() {
            self.pool.assign(range, &mut worker.held);
        }

        let mut has_foreign_results = false;
        for mut finished in report.results {
            let index = finished.index;
            if finished.serial <= worker.received {
                continue;
            }
            if let Some(reuse) = &mut self.reuse {
                reuse.note_attempt(&finished.end);
            }
            if !self.with_checks(|checks, batch| checks.admit(batch, name, worker, index, &mut finished.end))
            {
                kept.insert(single(index));
                break;
            }

            worker.received = finished.serial;
            let Some(ticket) = report.holdings.get(finished.holding).map(|holding| &holding.ticket) else {
                continue;
            };
            if !worker.tickets.is_valid(ticket) || !ticket.indexes.contains(&index) {
                continue;
            }

            if !worker.held.contains(index) {
                self.pool.assign(single(index), &mut worker.held);
                has_foreign_results = true;
            }
            self.withdrawals.note_started([single(index)]);
            self.accept(now, name, worker, ticket, finished);
        }

        // This returns the items that need a retry, that the worker has given back, or whose grant has not arrived.
        kept.extend(worker.outbox.in_flight().map(|ticket| ticket.indexes.clone()));
        self.pool.take_back(now.at, &mut worker.held, &kept, &self.journal.live);
        has_foreign_results
    }

    /// Records a finished attempt, unless it is outdated or only shows a problem of its worker. If the item has no final
    /// result afterwards, the caller returns it to the pool.
    fn accept(&mut self, now: Now, name: &NodeId, worker: &mut Worker, ticket: &Ticket, finished: Finished) {
        let index = finished.index;
        let mut end = bounded(finished.end);
        let spec = &self.header.spec;
        let tally = &self.journal.live;

        // The item is not to blame for the deletion of its files, so the attempt does not count.
        if self.swept.recognize(name, index, finished.serial) {
            return;
        }

        // A runner repeats a result until it gets the receipt. If a retry has reopened the item since this grant because
        // its files were lost, this may be the very success that has lost them.
        if self.header.reruns.is_reopened_after(index, ticket.round) {
            return;
        }

        // Any other success counts however late it is. A failure does not if its attempt was already counted, such as by
        // a loss.
        let rounds = self.header.first_round(index)..=tally.round;
        let is_counted = !rounds.contains(&ticket.round) || ticket.attempt <= tally.attempts(index);
        if tally.done.contains(index) || (end.failure.is_some() && is_counted) {
            return;
        }

        // The worker is checked out, so the table has only the others.
        if self.workers.note_fitness(now.at, name, worker, &end) {
            return;
        }
        let can_move = worker_fault(&end).is_some() && self.workers.has_faultless();
        let duration = Duration::from_micros(finished.duration_us);
        worker.faults.add(now.at, &end, duration, can_move);
        // A client that holds the item's input may sleep for its whole lease.
        if worker.faults.excuses(now.at, &end, SHORTAGE_WAIT.max(spec.lease.unwrap_or_default())) {
            return;
        }

        let decision =
            if self.retries.raise_memory(index, &mut end, spec, self.workers.all().chain([&*worker])) {
                Decision::RaiseMemory
            } else {
                // A fault of the worker earns one further retry, if another worker can take it.
                self.retries.decide(
                    index,
                    ticket.attempt,
                    &mut end,
                    spec.retries.saturating_add(can_move.into()),
                    tally,
                )
            };
        let is_final = decision == Decision::Final;
        if decision == Decision::Retry {
            self.pool.delay(index, now.at + spec.retry_policy().delay);
        }

        if decision != Decision::RaiseMemory {
            worker.outcomes.add(now.at, &end, duration);
        }
        // The instant failures of a broken worker do not predict the run time of the remaining items.
        if worker.outcomes.successes > 0 {
            self.run_times.add(finished.duration_us, is_final);
        }

        if is_final {
            if let Some(reuse) = &mut self.reuse {
                reuse.note_result(index, ticket, &end);
            }
            self.workers.announce_unfit(&mut end);
        } else {
            self.retries.note_failure(index, name);
        }
        self.record(ItemResult {
            index,
            attempt: ticket.attempt,
            round: tally.round,
            is_final,
            worker: name.clone(),
            started_ms: now.unix_ms.saturating_sub(finished.age_ms),
            duration_us: finished.duration_us,
            end,
        });
    }
}
