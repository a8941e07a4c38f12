//! The state machine of a worker's runner, which performs no I/O. The runner divides the worker's resources among batches,
//! and responds to their schedulers.
//!
//! The runner decides which batch gets a free slot, and only then asks that batch's scheduler for an item. Only short items,
//! and those whose input files take time to arrive, are requested in advance.
//!
//! A *lane* is the runner's state for one batch. An *exchange* is a request from a scheduler, with *orders* for its batches.
//! The runner keeps the exchange open until it has changes to report, or a timer expires.

mod allocation;
mod lane;
mod needs;
mod permit;
mod sharing;
mod transfers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Boot, Generation, Resources};
use phalanx_jobs::internal::{Ledger, Reservation, SecretValues};
use phalanx_jobs::items::{BatchId, Item, ItemEnd, ItemWarning};
use tokio::time::Instant;

pub use self::allocation::Allocation;
use self::lane::{Lane, Queued, Running, Stage};
pub(super) use self::transfers::Fetch;
use self::transfers::Interest;
use super::protocol::{
    Condition, EXCHANGE_TIMEOUT, Exchange, FAILURES_IN_A_ROW, HOLD, MESSAGE_BYTES, Order, QUEUED_MAX,
    RaisedMemory, Reply, Report, Standing, Ticket, bounded, size,
};
use super::ranges::Ranges;
use crate::model::Spec;

/// The minimum interval between reports on batches that have unstarted items.
const LINGER: Duration = Duration::from_millis(20);

/// How long a queued item may wait for a slot before it is returned to the scheduler. Also how long a reserved slot may wait
/// for an item before it is freed.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The interval at which timeouts such as `WAIT_MAX` are checked.
const TICK: Duration = Duration::from_millis(250);

/// How long a batch may have no items on this worker before its pooled processes are stopped and checked.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum interval between checks of whether the worker can now accept a batch that it has refused.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

/// The number of ended batches that the runner remembers, so that it can reject orders for them that arrive late.
const ENDED_MAX: usize = 256;

/// Whether the runner accepts and runs items. The mode follows from the worker's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Ready,
    /// Running items may finish. Unstarted items are returned to their schedulers.
    Draining,
    /// Like `Draining`, but running items are also stopped and returned. An item whose handler still finishes its work in
    /// time keeps its result.
    Stopped,
    /// Like `Stopped`, but final: the mode does not change again until the worker restarts.
    Leaving,
}

/// The description of an attempt that the I/O driver must start.
pub(super) struct Start {
    pub(super) batch: BatchId,
    pub(super) owner: String,
    /// Identifies the attempt in this runner.
    pub(super) run: u64,
    pub(super) spec: Arc<Spec>,
    pub(super) needs: Arc<Resources>,
    pub(super) devices: Vec<(String, String)>,
    pub(super) secrets: Arc<SecretValues>,
    pub(super) index: u64,
    pub(super) ticket: Ticket,
    pub(super) item: Item,
    pub(super) is_followed: bool,
    pub(super) _interest: Option<Interest>,
}

/// An operation that the runner asks its I/O driver to perform. `R` is the I/O driver's handle to an open exchange.
pub(super) enum Action<R> {
    /// Starts an attempt. The I/O driver calls [`Runner::handle_end`] when the attempt ends, even if it was killed.
    Start(Start),
    /// Fetches the input files of a queued item, and then calls [`Runner::handle_fetched`]. The I/O driver may skip both, in
    /// which case the attempt fetches the files itself.
    Fetch(Fetch),
    Kill(u64),
    /// Kills an attempt without a grace period.
    Abort(u64),
    Reply(R, Option<Reply>),
    /// Checks a batch's pooled processes. The I/O driver passes the outcome to [`Runner::handle_pool_check`].
    CheckPool(BatchId, Arc<Spec>),
    /// Frees the launcher's state for a batch that has ended. None of the batch's items is running.
    Release(BatchId, Arc<Spec>),
}

