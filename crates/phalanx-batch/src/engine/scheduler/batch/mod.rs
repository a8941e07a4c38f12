//! The scheduling of one batch: grants, reports, retries and lost workers.
//!
//! An item is in exactly one of three places: done, in the pool, or held by one worker. A worker that was cut
//! off may also run items that it no longer holds. Its results count if they are first.

mod activity;
mod cancellation;
mod conclusion;
mod estimate;
mod health;
mod interruptions;
mod local_worker;
mod locality;
mod permits;
mod quota;
mod retries;
mod reuse;
mod tickets;
mod unfit;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId, planted};
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{BatchId, Cause};
use tokio::time::Instant;

pub(in crate::engine) use self::activity::{Placement, WorkerPlacement};
use self::conclusion::Unchecked;
use self::estimate::RunTimes;
use self::health::Outcomes;
pub(super) use self::interruptions::Interruptions;
use self::permits::Permits;
pub(in crate::engine) use self::reuse::Lookup;
use self::reuse::Reuse;
use self::tickets::Verdict;
pub(in crate::engine) use self::tickets::is_genuine;
use super::journal::{Checkpoint, Journal};
use super::pool::{Pages, Pool, backoff};
use crate::catalog::{Commit, Header, Phase, Progress};
use crate::engine::protocol::{
    Cached, Condition, EarlierWork, Finished, MemoryCapacity, Order, OutdatedNeeds, PAYLOAD_BYTES, PoolCheck,
    QUEUED_MAX, RUNNING_MAX, RaisedMemory, Report, RunnerClock, Standing, Stopping, Ticket, bounded, failure,
    optional_field, shortened, size, worker_fault,
};
use crate::engine::ranges::{Ranges, clip, single};
use crate::model::{ItemResult, Items, Spec};
use crate::options::KillWhenLost;

/// The number of lost workers at which an item fails.
const LOSSES_MAX: u32 = 3;

/// The number of items with failed attempts at which no fresh item is granted.
const RETRIES_MAX: usize = 10_000;

/// The limit on the grants of one order, and on the retries that are considered for one grant.
const GRANTS_MAX: usize = 256;

/// The number of consecutive faults at which a worker counts as faulty.
const FAULTS_MAX: u32 = 3;

/// The longest interval between two trial items of a faulty worker.
const FAULT_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long a worker's shortage may last before it counts against one item, which may be its cause.
const SHORTAGE_WAIT: Duration = Duration::from_secs(3_600);

/// The wait for a silent worker of an earlier round, which may have ended long ago.
const EARLIER_ROUND_WAIT: Duration = Duration::from_secs(3);

/// A point in time on both clocks.
#[derive(Debug, Clone, Copy)]
pub(in crate::engine) struct Now {
    pub(in crate::engine) at: Instant,
    pub(in crate::engine) unix_ms: u64,
}

