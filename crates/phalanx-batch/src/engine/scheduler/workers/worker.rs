//! The scheduler's record of one worker's part in a batch.

use std::ops::Range;

use phalanx_base::Generation;
use phalanx_base::sorted::SortedMap;
use tokio::time::Instant;

use super::outbox::Outbox;
use super::outcomes::{Faults, Outcomes, Unfitness};
use crate::engine::protocol::{
    Cached, Condition, EarlierWork, MemoryCapacity, OutdatedNeeds, PoolCheck, QUEUED_MAX, RUNNING_MAX,
    Report, RunnerClock, Stopping,
};
use crate::engine::ranges::{Ranges, clip};
use crate::engine::scheduler::pool::Held;
use crate::engine::scheduler::tickets::Tickets;
use crate::entry::Header;
use crate::model::Spec;

/// The event that a worker's next grant waits for.
///
/// A worker leaves `Awaited` with its first verified report. After that, `Batch::serve` sets the state each time that it has
/// considered the worker. A lost worker has no state, because its record is removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine::scheduler) enum WorkerState {
    /// The worker may hold grants of an earlier scheduler, and has not reported yet.
    Awaited,
    /// Items wait for the worker, which requests some once it has free resources.
    #[default]
    Invited,
    /// The worker has requested items that cannot be granted yet, for example because their page is being loaded. Under a
    /// quota, every worker that has reported also waits here for the batch's turn.
    Requesting,
    /// The batch has no item for the worker. It is invited when that changes.
    Idle,
    /// The worker was not [usable](Worker::is_usable). Its next report may change that.
    Unusable,
}

/// Whether a worker has the class, the labels and the release that the batch needs.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::engine::scheduler) enum Eligibility {
    Eligible,
    #[default]
    Ineligible,
    /// The worker is known only from a checkpoint, which may predate the batch's current settings.
    Unknown,
}

/// Whether the next scheduler would wait for a worker's report. Only an enlisted worker gets grants.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::engine::scheduler) enum Enlistment {
    /// The worker has joined or returned, and waits for a checkpoint that lists it.
    #[default]
    Pending,
    Enlisted,
    /// The worker is stopping gracefully.
    Left,
}

/// The contents of a worker's last report.
#[derive(Default)]
pub(in crate::engine::scheduler) struct Reported {
    /// The run of the worker that has reported, if any.
    pub(in crate::engine::scheduler) generation: Option<Generation>,
    pub(in crate::engine::scheduler) refusal: Option<String>,
    /// The items that are queued or running.
    pub(in crate::engine::scheduler) active: Ranges,
    pub(in crate::engine::scheduler) running: Ranges,
    /// When each running item was first reported.
    pub(in crate::engine::scheduler) running_since: SortedMap<u64, Instant>,
    /// The items of void tickets. Orders stop items by index, so the worker gets no grant while it has any.
    pub(in crate::engine::scheduler) discarded: Ranges,
    /// Whether the worker has held back results.
    pub(in crate::engine::scheduler) has_unsent: bool,
    /// Whether the worker knew of waiting items, so that its request reflects its resources.
    pub(in crate::engine::scheduler) has_seen_demand: bool,
    /// The worker's [`MemoryCapacity`].
    memory: Option<u64>,
    pub(in crate::engine::scheduler) outdated: OutdatedNeeds,
    pub(in crate::engine::scheduler) condition: Option<Condition>,
    /// The time of the report on both clocks, if the batch has permits.
    pub(in crate::engine::scheduler) clock: Option<(RunnerClock, Instant)>,
    pub(in crate::engine::scheduler) cached: Cached,
    pub(in crate::engine::scheduler) has_earlier_work: bool,
    pub(in crate::engine::scheduler) pool_check: Option<PoolCheck>,
}

#[derive(Default)]
pub(in crate::engine::scheduler) struct Worker {
    pub(super) state: WorkerState,
    pub(in crate::engine::scheduler) eligibility: Eligibility,
    pub(in crate::engine::scheduler) enlistment: Enlistment,
    /// Whether the last exchange with the worker has failed. It keeps its items until it is lost.
    pub(in crate::engine::scheduler) is_unreachable: bool,
    pub(in crate::engine::scheduler) reported: Reported,

    pub(in crate::engine::scheduler) held: Held,
    pub(in crate::engine::scheduler) tickets: Tickets,
    pub(in crate::engine::scheduler) outbox: Outbox,
    /// The number of items that the worker has requested, and has not been granted.
    pub(in crate::engine::scheduler) wanted: u64,
    /// Whether the worker's order announces waiting items.
    pub(in crate::engine::scheduler) has_demand: bool,
    /// Whether the worker's eligibility or the owner's quota has changed since it confirmed an order.
    pub(super) needs_spec: bool,
    /// Until when the worker is offered nothing, so that it gives its free slot to an earlier step.
    pub(in crate::engine::scheduler) yields_until: Option<Instant>,

    /// The serial numbers of the worker's last result that has arrived, and of the last one that is durable.
    pub(in crate::engine::scheduler) received: u64,
    pub(in crate::engine::scheduler) recorded: u64,
    pub(in crate::engine::scheduler) outcomes: Outcomes,
    pub(in crate::engine::scheduler) faults: Faults,
    pub(in crate::engine::scheduler) unfitness: Option<Unfitness>,
}

impl Worker {
    pub(in crate::engine::scheduler) fn is_awaited(&self) -> bool {
        self.state == WorkerState::Awaited
    }

    pub(in crate::engine::scheduler) fn is_eligible(&self) -> bool {
        self.eligibility == Eligibility::Eligible
    }

    pub(in crate::engine::scheduler) fn has_left(&self) -> bool {
        self.enlistment == Enlistment::Left
    }