struct Caller<R> {
    sequence: u64,
    seen: u64,
    accepts_results: bool,
    heard_at: Instant,
    extra_hold: Duration,
    replied_at: Option<Instant>,
    open: Option<R>,
    /// The responses to the rejected orders of the open exchange.
    fenced: Vec<Report>,
}

pub(super) struct Runner<R> {
    generation: Generation,
    ledger: Ledger,
    mode: Mode,
    pub(super) allocation: Allocation,
    /// Set if the worker shuts down because its time allocation, such as a Slurm job, ends. An interrupted attempt that
    /// started by this time counts as too long for a whole allocation.
    outlasted_before: Option<Instant>,
    lanes: SortedMap<BatchId, Lane>,
    callers: SortedMap<Boot, Caller<R>>,
    ended: VecDeque<(BatchId, u64)>,
    /// Each user's resource usage, which decays over time. The unit is one second of use of the whole worker.
    usage: SortedMap<Arc<str>, f64>,
    charged_at: Option<Instant>,
    /// The number of attempts that have failed since the last success.
    failures: u64,
    /// A counter that increases with every change. Its values also serve as the IDs of attempts and results.
    version: u64,
    next_tick: Option<Instant>,
    actions: VecDeque<Action<R>>,
}

/// The epoch that marks the lane of an ended batch. The lane remains until its running items have been killed.
const ENDED: u64 = 0;