/// The scheduler's view of one worker's part in the batch.
#[derive(Default)]
struct Post {
    /// Whether the worker matches the selector.
    is_eligible: bool,
    /// Whether the worker is known only from a checkpoint, which may predate the batch's current settings.
    is_unmatched: bool,
    /// Whether the worker's eligibility or the owner's quota has changed since it confirmed an order.
    needs_spec: bool,
    /// The worker's [`MemoryCapacity`].
    memory: Option<u64>,
    outdated: OutdatedNeeds,
    /// Whether a recorded checkpoint lists the worker.
    is_enlisted: bool,
    is_silent: bool,
    has_left: bool,
    /// The run of the worker that has reported, if any.
    generation: Option<Generation>,
    refusal: Option<String>,
    unfitness: Option<unfit::Unfitness>,
    condition: Option<Condition>,
    /// The time of the last report on both clocks, if the batch has [`Permits`].
    clock: Option<(RunnerClock, Instant)>,
    cached: Cached,
    has_earlier_work: bool,
    /// Until when the worker is offered nothing, so that it gives its free slot to an earlier step.
    yields_until: Option<Instant>,
    pool_check: Option<PoolCheck>,
    outcomes: Outcomes,
    held: Ranges,
    /// The items that were queued or running at the last report.
    active: Ranges,
    running: Ranges,
    /// When each running item was first reported.
    running_since: BTreeMap<u64, Instant>,
    /// The tickets that the worker has or is about to get, by their MACs.
    tickets: BTreeMap<[u8; 16], (Ticket, Verdict)>,
    /// The items of void tickets. Orders stop items by index, so the worker gets no grant while it has any.
    discarded: Ranges,
    has_unsent: bool,
    wanted: u64,
    has_demand: bool,
    /// Whether the worker knew of waiting items at its last report, so that `wanted` reflects its resources.
    has_seen_demand: bool,
    received: u64,
    recorded: u64,
    /// The grants for the next order, and their size.
    grants: Vec<(Ticket, Items)>,
    grant_bytes: usize,
    raised: RaisedMemory,
    /// The grants that no report covers yet, each with the sequence number of its exchange.
    unconfirmed: VecDeque<(u64, Ticket)>,
    /// The first exchange that carried the current order, or `None` if it has not been sent.
    sent_in: Option<u64>,
    /// The number of consecutive attempts that could not start or store their files, and the last error.
    faults: u32,
    fault: String,
    backoff_until: Option<Instant>,
    /// Since when every attempt has ended in a shortage.
    short_since: Option<Instant>,
}

impl Post {
    fn is_usable(&self) -> bool {
        self.is_eligible && !self.is_silent && !self.has_left && self.refusal.is_none()
    }

    fn is_fit(&self) -> bool {
        self.is_usable() && self.unfitness.is_none()
    }

    /// Returns the post of a worker that a checkpoint lists.
    fn enlisted(was_eligible: bool, spec: &Spec) -> Self {
        let is_unmatched = spec.revision() > 0;
        Self {
            is_eligible: was_eligible && !is_unmatched,
            is_unmatched,
            is_enlisted: true,
            ..Self::default()
        }
    }

    /// Returns the spec and the owner, if the worker may lack them. A worker that gets no items gets no added fields:
    /// it may run 0.1.13, and must still report the attempts that began before the settings changed.
    fn introduction(&self, Header { spec, owner, .. }: &Header) -> Option<(Spec, String)> {
        (self.generation.is_none() || self.needs_spec).then(|| {
            let fields = if self.is_eligible { spec.fields.clone() } else { Default::default() };
            (Spec { fields, ..spec.clone() }, owner.clone())
        })
    }

    fn read_fields(&mut self, now: Instant, Report { fields, .. }: &Report) {
        self.clock = fields.get().ok().flatten().map(|clock| (clock, now));
        self.pool_check = fields.get().ok().flatten();
        self.condition = fields.get().ok().flatten();
        self.cached = fields.get().ok().flatten().unwrap_or(std::mem::take(&mut self.cached));
        self.has_earlier_work = matches!(fields.get(), Ok(Some(EarlierWork)));
        self.outdated = fields.get().ok().flatten().unwrap_or_default();
        self.memory = fields.get().ok().flatten().map(|MemoryCapacity(bytes)| bytes);
    }

    fn in_flight(&self) -> impl Iterator<Item = &Ticket> {
        self.unconfirmed.iter().map(|(_, ticket)| ticket).chain(self.grants.iter().map(|(ticket, _)| ticket))
    }
}

