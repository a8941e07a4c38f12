//! A runner's state of one batch: its unstarted items, its running items and its unrecorded results.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::fields::Fields;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Resources};
use phalanx_jobs::internal::{Reservation, SecretValues};
use phalanx_jobs::items::{BatchId, Item, ItemEnd, ItemWarning};
use tokio::time::Instant;

use super::needs::{RaiseState, weight};
use super::permit::Permit;
use super::transfers::{Interest, Transfers};
use crate::engine::protocol::{
    Condition, Finished, Holding, MemoryCapacity, OutdatedNeeds, PAYLOAD_BYTES, PoolCheck, QUEUED_MAX,
    Report, Stopping, Ticket, optional_field, size, worker_fault,
};
use crate::model::quota::Amount;
use crate::model::{Items, Spec};

/// The amount of work that a runner asks for in advance.
pub(super) const PREFETCH: Duration = Duration::from_millis(100);

/// The limit on the size of the items that a runner asks for in advance.
const PREFETCH_BYTES: usize = 2 << 20;

/// The memory that a result takes in addition to its encoding.
const RESULT_OVERHEAD: usize = 192;

/// A ticket, with a number that identifies it in this runner.
pub(super) struct Grant {
    number: u64,
    pub(super) ticket: Ticket,
    pub(super) received_at: Instant,
    /// The memory of an item that needs more than the spec says.
    pub(super) memory: Option<u64>,
}

pub(super) struct Queued {
    pub(super) grant: Arc<Grant>,
    pub(super) index: u64,
    pub(super) item: Item,
    pub(super) interest: Option<Interest>,
}

/// The part of an attempt that is in progress. Only the first one needs resources.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Program,
    /// The program has succeeded, and outputs of this size are being stored.
    Storing(u64),
    /// The outputs wait for space. The batch starts no item on this worker meanwhile.
    Held,
}

pub(super) struct Running {
    pub(super) grant: Arc<Grant>,
    pub(super) index: u64,
    pub(super) started_at: Instant,
    /// When the attempt had both resources and its input files.
    pub(super) ready_at: Instant,
    pub(super) exited_at: Option<Instant>,
    pub(super) stage: Stage,
    pub(super) needs: Arc<Resources>,
    pub(super) weight: u64,
    /// Whether the attempt is being killed. Its resources stay reserved until it has ended.
    pub(super) is_stopped: bool,
    /// Whether a stop of the worker ends the attempt. The item is returned only after its grace period, so that the
    /// next attempt does not overlap this one.
    pub(super) is_interrupted: bool,
    /// Whether the attempt is being killed without a grace period.
    pub(super) is_aborted: bool,
    pub(super) _reservation: Option<Reservation>,
}

struct Unrecorded {
    serial: u64,
    grant: Arc<Grant>,
    index: u64,
    started_at: Instant,
    duration: Duration,
    end: ItemEnd,
    bytes: usize,
}

/// The checks of a batch's pooled processes.
#[derive(Default)]
pub(super) struct PoolState {
    pub(super) is_ending: bool,
    /// Whether an item has started since the last check did.
    pub(super) is_unchecked: bool,
    pub(super) is_checking: bool,
    /// Since when the unchecked processes have had no item.
    pub(super) idle_since: Option<Instant>,
    pub(super) warning: Option<ItemWarning>,
}

impl PoolState {
    fn report(&self) -> Option<PoolCheck> {
        let pending = (self.is_unchecked || self.is_checking).then_some(PoolCheck::Pending);
        self.warning.clone().map(PoolCheck::Failed).or(pending)
    }
}

