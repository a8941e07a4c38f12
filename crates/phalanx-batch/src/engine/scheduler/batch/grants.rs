//! Grants items from the scheduler's pool to workers.
//!
//! An *order* is the scheduler's message to a worker about one batch, and a *report* is the worker's message back. An
//! *exchange* is one request to a worker, which carries orders, together with its reply.
//!
//! Workers pull their work in three steps. First, an order announces that items are waiting. The worker's report then
//! requests as many items as the worker has resources for. The next order carries those items, with a signed ticket that
//! permits the worker to run them.

use std::ops::Range;

use phalanx_base::NodeId;
use tokio::time::Instant;

use super::Batch;
use crate::engine::protocol::{Order, Standing, Ticket, optional_field};
use crate::engine::ranges::single;
use crate::engine::scheduler::locality::WaitingItems;
use crate::engine::scheduler::retries::is_last_loss;
use crate::engine::scheduler::tickets::sign;
use crate::engine::scheduler::workers::{Enlistment, Worker, WorkerState};
use crate::model::Items;

/// The maximum number of due retries that the scheduler examines when it chooses an item for a worker.
const CONSIDERED_RETRIES_MAX: usize = 256;

/// While this many items await a retry, the scheduler grants no fresh items, except those that were postponed after
/// repeated interruptions. This bounds the scheduler's memory.
pub(super) const RETRIES_MAX: usize = 1_000_000;

/// Consecutive items that a worker is about to get.
struct Grant {
    first: u64,
    items: Items,
    /// Whether the grant is a single item that tests a worker on which earlier items have failed.
    is_trial: bool,
}

impl Batch {
    /// Calls `serve` for each worker that a change in the batch's state may affect.
    pub(in crate::engine::scheduler) fn dispatch(&mut self, now: Instant) {
        // A deferred worker has left an item for another worker, which may have the item's input cached. That other
        // worker may take the item during this loop. So serve each deferred worker a second time at the end, when it may
        // get the next item.
        let requesting = self.workers.names_in(WorkerState::Requesting).chain(self.locality.deferred());
        for name in Vec::from_iter(requesting.cloned()) {
            self.serve(now, &name);
        }

        // If items can be granted, the idle workers must learn that. Otherwise, the workers that reserve resources for
        // this batch must learn that they can stop.
        let concerned = match self.grant_limit() > 0 && self.has_ready_items(now) {
            true => self.workers.names_in(WorkerState::Idle).cloned().collect(),
            false => self.reservations.drain(),
        };
        for name in concerned {
            self.serve(now, &name);
        }

        self.locality.forget_served(&self.workers);
        self.reservations.enforce(self.reservations_max(), &mut self.workers);
        if self.with_checks(|checks, batch| checks.advance(batch))
            && let Some(reuse) = &mut self.reuse
        {
            reuse.approve_pool(&self.workers, &self.journal.progress.totals);
        }
    }

    /// Grants a worker the items that it has requested, as far as possible. Then updates the worker's state, and decides
    /// whether the next message to the worker announces that more items are waiting.
    pub(super) fn serve(&mut self, now: Instant, name: &NodeId) {
        let mut is_changed = false;
        while let Some(grant) = self.next_grant(now, name) {
            self.issue(now, name, grant);
            is_changed = true;
        }

        let has_demand = self.workers.get(name).is_some_and(|worker| self.offer(now, name, worker).is_some());
        let Some(worker) = self.workers.get_mut(name) else { return };
        is_changed |= worker.has_demand != has_demand;
        worker.has_demand = has_demand;
        if !has_demand {
            worker.wanted = 0;
        }

        let state = match has_demand {
            true if worker.wanted > 0 => WorkerState::Requesting,
            true => WorkerState::Invited,
            false if worker.is_usable() => WorkerState::Idle,
            false => WorkerState::Unusable,
        };
        self.workers.set_state(name, state);
        if is_changed {
            self.workers.touch(name);
        }
    }