impl<R> Runner<R> {
    pub(super) fn new(generation: Generation, ledger: Ledger) -> Self {
        let (lanes, callers, ended, actions) = Default::default();
        Self {
            generation,
            ledger,
            mode: Mode::Ready,
            allocation: Allocation::default(),
            outlasted_before: None,
            lanes,
            callers,
            ended,
            usage: SortedMap::new(),
            charged_at: None,
            failures: 0,
            version: 0,
            next_tick: None,
            actions,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Returns the number of running items and unrecorded results.
    pub(super) fn items(&self) -> usize {
        self.lanes.values().map(|lane| lane.running.len() + lane.unrecorded()).sum()
    }

    /// Returns the spec and the owner of `batch`, if it is a step whose items are the results of another step.
    pub(super) fn fed_step(&self, batch: BatchId) -> Option<(&Spec, &str)> {
        self.lanes.get(&batch).filter(|lane| lane.spec.is_fed()).map(|lane| (&*lane.spec, &*lane.owner))
    }

    /// Returns whether an earlier step of the same pipeline has items waiting for this worker. Only a step counts that has at
    /// least the priority of `spec`, and whose items need no more resources than those of `spec`.
    pub(super) fn has_earlier_work(&self, spec: &Spec) -> bool {
        self.lanes.values().any(|other| {
            let steps = other.spec.step.as_ref().zip(spec.step.as_ref());
            steps.is_some_and(|(earlier, step)| {
                earlier.pipeline_id == step.pipeline_id && earlier.position < step.position
            }) && other.has_demand
                && other.spec.priority >= spec.priority
                && spec.needs.fits(&other.spec.needs) > 0
        })
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.mode >= Mode::Stopped
    }

    pub(super) fn has_running_items(&self) -> bool {
        self.lanes.values().any(|lane| !lane.running.is_empty())
    }

    /// Returns whether no item or pool check is running, and the schedulers have seen every change and recorded every result.
    pub(super) fn is_settled(&self) -> bool {
        let is_seen =
            |lane: &Lane| self.callers.get(&lane.scheduler).is_none_or(|caller| caller.seen >= lane.version);
        let is_checking = self.lanes.values().flat_map(|lane| &lane.pool).any(|pool| pool.is_checking);
        self.items() == 0 && !is_checking && self.lanes.values().all(is_seen)
    }

    /// Begins the worker's shutdown.
    pub(super) fn leave(&mut self, now: Instant) {
        if !self.is_stopped() {
            self.outlasted_before = self.allocation.outlasted_before(now);
        }
        self.handle_mode(Mode::Leaving);
    }

    pub(super) fn handle_mode(&mut self, mode: Mode) {
        if mode == self.mode || self.mode == Mode::Leaving {
            return;
        }
        self.mode = mode;
        for lane in self.lanes.values_mut() {
            lane.version = next(&mut self.version);
            if mode >= Mode::Draining {
                lane.has_demand = false;
                lane.return_queue();
            }
            if mode >= Mode::Stopped {
                lane.note_interruption();
                stop(lane, &mut self.actions, |_| true);
            }
        }
    }

    /// Applies the orders of a scheduler's exchange, and keeps the exchange open for a later reply.
    ///
    /// `admit` decides whether the worker accepts a batch. It returns the limit on concurrent items of the batch's class, if
    /// there is one, or the reason for the refusal.
    pub(super) fn handle_exchange(
        &mut self,
        now: Instant,
        from: &Boot,
        exchange: Exchange,
        handle: R,
        mut admit: impl FnMut(&Spec) -> Result<Option<usize>, String>,
    ) {
        // A stopping worker waits for its open requests to complete, so only a ready worker holds an exchange for longer.
        let extra_hold = if self.mode == Mode::Ready { exchange.extra_hold() } else { Duration::ZERO };
        let Exchange { sequence, generation, seen, accepts_results, orders, .. } = exchange;
        if generation.is_some_and(|generation| generation != self.generation) {
            let reply =
                Reply { generation: self.generation, version: 0, reports: Vec::new(), transfers: Vec::new() };
            return self.actions.push_back(Action::Reply(handle, Some(reply)));
        }
        if self.callers.get(from).is_some_and(|caller| caller.sequence >= sequence) {
            return self.actions.push_back(Action::Reply(handle, None));
        }
        let mut fenced = Vec::new();
        for mut order in orders {
            if self.admit(now, from, &order, &mut admit) {
                self.update_spec(&mut order, &mut admit);
                self.apply(now, from, sequence, order);
            } else {
                fenced.push(Report::fenced(&order, sequence));
            }
        }
        self.review_refusals(now, admit);
        let earlier = self.callers.remove(from);
        let replied_at = earlier.as_ref().and_then(|caller| caller.replied_at);
        self.actions.extend(earlier.and_then(|caller| caller.open).map(|open| Action::Reply(open, None)));
        let (heard_at, open) = (now, Some(handle));
        let caller =
            Caller { sequence, seen, accepts_results, heard_at, extra_hold, replied_at, open, fenced };
        self.callers.insert(from.clone(), caller);
    }

    /// Checks the refused batches again, because a missing program or directory may exist by now.
    fn review_refusals(
        &mut self,
        now: Instant,
        mut admit: impl FnMut(&Spec) -> Result<Option<usize>, String>,
    ) {
        let is_due = |lane: &&mut Lane| lane.admission.is_err() && now - lane.checked_at >= REVIEW_INTERVAL;
        for lane in self.lanes.values_mut().filter(is_due) {
            let admission = admit(&lane.spec);
            lane.checked_at = now;
            if admission != lane.admission && self.allocation.has_time_for(now, &lane.spec) {
                (lane.admission, lane.version) = (admission, next(&mut self.version));
            }
        }
    }

    /// Returns whether an order's epoch is current, and creates the lane of a new batch.
    fn admit(
        &mut self,
        now: Instant,
        from: &Boot,
        order: &Order,
        admit: &mut impl FnMut(&Spec) -> Result<Option<usize>, String>,
    ) -> bool {
        if let Some(lane) = self.lanes.get(&order.batch).filter(|lane| lane.epoch != ENDED) {
            return order.epoch >= lane.epoch;
        }
        let has_ended =
            self.ended.iter().any(|(batch, epoch)| *batch == order.batch && *epoch >= order.epoch);
        let Some(introduction) = order.introduction.clone().filter(|_| !has_ended) else { return false };
        self.lanes.entry(order.batch).or_insert_with(|| {
            let admission = admit(&introduction.0);
            Lane::new(now, introduction, from.clone(), admission, &self.ledger.total())
        });
        true
    }

    /// Applies a changed spec to the attempts that start from now on. The queued items are returned to the scheduler, because
    /// a restore of the cluster state can also change the inputs of a step.
    fn update_spec(&mut self, order: &mut Order, admit: impl FnOnce(&Spec) -> Result<Option<usize>, String>) {
        if let Some((lane, (spec, _))) = self.lanes.get_mut(&order.batch).zip(order.introduction.take())
            && *lane.spec != spec
        {
            (lane.admission, lane.spec) = (admit(&spec), Arc::new(spec));
            lane.return_queue();
            lane.update_needs(&self.ledger.total());
        }
    }

    fn apply(&mut self, now: Instant, from: &Boot, sequence: u64, order: Order) {
        let Some(lane) = self.lanes.get_mut(&order.batch) else { return };
        let is_accepting = self.mode == Mode::Ready && lane.admission.is_ok() && !order.revokes;
        let standing = order.fields.get::<Standing>().ok().flatten();
        lane.is_reserved_elsewhere = standing.as_ref().is_some_and(|it| it.is_reserved_elsewhere);
        lane.pool
            .iter_mut()
            .for_each(|pool| pool.is_ending = standing.as_ref().is_some_and(|it| it.is_ending));
        lane.created_ms = standing.map_or(lane.created_ms, |it| it.created_ms);
        lane.waiting_since = if lane.has_demand { lane.waiting_since } else { now };
        (lane.scheduler, lane.epoch, lane.applied) = (from.clone(), order.epoch, sequence);
        (lane.received, lane.has_demand, lane.asked_at) =
            (order.received, order.has_demand && is_accepting, now);
        lane.version = next(&mut self.version);
        lane.drop_recorded(order.recorded);
        lane.renew_permit(now, &order);
        if is_accepting {
            if !order.secrets.0.is_empty() {
                lane.secrets = Arc::new(order.secrets);
            }
            let RaisedMemory(raised) = order.fields.get().ok().flatten().unwrap_or_default();
            let queued = lane.queue.len();
            for (ticket, items) in order.grants {
                let memory = raised.iter().find(|(index, _)| *index == ticket.indexes.start).map(|it| it.1);
                lane.enqueue(now, ticket, &items, memory);
            }
            self.actions.extend(lane.fetches(order.batch, queued).map(Action::Fetch));
        } else {
            lane.return_queue();
        }
        if !order.withdraw.is_empty() {
            let withdrawn: Ranges = order.withdraw.into_iter().collect();
            lane.queue.retain(|queued| !withdrawn.contains(queued.index));
        }
        if !order.stop.is_empty() {
            let stopped: Ranges = order.stop.into_iter().collect();
            lane.queue.retain(|queued| !stopped.contains(queued.index));
            lane.discard_delayed(|index| stopped.contains(index));
            lane.running.values_mut().for_each(|run| run.is_interrupted &= !stopped.contains(run.index));
            stop(lane, &mut self.actions, |index| stopped.contains(index));
        }
    }

    /// Ends each of `batches`, unless the runner has seen a later epoch for it than the given one. Returns the batches that
    /// the runner still has, with their epochs.
    pub(super) fn end_batches(&mut self, batches: &[(BatchId, u64)]) -> Vec<(BatchId, u64)> {
        for (batch, epoch) in batches {
            let Some(lane) = self.lanes.get_mut(batch).filter(|lane| lane.epoch <= *epoch) else { continue };
            (lane.epoch, lane.has_demand) = (ENDED, false);
            lane.return_queue();
            lane.discard_results();
            stop(lane, &mut self.actions, |_| true);
            self.ended.truncate(ENDED_MAX - 1);
            self.ended.push_front((*batch, *epoch));
        }
        let is_in_use = |boot: &Boot| self.lanes.values().any(|lane| lane.scheduler == *boot);
        self.callers.retain(|boot, caller| caller.open.is_some() || is_in_use(boot));
        self.lanes
            .iter()
            .filter(|(_, lane)| lane.epoch != ENDED)
            .map(|(batch, lane)| (*batch, lane.epoch))
            .collect()
    }

    /// Notes that the worker's shutdown has not affected an attempt that is about to end, so that its result counts.
    pub(super) fn handle_unaffected(&mut self, batch: BatchId, run: u64) {
        let run = self.lanes.get_mut(&batch).and_then(|lane| lane.running.get_mut(&run));
        if let Some(run) = run.filter(|run| run.is_interrupted && !run.is_aborted) {
            run.is_stopped = false;
        }
    }

    pub(super) fn handle_end(&mut self, now: Instant, batch: BatchId, run: u64, end: ItemEnd) {
        self.charge(now);
        let Some(lane) = self.lanes.get_mut(&batch) else { return };

        let Some(run) = lane.running.remove(&run) else { return };
        lane.transfers.leave(run.stage);
        lane.version = next(&mut self.version);
        if !run.is_stopped {
            self.failures = if end.failure.is_some() { self.failures + 1 } else { 0 };
            lane.finish(now, lane.version, run, bounded(end), self.allocation.result_delay);
        } else if run.is_interrupted && Some(run.started_at) <= self.outlasted_before {
            lane.finish(now, lane.version, run, allocation::outlasted(), Duration::ZERO);
        }
    }

    /// Marks the batches that wait for a transfer of chunks as changed, so that their schedulers are notified of the wait.
    pub(super) fn handle_transfers(&mut self, is_waiting: impl Fn(BatchId) -> bool) {
        for (_, lane) in self.lanes.iter_mut().filter(|(batch, _)| is_waiting(**batch)) {
            lane.version = next(&mut self.version);
        }
    }

    /// Starts the items that fit into the free resources. Also replies to each open request from a scheduler that should
    /// not be held any longer, because there are changes to report or its timer has expired.
    ///
    /// Call this after passing events to the runner, and whenever resources have been released. Returns the deadline for
    /// the next call.
    pub(super) fn advance(&mut self, now: Instant, is_waiting: impl Fn(BatchId) -> bool) -> Option<Instant> {
        self.charge(now);
        if self.next_tick.take_if(|tick| *tick <= now).is_some() {
            self.expire(now);
        }
        self.lanes.retain(|batch, lane| {
            let is_gone = lane.epoch == ENDED && lane.running.is_empty();
            self.actions.extend(is_gone.then(|| Action::Release(*batch, lane.spec.clone())));
            !is_gone
        });
        let (expiry, release) = (self.expire_permits(now), self.apply_allocation(now));
        self.update_capacities();
        self.fill(now);
        let request = self.plan_requests(now);
        self.check_pools(now);
        self.update_conditions();
        if self
            .lanes
            .values()
            .any(|lane| !lane.slots.is_empty() || !lane.queue.is_empty() || lane.reserved.is_some())
        {
            self.next_tick.get_or_insert(now + TICK);
        }
        let open = self.callers.iter().filter(|(_, caller)| caller.open.is_some());
        let deadlines: Vec<_> =
            open.map(|(boot, caller)| (self.reply_due(now, boot, caller), boot.clone())).collect();
        for (_, boot) in deadlines.iter().filter(|(due, _)| *due <= now) {
            self.reply(now, boot, &is_waiting);
        }
        let timers = [self.next_tick, expiry, release, request].into_iter().flatten();
        deadlines.into_iter().map(|(due, _)| due).filter(|due| *due > now).chain(timers).min()
    }

    pub(super) fn poll_action(&mut self) -> Option<Action<R>> {
        self.actions.pop_front()
    }

    /// Gives back the queued items that other workers could start sooner. Also stops reserving slots for schedulers that do
    /// not respond.
    fn expire(&mut self, now: Instant) {
        for lane in self.lanes.values_mut() {
            if lane.expire_queue(now) {
                lane.version = next(&mut self.version);
            }
            let is_gone = self
                .callers
                .get(&lane.scheduler)
                .is_none_or(|caller| now - caller.heard_at > EXCHANGE_TIMEOUT + caller.extra_hold);
            if lane.has_demand && (is_gone || (!lane.slots.is_empty() && now - lane.asked_at >= WAIT_MAX)) {
                lane.has_demand = false;
                lane.version = next(&mut self.version);
            }
        }
    }

    fn check_pools(&mut self, now: Instant) {
        let is_leaving = self.mode == Mode::Leaving;
        for (batch, lane) in &mut self.lanes {
            let Some(pool) = lane.pool.as_mut().filter(|it| it.is_unchecked) else {
                continue;
            };
            // A pool that only becomes idle during the worker's shutdown is not checked, because the shutdown has interrupted
            // its processes.
            let is_idle = lane.running.is_empty() && lane.queue.is_empty();
            pool.idle_since = pool.idle_since.or((!is_leaving).then_some(now)).filter(|_| is_idle);
            let Some(since) = pool.idle_since else { continue };
            self.next_tick.get_or_insert(now + TICK);
            if !pool.is_checking && (pool.is_ending || is_leaving || now - since >= POOL_IDLE_TIMEOUT) {
                (pool.is_unchecked, pool.is_checking, pool.idle_since) = (false, true, None);
                self.actions.push_back(Action::CheckPool(*batch, lane.spec.clone()));
            }
        }
    }

    pub(super) fn handle_pool_check(&mut self, batch: BatchId, warning: Option<ItemWarning>) {
        if let Some(Lane { pool: Some(pool), version, .. }) = self.lanes.get_mut(&batch) {
            (pool.is_checking, pool.warning) = (false, pool.warning.take().or(warning));
            *version = next(&mut self.version);
        }
    }

    fn update_conditions(&mut self) {
        if self.lanes.values().all(|lane| !lane.running.is_empty()) {
            return;
        }
        let capacity = self.freed(&self.ledger.free(), None);
        for lane in self.lanes.values_mut().filter(|lane| lane.running.is_empty()) {
            let is_full_of_tasks = capacity.fits(&lane.needs) == 0;
            let condition = Condition { is_full_of_tasks, is_failing: self.failures >= FAILURES_IN_A_ROW };
            if std::mem::replace(&mut lane.condition, condition) != condition {
                lane.version = next(&mut self.version);
            }
        }
    }

    /// Returns whether a lane's next item is a *suspect* that must wait for a running one. A suspect is an item that fails if
    /// one more worker is lost while running it. A worker runs only one suspect at a time.
    fn is_held_up(&self, lane: &Lane) -> bool {
        lane.queue.front().is_some_and(|queued| queued.grant.ticket.is_suspect)
            && self
                .lanes
                .values()
                .flat_map(|lane| lane.running.values())
                .any(|run| run.grant.ticket.is_suspect)
    }

    fn start_queued(&mut self, now: Instant, batch: BatchId) {
        loop {
            let is_held_up = self.lanes.get(&batch).is_some_and(|lane| self.is_held_up(lane));
            let Some(lane) = self.lanes.get_mut(&batch) else { return };
            if lane.has_outdated_needs() {
                lane.update_needs(&self.ledger.total());
            }
            if is_held_up || (lane.queue.is_empty() && !lane.has_demand) {
                lane.slots.clear();
            }
            if lane.slots.is_empty() {
                return;
            }
            let Some(Queued { grant, index, item, interest }) = lane.queue.pop_front() else { return };
            lane.raise.returns = if grant.memory.is_some() { 0 } else { lane.raise.returns };
            lane.pool.iter_mut().for_each(|pool| pool.is_unchecked = true);
            let (reservation, run) = (lane.slots.pop().flatten(), next(&mut self.version));
            let devices = reservation.as_ref().map(Reservation::environment).unwrap_or_default();
            let (spec, needs, ticket) = (lane.spec.clone(), lane.needs.clone(), grant.ticket.clone());
            self.actions.push_back(Action::Start(Start {
                secrets: lane.secrets.clone(),
                batch,
                owner: lane.owner.to_string(),
                run,
                spec,
                needs,
                devices,
                index,
                ticket,
                item,
                _interest: interest,
                is_followed: lane.queue.len() > 2 * lane.occupied(),
            }));
            lane.running.insert(
                run,
                Running {
                    grant,
                    index,
                    started_at: now,
                    ready_at: now,
                    exited_at: None,
                    stage: Stage::Program,
                    needs: lane.needs.clone(),
                    weight: lane.weight,
                    is_stopped: false,
                    is_interrupted: false,
                    is_aborted: false,
                    _reservation: reservation,
                },
            );
            lane.version = run;
        }
    }

    fn changed<'a>(&'a self, boot: &'a Boot, seen: u64) -> impl Iterator<Item = (&'a BatchId, &'a Lane)> {
        self.lanes
            .iter()
            .filter(move |(_, lane)| lane.version > seen && lane.epoch != ENDED && lane.scheduler == *boot)
    }

    fn reply_due(&self, now: Instant, boot: &Boot, caller: &Caller<R>) -> Instant {
        let lingered = caller.replied_at.map_or(now, |at| at + LINGER);
        let changes = self
            .changed(boot, caller.seen)
            .map(|(_, lane)| if lane.queue.is_empty() { now } else { lingered });
        let held_until = caller.heard_at + HOLD + caller.extra_hold;
        changes.chain(caller.fenced.first().map(|_| now)).min().unwrap_or(held_until)
    }

    fn reply(&mut self, now: Instant, boot: &Boot, is_waiting: impl Fn(BatchId) -> bool) {
        let Some(caller) = self.callers.get_mut(boot) else { return };
        let Some(handle) = caller.open.take() else { return };
        caller.replied_at = Some(now);
        let (mut reports, mut version, accepts_results) =
            (std::mem::take(&mut caller.fenced), caller.seen, caller.accepts_results);
        let mut changed: Vec<_> = self.changed(boot, version).collect();
        // Report the oldest changes first. Those that do not fit into this reply then have a greater version than the reply,
        // so a later reply includes them.
        changed.shared_sort_by_key(|(_, lane)| lane.version);
        let prefetch_max = QUEUED_MAX.saturating_sub(self.lanes.values().map(|lane| lane.queue.len()).sum());
        let mut bytes = 0;
        for (batch, lane) in changed {
            let mut report = lane.report(now, *batch, accepts_results, prefetch_max);
            // A batch with a permit must not have its items granted again while they still run here. After a failover, the
            // new scheduler would not wait for a worker that has left, so report leaving only once the attempts have ended.
            report.is_leaving =
                self.mode == Mode::Leaving && (lane.permit.is_none() || lane.running.is_empty());
            if self.mode != Mode::Ready {
                report.refusal.get_or_insert_with(|| "the worker is draining or stopped".to_owned());
            }
            (bytes, version) = (bytes + size(&report), lane.version);
            reports.push(report);
            if bytes >= MESSAGE_BYTES {
                break;
            }
        }
        let busy = self.changed(boot, 0).filter(|(_, lane)| !lane.running.is_empty());
        let transfers = busy.map(|(batch, _)| *batch).filter(|batch| is_waiting(*batch)).collect();
        let reply = Reply { generation: self.generation, version, reports, transfers };
        self.actions.push_back(Action::Reply(handle, Some(reply)));
    }
}

fn next(version: &mut u64) -> u64 {
    *version += 1;
    *version
}

fn stop<R>(lane: &mut Lane, actions: &mut VecDeque<Action<R>>, is_stopped: impl Fn(u64) -> bool) {
    for (number, run) in lane.running.iter_mut().filter(|(_, run)| !run.is_stopped && is_stopped(run.index)) {
        run.is_stopped = true;
        actions.push_back(Action::Kill(*number));
    }
}