pub(super) struct Lane {
    pub(super) spec: Arc<Spec>,
    /// The needs of the next item, and of each slot.
    pub(super) needs: Arc<Resources>,
    /// Whether all running attempts are known to have those needs too, so that sums need not visit them.
    pub(super) is_uniform: bool,
    pub(super) raise: RaiseState,
    /// The values that came with the last grant.
    pub(super) secrets: Arc<SecretValues>,
    pub(super) owner: Arc<str>,
    pub(super) created_ms: u64,
    /// The limit on running items of the class, or why the worker refuses the batch.
    pub(super) admission: Result<Option<usize>, String>,
    pub(super) checked_at: Instant,
    /// The largest share of any resource that the next item takes, in millionths.
    pub(super) weight: u64,
    pub(super) scheduler: Boot,
    pub(super) epoch: u64,
    pub(super) applied: u64,
    pub(super) received: u64,
    pub(super) has_demand: bool,
    /// The share of the worker that stays idle for the batch's next item, while the batch reserves.
    pub(super) reserved: Option<f64>,
    pub(super) is_reserved_elsewhere: bool,
    pub(super) pool: Option<PoolState>,
    pub(super) condition: Condition,
    /// The runner's version at the last change that the scheduler must learn of.
    pub(super) version: u64,
    /// The batch's decayed usage, and the idle time of its reservations, in seconds of the whole worker.
    pub(super) used: f64,
    pub(super) idle: f64,
    /// When the batch last got a slot, or began to want one.
    pub(super) waiting_since: Instant,
    pub(super) queue: VecDeque<Queued>,
    /// The resources that wait for the scheduler's next grant, and since when.
    pub(super) slots: Vec<Option<Reservation>>,
    pub(super) asked_at: Instant,
    pub(super) running: SortedMap<u64, Running>,
    pub(super) transfers: Transfers,
    /// The least and the greatest index of the attempts that a stop of the worker has killed.
    interrupted: Option<(u64, u64)>,
    results: VecDeque<Unrecorded>,
    /// The results that a stop of the worker still discards, and until when. Their items are reported as running.
    delayed: VecDeque<(Instant, Unrecorded)>,
    pub(super) permit: Option<Permit>,
    pub(super) result_bytes: usize,
    grants: u64,
    item_bytes: usize,
    /// The moving average of the attempts' duration, and the number of attempts in it.
    pub(super) mean: Duration,
    pub(super) samples: usize,
    finished_at: Instant,
}

impl Lane {
    pub(super) fn new(
        now: Instant,
        (spec, owner): (Spec, String),
        scheduler: Boot,
        admission: Result<Option<usize>, String>,
        total: &Resources,
    ) -> Self {
        Self {
            weight: weight(&spec.needs, total),
            is_uniform: true,
            raise: RaiseState::default(),
            needs: Arc::new(spec.needs.clone()),
            secrets: Arc::default(),
            pool: spec.command().and_then(|command| command.pool).map(|_| PoolState::default()),
            spec: Arc::new(spec),
            owner: owner.into(),
            created_ms: 0,
            admission,
            checked_at: now,
            scheduler,
            epoch: 0,
            applied: 0,
            received: 0,
            has_demand: false,
            reserved: None,
            is_reserved_elsewhere: false,
            condition: Condition::default(),
            version: 0,
            used: 0.0,
            idle: 0.0,
            waiting_since: now,
            queue: VecDeque::new(),
            slots: Vec::new(),
            asked_at: now,
            running: SortedMap::new(),
            transfers: Transfers::default(),
            interrupted: None,
            results: VecDeque::new(),
            delayed: VecDeque::new(),
            permit: None,
            result_bytes: 0,
            grants: 0,
            item_bytes: 1,
            mean: Duration::ZERO,
            samples: 0,
            finished_at: now,
        }
    }

    /// Returns the number of items for which resources are reserved.
    pub(super) fn occupied(&self) -> usize {
        self.running.len() - self.transfers.exited() + self.slots.len()
    }

    /// Returns the attempts that have resources.
    pub(super) fn programs(&self) -> impl Iterator<Item = &Running> + Clone {
        self.running.values().filter(|run| run.stage == Stage::Program)
    }

    /// Returns the share of the worker that the batch holds, in millionths.
    pub(super) fn share(&self) -> u64 {
        if self.is_uniform {
            return self.weight * self.occupied() as u64;
        }
        self.weight * self.slots.len() as u64 + self.programs().map(|run| run.weight).sum::<u64>()
    }

    pub(super) fn unrecorded(&self) -> usize {
        self.results.len() + self.delayed.len()
    }