    /// Returns the items that a worker could run next: a due retry, or else fresh items, or else a postponed item.
    fn offer(&self, now: Instant, name: &NodeId, worker: &Worker) -> Option<Range<u64>> {
        if self.grant_limit() == 0
            || !worker.is_usable()
            || self.workers.is_throttled(now, worker)
            || worker.yields_until > Some(now)
        {
            return None;
        }

        // An item that has been on lost workers too often fails with the next loss, and may be the cause of those losses.
        // Do not put two such items on one worker, because a crash caused by one of them would fail both.
        let tally = &self.journal.live;
        let has_suspect_item = || {
            let mut retried = worker.held.iter().flat_map(|held| tally.retries.range(held));
            retried.any(|(index, _)| is_last_loss(*index, tally))
        };
        let suits = |due: Instant, index: u64| {
            let spec = &self.header.spec;
            let is_better_elsewhere = self.retries.is_better_elsewhere(
                index,
                now - due,
                (name, worker),
                &self.workers,
                spec,
                tally,
            );
            !(is_better_elsewhere || (is_last_loss(index, tally) && has_suspect_item()))
        };

        let interruptions = &self.journal.interruptions;
        for (due, index) in self.due_retries(now) {
            if !interruptions.postponed().contains(index) && suits(due, index) {
                return Some(single(index));
            }
        }
        if let Some(fresh) = self.next_regular() {
            return Some(fresh);
        }

        let is_ready = |index| match self.pool.due_at(index) {
            _ if index < self.floor() => false,
            Some(due) => due <= now && suits(due, index),
            None => self.pool.fresh().contains(index),
        };
        interruptions.next_postponed(worker.held.len(), is_ready).map(single)
    }

    /// Returns the next items to grant to a worker, or `None` if the worker can get none now.
    fn next_grant(&mut self, now: Instant, name: &NodeId) -> Option<Grant> {
        let spec = &self.header.spec;
        let worker = self.workers.get(name)?;
        let may_start =
            self.permits.as_ref().is_none_or(|permits| permits.allows_grants(now, spec.lost_after));
        if worker.wanted == 0 || worker.enlistment != Enlistment::Enlisted || !may_start {
            return None;
        }

        let space = worker.outbox.space()?;
        let offer = self.offer(now, name, worker)?;
        let is_trial = self.workers.is_on_trial(now, worker);
        let wanted = if is_trial { u64::from(worker.held.is_empty()) } else { worker.wanted };

        let waiting = WaitingItems { spec, pool: &self.pool, pages: &self.pages, journal: &self.journal };
        let Range { start, mut end } = self.locality.choose(now, name, offer, &waiting, &mut self.workers)?;

        // Grant only items that the recorded checkpoint allows. In a cached batch, also grant only items that have
        // already been looked up in the cache without a hit.
        end = end.min(start.saturating_add(wanted.min(self.grant_limit()))).min(self.journal.limit);
        if let Some(reuse) = &self.reuse {
            end = end.min(reuse.frontier);
        }
        end = self.takeover.record_ahead(name, start..end, &self.workers, &mut self.journal);
        if end <= start {
            return None;
        }

        let Some(items) = self.pages.slice(&(start..end), space) else {
            self.pages.request(start);
            return None;
        };
        Some(Grant { first: start, items, is_trial })
    }

    /// Assigns the items of a grant to a worker, and queues them for the next message to that worker.
    fn issue(&mut self, now: Instant, name: &NodeId, Grant { first, items, is_trial }: Grant) {
        let Some(worker) = self.workers.get_mut(name) else { return };
        let tally = &self.journal.live;
        let mut ticket = Ticket {
            indexes: first..first + items.count(),
            round: tally.round,
            attempt: tally.attempts(first).saturating_add(1),
            is_suspect: is_last_loss(first, tally),
            mac: [0; 16],
        };
        ticket.mac = sign(self.id, &self.header, name, &ticket, &items);

        self.pool.assign(ticket.indexes.clone(), &mut worker.held);
        self.journal.granted = self.journal.granted.max(ticket.indexes.end);
        if let Some(reuse) = &mut self.reuse {
            reuse.note_grant(&ticket);
        }

        if is_trial {
            worker.outcomes.start_trial(now);
        }
        let memory = self.retries.grant_memory(first, name, worker, &self.header.spec);
        worker.wanted -= items.count();
        worker.tickets.add_issued(&ticket);
        worker.outbox.push(ticket, items, memory);
    }