    pub(super) fn accepts_items(&self) -> bool {
        !self.has_left() && self.reported.refusal.is_none()
    }

    pub(in crate::engine::scheduler) fn is_usable(&self) -> bool {
        self.is_eligible() && !self.is_unreachable && self.accepts_items()
    }

    pub(in crate::engine::scheduler) fn is_fit(&self) -> bool {
        self.is_usable() && self.unfitness.is_none()
    }

    /// Returns whether the worker is known to have resources for an item, now or once other items end.
    pub(in crate::engine::scheduler) fn has_capacity(&self) -> bool {
        self.is_fit()
            && (!self.held.is_empty() || self.reported.condition.is_some_and(|it| !it.is_full_of_tasks))
    }

    /// Returns whether the worker's items succeed or still run.
    pub(super) fn is_healthy(&self) -> bool {
        self.outcomes.streak.is_none() && (self.outcomes.successes > 0 || !self.reported.running.is_empty())
    }

    /// Returns the most memory that the worker may have for an item. A worker that has yet to report may have any
    /// amount, and one that is unreachable counts until it is lost.
    pub(in crate::engine::scheduler) fn memory_bound(&self) -> u64 {
        if self.eligibility == Eligibility::Ineligible || !self.accepts_items() || self.unfitness.is_some() {
            return 0;
        }
        self.reported.memory.unwrap_or(if self.is_unreachable { 0 } else { u64::MAX })
    }

    /// Returns the queued or running items that the worker must stop, because they have a result or a void ticket.
    pub(in crate::engine::scheduler) fn items_to_stop(&self, done: &Ranges) -> Vec<Range<u64>> {
        let finished = self.reported.active.intersection(done);
        finished.iter().chain(self.reported.discarded.iter()).take(QUEUED_MAX).collect()
    }

    /// Returns the held items within `bounds`, each with its start. An item that was never reported has just started.
    pub(in crate::engine::scheduler) fn starts(
        &self,
        now: Instant,
        bounds: Range<u64>,
    ) -> SortedMap<u64, Instant> {
        let start = |index| (index, self.reported.running_since.get(&index).copied().unwrap_or(now));
        self.held.within(bounds).flatten().map(start).collect()
    }

    /// Returns the spec and the owner, if the worker may lack them. The added fields are omitted for a worker that
    /// gets no items. Such a worker may be unable to decode them, but must still report its running attempts.
    pub(in crate::engine::scheduler) fn introduction(
        &self,
        Header { spec, owner, .. }: &Header,
    ) -> Option<(Spec, String)> {
        (self.reported.generation.is_none() || self.needs_spec).then(|| {
            let fields = if self.is_eligible() { spec.fields.clone() } else { Default::default() };
            (Spec { fields, ..spec.clone() }, owner.clone())
        })
    }

    /// Stores the part of a report that describes the worker.
    pub(in crate::engine::scheduler) fn read_status(
        &mut self,
        now: Instant,
        generation: Generation,
        report: &Report,
    ) {
        if self.outbox.is_confirmed(report.applied) {
            self.has_demand = report.has_demand;
            self.needs_spec = false;
        }

        // The worker made its request before the grants in flight arrived.
        self.outbox.forget_up_to(report.applied);
        let in_flight: u64 =
            self.outbox.in_flight().map(|ticket| ticket.indexes.end - ticket.indexes.start).sum();
        self.wanted =
            u64::from(report.wanted).min((QUEUED_MAX + RUNNING_MAX) as u64).saturating_sub(in_flight);

        let fields = &report.fields;
        let reported = &mut self.reported;
        reported.generation = Some(generation);
        reported.has_seen_demand = report.has_demand;
        reported.clock = fields.get().ok().flatten().map(|clock| (clock, now));
        reported.pool_check = fields.get().ok().flatten();
        reported.condition = fields.get().ok().flatten();
        reported.has_earlier_work = matches!(fields.get(), Ok(Some(EarlierWork)));
        reported.outdated = fields.get().ok().flatten().unwrap_or_default();
        reported.memory = fields.get().ok().flatten().map(|MemoryCapacity(bytes)| bytes);
        if let Ok(Some(cached)) = fields.get() {
            reported.cached = cached;
        }
    }

    /// Stores the queued and running items of a report. Returns the other items that the worker still has: those whose
    /// results it has held back, and those whose cancelled attempts have yet to exit.
    pub(in crate::engine::scheduler) fn read_holdings(
        &mut self,
        now: Instant,
        report: &Report,
        done: &Ranges,
    ) -> Ranges {
        let Stopping(stopping) = report.fields.get().ok().flatten().unwrap_or_default();
        let stopping = Ranges::from_iter(stopping).difference(done);

        let reported = &mut self.reported;
        reported.active = Ranges::default();
        reported.running = Ranges::default();
        reported.discarded = Ranges::default();
        reported.has_unsent = report.holdings.iter().any(|holding| !holding.unsent.is_empty());

        let mut ending = Ranges::default();
        for holding in &report.holdings {
            let active = holding.queued.iter().chain(&holding.running);
            if !self.tickets.is_valid(&holding.ticket) {
                reported.discarded.extend(active.cloned());
                continue;
            }

            let bounds = &holding.ticket.indexes;
            reported.running.extend(holding.running.iter().map(|range| clip(range, bounds)));
            reported.active.extend(active.map(|range| clip(range, bounds)));
            ending.extend(holding.unsent.iter().map(|range| clip(range, bounds)));
            ending.extend(stopping.within(bounds.clone()));
        }
        if !reported.discarded.is_empty() {
            self.wanted = 0;
        }

        reported.running_since.retain(|index, _| reported.running.contains(*index));
        for index in reported.running.iter().flatten().take(RUNNING_MAX) {
            reported.running_since.entry(index).or_insert(now);
        }
        ending
    }
}