    pub(super) fn enqueue(&mut self, now: Instant, ticket: Ticket, items: &Items, memory: Option<u64>) {
        self.grants += 1;
        self.item_bytes = size(items) / (items.count() as usize).max(1) + 1;
        let grant = Arc::new(Grant { number: self.grants, ticket, received_at: now, memory });
        let inputs = grant.ticket.indexes.clone().zip((0..).map_while(|offset| items.get(offset)));
        self.queue.extend(inputs.map(|(index, item)| Queued {
            grant: grant.clone(),
            index,
            item,
            interest: None,
        }));
    }

    /// Returns the unstarted items to the scheduler, and asks for none in advance until it has new
    /// measurements.
    pub(super) fn return_queue(&mut self) {
        self.queue.clear();
        self.samples = 0;
    }

    /// Notes that the running attempts and the delayed results are returned.
    pub(super) fn note_interruption(&mut self) {
        for run in self.running.values_mut() {
            run.is_interrupted |= !run.is_stopped;
            widen(&mut self.interrupted, run.index);
        }
        self.discard_delayed(|_| true);
    }

    pub(super) fn discard_delayed(&mut self, is_discarded: impl Fn(u64) -> bool) {
        for (_, result) in self.delayed.iter().filter(|(_, result)| is_discarded(result.index)) {
            self.result_bytes -= result.bytes;
            widen(&mut self.interrupted, result.index);
        }
        self.delayed.retain(|(_, result)| !is_discarded(result.index));
    }

    pub(super) fn discard_results(&mut self) {
        self.discard_delayed(|_| true);
        self.results.iter().for_each(|result| widen(&mut self.interrupted, result.index));
        self.drop_recorded(u64::MAX);
    }

    /// Lets reports have the delayed results that are due. Returns whether there were any.
    pub(super) fn release_results(&mut self, now: Instant) -> bool {
        let count = self.delayed.partition_point(|(due, _)| *due <= now);
        self.results.extend(self.delayed.drain(..count).map(|(_, result)| result));
        count > 0
    }

    pub(super) fn next_release(&self) -> Option<Instant> {
        self.delayed.front().map(|(due, _)| *due)
    }

    /// Adds a program that has just ended to the average.
    pub(super) fn measure(&mut self, now: Instant, ready_at: Instant) {
        self.samples += 1;
        self.finished_at = now;
        let weight = self.samples.min(16) as u32;
        self.mean = (self.mean * (weight - 1) + (now - ready_at)) / weight;
    }

    pub(super) fn finish(&mut self, now: Instant, serial: u64, run: Running, end: ItemEnd, delay: Duration) {
        let duration = run.exited_at.unwrap_or(now) - run.started_at;
        if run.exited_at.is_none() {
            self.measure(now, run.ready_at);
        }
        if worker_fault(&end).is_some() {
            self.return_queue();
        }
        let Running { grant, index, started_at, .. } = run;
        let bytes = size(&end) + RESULT_OVERHEAD;
        self.result_bytes += bytes;
        let result = Unrecorded { serial, grant, index, started_at, duration, end, bytes };
        match delay.is_zero() {
            true => self.results.push_back(result),
            false => self.delayed.push_back((now + delay, result)),
        }
    }

    pub(super) fn drop_recorded(&mut self, recorded: u64) {
        let count = self.results.partition_point(|result| result.serial <= recorded);
        self.result_bytes -= self.results.drain(..count).map(|result| result.bytes).sum::<usize>();
    }

    /// Returns the number of items to ask for in advance. It grows with the number of measurements.
    fn prefetch(&self, now: Instant) -> usize {
        if !self.has_demand || self.spec.max_running.is_some() || self.transfers.is_held() {
            return 0;
        }
        if let Some(lead) = self.transfers.lead() {
            return self.starts_within(now, lead).saturating_sub(self.queue.len());
        }

        // After a pause, the next items may be the long ones that another worker has returned.
        if now - self.finished_at > PREFETCH {
            return 0;
        }
        let by_time = PREFETCH.as_micros() * self.occupied().max(1) as u128 / self.mean.as_micros().max(1);
        let limit =
            (by_time as usize).min(self.samples * 4).min(PREFETCH_BYTES / self.item_bytes).min(QUEUED_MAX);
        limit.saturating_sub(self.queue.len())
    }