pub(super) struct Batch {
    id: BatchId,
    pub(super) epoch: u64,
    pub(super) header: Arc<Header>,
    pub(super) journal: Journal,
    /// The workers whose orders have changed.
    pub(super) touched: Vec<NodeId>,
    /// The item whose page is needed.
    pub(super) missing: Option<u64>,
    pub(super) is_loading: bool,
    /// Whether a list of the workers has arrived since the batch was added.
    pub(super) has_worker_list: bool,
    /// Why the last commit failed, until one succeeds.
    pub(super) commit_error: Option<String>,
    pub(super) load_error: Option<String>,
    /// The current values of the batch's secrets, or why no item may start.
    secrets: Result<SecretValues, String>,
    pub(super) pages: Pages,
    pool: Pool,
    reuse: Option<Reuse>,
    permits: Option<Permits>,
    pub(super) quota: Option<quota::QuotaShare>,
    /// The items that have outlasted one allocation. After a takeover, only the limit on losses bounds them.
    outlasted: Ranges,
    run_times: RunTimes,
    local: local_worker::LocalWorker,
    posts: BTreeMap<NodeId, Post>,
    /// The number of items that workers hold.
    held: u64,
    /// The workers that may hold grants of earlier schedulers, and have not reported.
    awaited: BTreeSet<NodeId>,
    /// The index below which such grants lie.
    fence: u64,
    /// The workers whose reports wait for the verification of their tickets.
    verifying: BTreeSet<NodeId>,
    is_reopened: bool,
    is_pooled: bool,
    unchecked: Unchecked,
    /// The value of [`Standing::is_ending`] that all workers were last sent.
    was_ending: bool,
    /// The workers whose result waits for the checks of the pooled processes.
    delayed: BTreeSet<NodeId>,
    /// The items that a lost worker may have started without reporting it. The next loss counts for them.
    unsure: Ranges,
    /// The items without a result that may have started. Only a kill can cancel them.
    maybe_started: Ranges,
    /// The size of `maybe_started` after the finished items were last removed from it.
    pruned_len: u64,
    /// The items that are cancelled if their workers return them unstarted.
    withdrawn: Ranges,
    /// The workers that wait for a grant, that reserve resources for one, and that expect none.
    wanting: BTreeSet<NodeId>,
    reserving: BTreeSet<NodeId>,
    idle: BTreeSet<NodeId>,
    /// The workers that must not reserve, because as many others do as items wait.
    surplus: BTreeSet<NodeId>,
    /// The workers whose items succeed or still run.
    healthy: BTreeSet<NodeId>,
    /// The unfit workers that no result has named yet.
    unannounced: BTreeSet<NodeId>,
    /// The workers on which each item that awaits a retry has failed. The checkpoint has only the last one.
    failed_on: BTreeMap<u64, Vec<NodeId>>,
    raises: BTreeMap<u64, retries::Raise>,
    /// The workers that run items which they do not hold.
    rivals: BTreeSet<NodeId>,
    /// Until when each worker leaves items to others that may have their inputs.
    deferred: BTreeMap<NodeId, Instant>,
}

impl Batch {
    pub(super) fn new(
        now: Instant,
        id: BatchId,
        epoch: u64,
        header: Arc<Header>,
        (checkpoint, progress): (Checkpoint, Progress),
    ) -> Self {
        let (workers, is_reopened) = (checkpoint.workers.clone(), progress.round < header.round);
        let run_times = RunTimes::new(&progress.totals, header.round);
        let journal = Journal::new(now, checkpoint, progress, &header);
        let ((mut pool, raises), fence) =
            (retries::resume(now, &header.spec, &journal.live), journal.granted);
        let first = if planted!("grant-lost-at-takeover") { fence } else { 0 };
        pool.put(now, &std::iter::once(first..header.items).collect(), &journal.live);
        let posts =
            workers.iter().map(|(it, was)| (it.clone(), Post::enlisted(*was, &header.spec))).collect();
        Self {
            id,
            epoch,
            reuse: Reuse::new(id, epoch, &header),
            permits: header.spec.has::<KillWhenLost>().then(|| Permits::new(now)),
            quota: None,
            outlasted: Ranges::default(),
            verifying: BTreeSet::new(),
            is_pooled: header.spec.command().is_some_and(|command| command.pool.is_some()),
            unchecked: Unchecked::new(&journal.progress.totals),
            was_ending: false,
            delayed: BTreeSet::new(),
            header,
            journal,
            touched: workers.keys().cloned().collect(),
            missing: None,
            is_loading: false,
            has_worker_list: false,
            commit_error: None,
            load_error: None,
            secrets: Ok(SecretValues::default()),
            pages: Pages::default(),
            pool,
            run_times,
            local: Default::default(),
            awaited: workers.keys().cloned().collect(),
            posts,
            raises,
            held: 0,
            fence,
            is_reopened,
            unsure: Ranges::default(),
            maybe_started: std::iter::once(0..fence).collect(),
            pruned_len: 0,
            withdrawn: Ranges::default(),
            wanting: BTreeSet::new(),
            reserving: BTreeSet::new(),
            idle: BTreeSet::new(),
            surplus: BTreeSet::new(),
            healthy: BTreeSet::new(),
            unannounced: BTreeSet::new(),
            failed_on: BTreeMap::new(),
            rivals: BTreeSet::new(),
            deferred: BTreeMap::new(),
        }
    }

