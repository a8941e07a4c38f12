//! The scheduler's record of one worker's state in a batch.
//!
//! The scheduler sends the worker *orders*, which *grant* it items, and the worker sends back *reports*. A worker *holds*
//! the items that are currently assigned to it. Each grant has a signed *ticket*. A ticket is *void* if it is forged, or
//! if its items were discarded or need no further result.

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
use crate::model::Spec;
use crate::model::entry::Header;

/// The state of a worker, which says what must happen before the worker can get its next items.
///
/// A worker leaves `Awaited` with its first verified report. After that, each call of `Batch::serve` for the worker sets
/// the state. A lost worker has no state, because its record is removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine::scheduler) enum WorkerState {
    /// The worker may hold grants of an earlier scheduler, and has not reported yet.
    Awaited,
    /// Items are available for the worker. The worker requests some of them once it has free resources.
    #[default]
    Invited,
    /// The worker has requested items that cannot be granted yet, for example because their page is being loaded. If the
    /// batch's owner has a quota, every worker that has reported also stays in this state until it is this batch's turn
    /// to use the quota.
    Requesting,
    /// The batch has no item for the worker. The worker becomes `Invited` when an item is available.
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

/// Whether a recorded checkpoint lists a worker, so that the next scheduler would wait for the worker's report. Only a
/// listed (*enlisted*) worker gets items.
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
    /// The generation of the worker process that sent the report, or `None` if the worker has not reported yet.
    pub(in crate::engine::scheduler) generation: Option<Generation>,
    pub(in crate::engine::scheduler) refusal: Option<String>,
    /// The items that are queued or running.
    pub(in crate::engine::scheduler) active: Ranges,
    pub(in crate::engine::scheduler) running: Ranges,
    /// When each running item was first reported.
    pub(in crate::engine::scheduler) running_since: SortedMap<u64, Instant>,
    /// The queued or running items whose tickets are void, which the worker must stop. The worker gets no new items while
    /// it has any of these. An order identifies the items to stop only by index, so it could also stop a new item with
    /// the same index.
    pub(in crate::engine::scheduler) discarded: Ranges,
    /// Whether the worker has results that it has left out of the report.
    pub(in crate::engine::scheduler) has_unsent: bool,
    /// Whether the worker knew that items were waiting when it sent the report. Only then does the number of items that
    /// it requested show how many it has resources for.
    pub(in crate::engine::scheduler) has_seen_demand: bool,
    /// The worker's [`MemoryCapacity`].
    memory: Option<u64>,
    pub(in crate::engine::scheduler) outdated: OutdatedNeeds,
    pub(in crate::engine::scheduler) condition: Option<Condition>,
    /// The time on the worker's clock at which it made the report, and the time on the scheduler's clock at which the
    /// report arrived. This is set only for a batch with `kill-when-lost`. The scheduler uses the pair to convert a time
    /// to the worker's clock when it extends the period for which the worker may run items.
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
    /// Whether the last request to the worker has failed. An unreachable worker keeps its items until it is declared
    /// lost.
    pub(in crate::engine::scheduler) is_unreachable: bool,
    pub(in crate::engine::scheduler) reported: Reported,

    pub(in crate::engine::scheduler) held: Held,
    pub(in crate::engine::scheduler) tickets: Tickets,
    pub(in crate::engine::scheduler) outbox: Outbox,
    /// The number of items that the worker has requested, and has not been granted.
    pub(in crate::engine::scheduler) wanted: u64,
    /// Whether the worker's order announces waiting items.
    pub(in crate::engine::scheduler) has_demand: bool,
    /// Whether the next order must include the spec, because the worker's eligibility or the owner's quota has changed
    /// since the worker last confirmed an order.
    pub(super) needs_spec: bool,
    /// The time until which this step offers the worker no items, so that the worker uses its free slot for an earlier
    /// step of the pipeline.
    pub(in crate::engine::scheduler) yields_until: Option<Instant>,

    /// The serial number of the last result that the scheduler has received from the worker.
    pub(in crate::engine::scheduler) received: u64,
    /// The serial number of the worker's last result that is durable.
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

    /// Returns an upper bound on the memory that the worker can give an item, or 0 if it cannot run items. A reachable
    /// worker that has not reported its memory yet may have any amount. An unreachable worker counts with the amount that
    /// it last reported, until it is declared lost.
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

    /// Returns the start time of each item within `bounds` that the worker holds. An item that the worker has not
    /// reported as running counts as starting at `now`.
    pub(in crate::engine::scheduler) fn starts(
        &self,
        now: Instant,
        bounds: Range<u64>,
    ) -> SortedMap<u64, Instant> {
        let start = |index| (index, self.reported.running_since.get(&index).copied().unwrap_or(now));
        self.held.within(bounds).flatten().map(start).collect()
    }

    /// Returns the batch's spec and owner for the next order, or `None` if the worker is known to have them.
    ///
    /// For an ineligible worker, the spec's extension fields are omitted. Such a worker may be unable to decode those
    /// fields, but must still report the attempts that it is running.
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

        // The worker computed its request before it received the grants that are still in flight, so subtract those.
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
    /// results it has left out of the report, and those whose cancelled attempts have not exited yet.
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