    fn report_fields(&self, now: Instant, holdings: &mut Holdings) -> Fields<Report> {
        let mut fields = optional_field(self.running.is_empty().then_some(self.condition));
        if let Some(check) = self.pool.as_ref().and_then(PoolState::report) {
            fields.set(&check).expect("a small field fits");
        }
        if let Some(bytes) = self.raise.capacity {
            fields.set(&MemoryCapacity(bytes)).expect("a small field fits");
        }
        if let Some(permit) = &self.permit {
            fields.set(&permit.clock(now)).expect("a small field fits");
        }
        if !self.is_uniform {
            let runs = self.running.values().filter(|run| !run.is_stopped && *run.needs != self.spec.needs);
            let amount = runs.clone().map(|run| Amount::of(&run.needs)).fold(Amount::default(), Amount::plus);
            fields.set(&OutdatedNeeds { count: runs.count() as u64, amount }).expect("a small field fits");
        }
        let mut stopping = Stopping::default();
        for run in self.running.values().filter(|run| run.is_stopped && !run.is_interrupted) {
            holdings.of(&run.grant);
            push(&mut stopping.0, run.index);
        }
        if !stopping.0.is_empty() {
            // If the list is too long, a retry may overlap these attempts.
            let _ = fields.set(&stopping);
        }
        fields
    }

    /// Builds a report that asks for at most `prefetch_max` items in advance.
    pub(super) fn report(
        &self,
        now: Instant,
        batch: BatchId,
        accepts_results: bool,
        prefetch_max: usize,
    ) -> Report {
        let (mut holdings, mut results, mut bytes) = (Holdings::default(), Vec::new(), 0);
        for queued in &self.queue {
            push(&mut holdings.of(&queued.grant).1.queued, queued.index);
        }
        for (_, result) in &self.delayed {
            push(&mut holdings.of(&result.grant).1.running, result.index);
        }
        for run in self.running.values().filter(|run| !run.is_stopped || run.is_interrupted) {
            push(&mut holdings.of(&run.grant).1.running, run.index);
        }
        for result in
            self.results.range(self.results.partition_point(|result| result.serial <= self.received)..)
        {
            let (position, holding) = holdings.of(&result.grant);
            bytes += result.bytes - RESULT_OVERHEAD + 32;
            if !accepts_results || bytes > PAYLOAD_BYTES {
                push(&mut holding.unsent, result.index);
                continue;
            }
            results.push(Finished {
                serial: result.serial,
                holding: position,
                index: result.index,
                age_ms: (now - result.started_at).as_millis() as u64,
                duration_us: result.duration.as_micros() as u64,
                end: result.end.clone(),
            });
        }
        let fields = self.report_fields(now, &mut holdings);
        Report {
            batch,
            epoch: self.epoch,
            applied: self.applied,
            refusal: self.admission.clone().err(),
            is_leaving: false,
            is_fenced: false,
            has_demand: self.has_demand,
            is_reserving: self.reserved.is_some(),
            wanted: (self.slots.len() + self.prefetch(now).min(prefetch_max)) as u32,
            interrupted: self.interrupted.map_or(0..0, |(least, greatest)| least..greatest + 1),
            holdings: holdings.list,
            results,
            fields,
        }
    }
}

#[derive(Default)]
struct Holdings {
    list: Vec<Holding>,
    positions: SortedMap<u64, usize>,
}

impl Holdings {
    fn of(&mut self, grant: &Grant) -> (usize, &mut Holding) {
        let position = *self.positions.entry(grant.number).or_insert_with(|| {
            let (queued, running, unsent) = Default::default();
            self.list.push(Holding { ticket: grant.ticket.clone(), queued, running, unsent });
            self.list.len() - 1
        });
        (position, &mut self.list[position])
    }
}

/// Adds an item to the bounds of the interrupted ones, so that the scheduler does not take it for unstarted.
fn widen(bounds: &mut Option<(u64, u64)>, index: u64) {
    let (least, greatest) = bounds.unwrap_or((index, index));
    *bounds = Some((least.min(index), greatest.max(index)));
}

fn push(ranges: &mut Vec<Range<u64>>, index: u64) {
    match ranges.last_mut() {
        Some(last) if last.end == index => last.end += 1,
        _ => ranges.push(index..index + 1),
    }
}