    pub(super) fn workers(&self) -> impl Iterator<Item = &NodeId> {
        self.posts.keys()
    }

    /// Applies a newer header of the same round.
    pub(super) fn set_header(&mut self, now: Instant, header: Arc<Header>) {
        if header.items < self.header.items {
            return;
        }
        self.journal.expire(header.expired.items);
        self.pool.put(now, &std::iter::once(self.header.items..header.items).collect(), &self.journal.live);
        if std::mem::replace(&mut self.header, header).phase != self.header.phase {
            self.touch_where(|_| true);
        }
    }

    pub(super) fn set_secrets(&mut self, secrets: Result<SecretValues, String>) {
        self.reuse.iter_mut().filter(|_| self.secrets != secrets).for_each(Reuse::restart);
        if std::mem::replace(&mut self.secrets, secrets).is_ok() != self.secrets.is_ok() {
            self.touch_where(|_| true);
        }
    }

    /// Notes whether a connected worker matches the batch's class and selector.
    pub(super) fn set_eligible(&mut self, worker: &NodeId, is_eligible: bool) {
        self.posts.get_mut(worker).into_iter().for_each(|post| post.is_unmatched = false);
        if self.posts.get(worker).is_some_and(|post| post.is_eligible) != is_eligible {
            let new = || Post { has_demand: true, ..Post::default() };
            let post = self.posts.entry(worker.clone()).or_insert_with(new);
            (post.is_eligible, post.needs_spec) = (is_eligible, true);
            self.journal.needs_checkpoint = true;
            self.touch(worker);
        }
    }

    pub(super) fn set_silent(&mut self, worker: &NodeId, is_silent: bool) {
        if let Some(post) = self.posts.get_mut(worker) {
            post.is_silent = is_silent;
            if is_silent {
                self.withdrawn = self.withdrawn.difference(&post.held);
                self.reserving.remove(worker);
            }
            self.touch(worker);
        }
    }

    fn touch(&mut self, worker: &NodeId) {
        if let Some(post) = self.posts.get_mut(worker) {
            post.sent_in = None;
            self.touched.push(worker.clone());
        }
    }

    fn touch_where(&mut self, is_affected: impl Fn(&Post) -> bool) {
        for (worker, post) in self.posts.iter_mut().filter(|(_, post)| is_affected(post)) {
            post.sent_in = None;
            self.touched.push(worker.clone());
        }
    }

    /// Asks for the results that workers have held back.
    pub(super) fn request_unsent(&mut self) {
        self.touch_where(|post| post.has_unsent);
    }

    /// Returns whether a worker has shown a valid ticket for an item that it still runs.
    pub(super) fn runs_on(&self, worker: &NodeId) -> bool {
        self.posts.get(worker).is_some_and(|post| !post.running.is_empty())
    }