    /// Builds the message that the scheduler sends to the worker `name` about this batch, including the worker's unsent
    /// grants. `sequence` is the sequence number of the request that will carry the message. Returns `None` if the batch
    /// has no record of the worker.
    pub(in crate::engine::scheduler) fn order(&mut self, name: &NodeId, sequence: u64) -> Option<Order> {
        let is_active = self.is_active();
        let worker = self.workers.get_mut(name)?;
        let (grants, raised) = worker.outbox.send(sequence);

        let standing = Standing {
            created_ms: self.header.created_ms,
            is_reserved_elsewhere: self.reservations.is_denied(name),
            is_ending: self.checks.are_due(&self.header, &self.pool),
        };
        let has_standing =
            standing.is_reserved_elsewhere || standing.is_ending || worker.reported.generation.is_none();
        let mut fields = optional_field(has_standing.then_some(standing));
        if !raised.0.is_empty() {
            fields.set(&raised).expect("two numbers for each grant fit");
        }
        if let Some(renewal) = self.permits.as_ref().and_then(|permits| permits.renewal(worker)) {
            fields.set(&renewal).expect("a small field fits");
        }

        let may_run = is_active && worker.is_eligible();
        let secrets = match &self.secrets {
            Ok(secrets) if may_run && !grants.is_empty() => secrets.clone(),
            _ => Default::default(),
        };
        let quota = self.quota.as_ref().map(|share| share.allowance.quota).unwrap_or_default();
        Some(Order {
            batch: self.id,
            epoch: self.epoch,
            introduction: worker.introduction(&self.header).map(|(spec, owner)| (quota.apply(spec), owner)),
            has_demand: worker.has_demand && is_active,
            revokes: !may_run,
            received: worker.received,
            recorded: worker.recorded,
            stop: worker.items_to_stop(&self.journal.live.done),
            withdraw: self.withdrawals.pending().intersection(&worker.held).iter().collect(),
            secrets,
            grants,
            fields,
        })
    }

    /// Returns the number of items that may be granted now.
    pub(super) fn grant_limit(&self) -> u64 {
        let spare = self.quota.as_ref().map_or(u64::MAX, |share| share.spare(self.pool.held_count()));
        self.grant_limit_without_quota().min(spare)
    }

    fn grant_limit_without_quota(&self) -> u64 {
        if !self.is_active() || self.journal.error.is_some() || self.journal.is_backlogged() {
            return 0;
        }
        let limits = [self.header.spec.max_running.map(u64::from), self.congestion_limit];
        match limits.into_iter().flatten().min() {
            // A worker that has not reported since the takeover may be running any number of items, so the limit may
            // already be reached.
            Some(_) if self.workers.any_in(WorkerState::Awaited) => 0,
            Some(max) => max.saturating_sub(self.pool.held_count()),
            None => u64::MAX,
        }
    }

    /// Returns the number of workers that may reserve resources for the batch.
    pub(super) fn reservations_max(&self) -> usize {
        usize::try_from(self.pool.len().min(self.grant_limit())).unwrap_or(usize::MAX)
    }

    /// Returns the lowest index that may be granted.
    pub(super) fn floor(&self) -> u64 {
        self.takeover.floor(&self.workers)
    }

    pub(super) fn due_retries(&self, now: Instant) -> impl Iterator<Item = (Instant, u64)> {
        let due = self.pool.retries().take_while(move |(due, _)| *due <= now);
        due.take(CONSIDERED_RETRIES_MAX).filter(|(_, index)| *index >= self.floor())
    }

    pub(super) fn next_fresh(&self) -> Option<Range<u64>> {
        if self.journal.live.retries.len() >= RETRIES_MAX {
            return None;
        }
        self.pool.fresh().within(self.floor()..u64::MAX).next()
    }

    /// Returns the next fresh items that are not postponed.
    pub(super) fn next_regular(&self) -> Option<Range<u64>> {
        let next = self.next_fresh()?;
        let postponed = self.journal.interruptions.postponed();
        if postponed.is_empty() {
            return Some(next);
        }
        self.pool.fresh().difference(postponed).within(next.start..u64::MAX).next()
    }

    pub(super) fn has_ready_items(&self, now: Instant) -> bool {
        self.next_fresh().is_some() || self.due_retries(now).next().is_some()
    }

    /// Returns whether the batch would offer an item if its owner had enough quota.
    pub(in crate::engine::scheduler) fn wants_quota(&self, now: Instant) -> bool {
        self.grant_limit_without_quota() > 0 && self.has_ready_items(now)
    }

    /// Returns whether a grant may become possible without any event, only because time passes.
    pub(in crate::engine::scheduler) fn has_timers(&self) -> bool {
        let has_waiting = self.quota.as_ref().is_some_and(|share| share.keeps_quota_free())
            || self.workers.any_in(WorkerState::Idle)
            || self.locality.deferred().next().is_some();
        self.is_active() && (self.pool.retries().next().is_some() || (has_waiting && self.pool.len() > 0))
    }
}