    pub(super) fn order(&mut self, worker: &NodeId, sequence: u64) -> Option<Order> {
        let (is_active, is_ending) = (self.is_active(), self.is_ending());
        let post = self.posts.get_mut(worker)?;
        post.sent_in.get_or_insert(sequence);
        post.grant_bytes = 0;
        post.unconfirmed.extend(post.grants.iter().map(|(ticket, _)| (sequence, ticket.clone())));
        let runs_items = is_active && post.is_eligible && !post.grants.is_empty();
        let is_reserved_elsewhere = self.surplus.contains(worker);
        let standing = Standing { created_ms: self.header.created_ms, is_reserved_elsewhere, is_ending };
        let has_standing = is_reserved_elsewhere || is_ending || post.generation.is_none();
        let mut fields = optional_field(has_standing.then_some(standing));
        if !post.raised.0.is_empty() {
            fields.set(&std::mem::take(&mut post.raised)).expect("two numbers for each grant fit");
        }
        if let Some(renewal) = self.permits.as_ref().and_then(|permits| permits.renewal(post)) {
            fields.set(&renewal).expect("a small field fits");
        }
        let quota = self.quota.as_ref().map(|share| share.allowance.quota).unwrap_or_default();
        Some(Order {
            batch: self.id,
            epoch: self.epoch,
            introduction: post.introduction(&self.header).map(|(spec, owner)| (quota.apply(spec), owner)),
            has_demand: post.has_demand && is_active,
            revokes: !is_active || !post.is_eligible,
            received: post.received,
            recorded: post.recorded,
            stop: post
                .active
                .intersection(&self.journal.live.done)
                .iter()
                .chain(post.discarded.iter())
                .take(QUEUED_MAX)
                .collect(),
            withdraw: self.withdrawn.intersection(&post.held).iter().collect(),
            secrets: self.secrets.as_ref().ok().filter(|_| runs_items).cloned().unwrap_or_default(),
            grants: std::mem::take(&mut post.grants),
            fields,
        })
    }

    /// Processes a report. Returns whether it confirms the worker's current order.
    pub(super) fn handle_report(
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
    fn limit_reservations(&mut self) {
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
    pub(super) fn lost_after(&self, worker: &NodeId, since: Instant) -> Option<Duration> {
        let is_outdated = self.is_reopened && self.awaited.contains(worker);
        let limit = if is_outdated { EARLIER_ROUND_WAIT } else { Duration::MAX };
        let post = self.posts.get(worker).filter(|post| !post.has_left || !post.held.is_empty());
        post.map(|_| match &self.permits {
            Some(permits) => self.header.spec.lost_after + (permits.claimed_at - since),
            None => self.header.spec.lost_after.min(limit),
        })
    }

    /// Takes back the items of a worker that is lost or has restarted.
    pub(super) fn lose(&mut self, now: Now, worker: &NodeId, has_restarted: bool) {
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

    fn is_active(&self) -> bool {
        let is_aborted =
            self.header.spec.max_failures.is_some_and(|max| self.journal.live.failures() >= max.max(1));
        self.header.phase == Phase::Active && !is_aborted && self.secrets.is_ok()
    }

    /// Returns the number of items that may be granted now.
    fn allowance(&self) -> u64 {
        let spare = self.quota.as_ref().map_or(u64::MAX, |share| share.ceiling.saturating_sub(self.held));
        self.own_allowance().min(spare)
    }

    /// Returns the allowance without regard to the owner's quota.
    fn own_allowance(&self) -> u64 {
        match self.header.spec.max_running {
            _ if !self.is_active()
                || self.commit_error.is_some()
                || self.journal.bytes > super::BACKLOG_BYTES =>
            {
                0
            }
            Some(_) if !self.awaited.is_empty() => 0,
            Some(max) => u64::from(max).saturating_sub(self.held),
            None => u64::MAX,
        }
    }

    /// Returns the lowest index that no earlier scheduler can have granted to a worker that has not reported.
    fn floor(&self) -> u64 {
        if self.awaited.is_empty() { 0 } else { self.fence }
    }

    fn due_retries(&self, now: Instant) -> impl Iterator<Item = (Instant, u64)> {
        let due = self.pool.retries.iter().copied().take_while(move |(due, _)| *due <= now);
        due.take(GRANTS_MAX).filter(|(_, index)| *index >= self.floor())
    }

    fn next_fresh(&self) -> Option<Range<u64>> {
        self.pool
            .fresh
            .within(self.floor()..u64::MAX)
            .next()
            .filter(|_| self.journal.live.retries.len() < RETRIES_MAX)
    }

    fn is_suspect(&self, index: u64) -> bool {
        self.journal.live.retries.get(&index).is_some_and(|retry| retry.losses + 1 >= LOSSES_MAX)
    }

    /// Returns the next items for a worker.
    fn offer(&self, now: Instant, worker: &NodeId, post: &Post) -> Option<Range<u64>> {
        if self.allowance() == 0
            || !post.is_usable()
            || self.is_throttled(now, post)
            || post.yields_until > Some(now)
        {
            return None;
        }
        let retries = &self.journal.live.retries;
        let has_suspect =
            || post.held.iter().flat_map(|held| retries.range(held)).any(|(at, _)| self.is_suspect(*at));
        let fits = |due: Instant, index: u64| {
            let is_better_elsewhere = self.is_better_elsewhere(index, now - due, (worker, post));
            !(is_better_elsewhere || (self.is_suspect(index) && has_suspect()))
        };
        let retry =
            self.due_retries(now).find(|(due, index)| !self.is_postponed(*index) && fits(*due, *index));
        let regular = retry.map(|(_, index)| single(index)).or_else(|| self.next_regular());
        regular.or_else(|| self.next_postponed(now, post.held.len(), fits).map(single))
    }

    /// Grants the items that a worker has requested, and sets whether its order announces further ones.
    fn serve(&mut self, now: Instant, worker: &NodeId) {
        let mut is_changed = false;
        while self.grant(now, worker).is_some() {
            is_changed = true;
        }
        let Some(has_demand) = self.posts.get(worker).map(|post| self.offer(now, worker, post).is_some())
        else {
            return;
        };
        let Some(post) = self.posts.get_mut(worker) else { return };
        is_changed |= std::mem::replace(&mut post.has_demand, has_demand) != has_demand;
        post.wanted = if has_demand { post.wanted } else { 0 };
        include(&mut self.wanting, worker, post.wanted > 0);
        include(&mut self.idle, worker, !has_demand && post.is_usable());
        if is_changed {
            self.touch(worker);
        }
    }

    fn grant(&mut self, now: Instant, worker: &NodeId) -> Option<()> {
        let post = self.posts.get(worker).filter(|post| post.is_enlisted && post.wanted > 0)?;
        let space = PAYLOAD_BYTES.checked_sub(post.grant_bytes).filter(|_| post.grants.len() < GRANTS_MAX)?;
        let may_start =
            self.permits.as_ref().is_none_or(|it| it.allows_grants(now, self.header.spec.lost_after));
        let offer = self.offer(now, worker, post).filter(|_| may_start)?;
        let is_trial = post.backoff_until.is_some() || self.suspicion(now, post).is_some();
        let wanted = if is_trial { u64::from(post.held.is_empty()) } else { post.wanted };
        let Range { start, end } = self.localize(now, worker, offer)?;
        let end = end.min(start.saturating_add(wanted.min(self.allowance()))).min(self.journal.limit);
        let end = self.reuse.as_ref().map_or(end, |reuse| end.min(reuse.frontier));
        let end = self.record_ahead(worker, start..end);
        if end <= start {
            return None;
        }
        let Some(items) = self.pages.slice(&(start..end), space) else {
            self.missing.get_or_insert(start);
            return None;
        };
        let (count, live) = (items.count(), &self.journal.live);
        let mut ticket = Ticket {
            indexes: start..start + count,
            round: live.round,
            attempt: live.retries.get(&start).map_or(0, |retry| retry.attempts).saturating_add(1),
            is_suspect: self.is_suspect(start),
            mac: [0; 16],
        };
        ticket.mac = self.sign(worker, &ticket, &items);
        let post = self.posts.get_mut(worker)?;
        self.pool.take(ticket.indexes.clone(), &mut post.held);
        self.held += count;
        self.journal.granted = self.journal.granted.max(start + count);
        post.wanted -= count;
        if is_trial {
            post.outcomes.start_trial(now);
        }
        post.grant_bytes += size(&items);
        self.reuse.iter_mut().for_each(|reuse| reuse.note_grant(&ticket));
        post.tickets.insert(ticket.mac, (ticket.clone(), Verdict::Valid));
        post.grants.push((ticket, items));
        self.grant_memory(worker, start);
        Some(())
    }

    /// Serves the workers that any change may concern.
    pub(super) fn dispatch(&mut self, now: Instant) {
        // A worker that has left an item to a later one may take the next item.
        for worker in self.wanting.iter().chain(self.deferred.keys()).cloned().collect::<Vec<_>>() {
            self.serve(now, &worker);
        }
        let has_offer =
            self.allowance() > 0 && (self.next_fresh().is_some() || self.due_retries(now).next().is_some());
        let concerned = match has_offer {
            true => self.idle.clone(),
            false => &std::mem::take(&mut self.reserving) | &std::mem::take(&mut self.surplus),
        };
        for worker in concerned {
            self.serve(now, &worker);
        }
        self.deferred.retain(|worker, _| self.wanting.contains(worker));
        self.limit_reservations();
        self.advance_conclusion();
    }

    /// Returns whether the passing of time alone may allow a grant.
    pub(super) fn has_timers(&self) -> bool {
        let keeps_quota = self.quota.as_ref().is_some_and(|share| share.offered_at.is_some());
        let has_waiting = keeps_quota || !self.idle.is_empty() || !self.deferred.is_empty();
        self.is_active() && (!self.pool.retries.is_empty() || (has_waiting && self.pool.len() > 0))
    }

    pub(super) fn commit_due(&self, now: Instant) -> Option<Instant> {
        // A client with a lease waits for each result. Those that arrive during a commit still share the next one.
        let is_awaited = self.header.spec.lease.is_some() && self.pool.len() == 0;
        let is_last = is_awaited || self.journal.live.done.len() >= self.header.items || !self.is_active();
        self.journal.due(now, self.header.items, is_last)
    }

    pub(super) fn begin_commit(&mut self, now: Instant) -> Option<Commit> {
        self.journal.local = self.local_grants();
        let present = self.posts.iter().filter(|(_, post)| !post.has_left);
        let roll = || present.map(|(worker, post)| (worker.clone(), post.is_eligible)).collect();
        self.journal.begin(now, self.header.items, roll)
    }

    pub(super) fn confirm_commit(&mut self, now: Instant, pages: Option<u64>) {
        self.commit_error = None;
        for (worker, generation, serial) in self.journal.confirm(now, pages) {
            if let Some(post) = self.posts.get_mut(&worker).filter(|post| post.generation == Some(generation))
            {
                post.recorded = post.recorded.max(serial);
                self.touch(&worker);
            }
        }
        for (worker, post) in self.posts.iter_mut().filter(|(_, post)| !post.is_enlisted && !post.has_left) {
            post.is_enlisted = self.journal.workers().contains_key(worker);
        }
    }
}

fn include(set: &mut BTreeSet<NodeId>, worker: &NodeId, is_included: bool) {
    if is_included {
        set.insert(worker.clone());
    } else {
        set.remove(worker);
    }
}
