//! The core of a control node's schedulers. It has the claimed batches, and one exchange for each of their
//! workers.
//!
//! Start reading at [`batch`], which moves a batch's items between the [`pool`], the [`workers`] and the [`journal`]. Each
//! other module is one policy with its own state.

mod batch;
mod congestion;
mod estimate;
mod interruptions;
mod journal;
mod locality;
mod now;
mod pages;
mod permits;
mod pool;
mod process_checks;
mod quota_share;
mod quotas;
mod reservations;
mod retries;
mod reuse;
mod swept;
mod takeover;
mod tickets;
mod waitlist;
mod withdrawals;
mod workers;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::release::Release;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, Generation, Labels, NodeId};
use phalanx_jobs::internal::{SecretRef, SecretValues};
use phalanx_jobs::items::BatchId;
use phalanx_jobs::wire::ClassId;
use phalanx_placement::Selector;
use tokio::time::Instant;

use self::batch::Batch;
pub(super) use self::batch::{Placement, WorkerPlacement};
pub(super) use self::congestion::Congestion;
pub(crate) use self::journal::Checkpoint;
pub(super) use self::now::Now;
pub(super) use self::reuse::Lookup;
pub(super) use self::swept::SweptResults;
pub(super) use self::tickets::is_genuine;
use self::waitlist::Waitlist;
use super::protocol::{Exchange, ExtraHold, HOLD, MESSAGE_BYTES, Reply, optional_field, size};
use super::ranges::Ranges;
use crate::catalog::Commit;
use crate::model::entry::{Header, Progress};
use crate::model::options::KillWhenLost;
use crate::model::{Activity, Items, Spec};
use crate::reuse::{CacheEntry, Found, ResultKey};

/// The size of all unrecorded results at which further ones wait at the runners.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// The resolution of the timers for backoff and lost workers.
const TICK: Duration = Duration::from_millis(100);

/// The longest delay before a failed exchange is repeated.
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(1);

/// The limit on unanswered exchanges with one worker. A later one makes the runner answer the earlier ones.
const IN_FLIGHT_MAX: u32 = 3;

/// The limit on unanswered first exchanges. If thousands began at once, they would time out in the queues.
const OPENING_MAX: usize = 256;

/// The hold of an exchange without orders grows by this much with each worker, so that idle ones cost little.
const HOLD_PER_WORKER: Duration = Duration::from_millis(10);

/// The number of workers from which the silence of most is a mass failure, and how long that delays their
/// loss.
const MASS_FAILURE_WORKERS: usize = 4;
const MASS_FAILURE_WAIT: Duration = Duration::from_secs(120);

/// A connected worker that has a runner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) labels: Labels,
    pub(super) classes: Vec<ClassId>,
    pub(super) release: Release,
}

/// Parses a batch's selector. An empty one is `None`, and matches all workers.
pub(super) fn selector(spec: &Spec) -> Result<Option<Selector>, phalanx_placement::SelectorError> {
    (!spec.selector.is_empty()).then(|| spec.selector.parse()).transpose()
}

/// How a worker has gone without returning its items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    Lost,
    /// The worker has answered from a new process, which joins at once.
    Restarted,
    /// The worker's launcher has seen its connection end, for which the items are not to blame.
    Interrupted,
}

/// The I/O that the core asks for. A batch comes with its epoch.
pub(super) enum Action {
    /// Ends with [`Scheduler::handle_reply`] or [`Scheduler::handle_failure`].
    Exchange(NodeId, Exchange),
    /// Is repeated until it ends with [`Scheduler::handle_recorded`], or the scheduler is deposed.
    Record(BatchId, u64, Commit),
    /// Loads the page that has this index. Ends with [`Scheduler::handle_items`].
    Load(BatchId, u64),
    /// Searches the result cache. Ends with [`Scheduler::handle_lookup`].
    LookUp(BatchId, Box<Lookup>),
    /// Serves a worker's requests for chunks.
    Transfer(NodeId, BatchId),
}

#[derive(Default)]
struct Link {
    generation: Option<Generation>,
    seen: u64,
    /// The sequence numbers of the last exchange that was sent, and of the last reply that was processed.
    sent: u64,
    answered: u64,
    /// Whether the last exchange is unanswered.
    is_open: bool,
    in_flight: u32,
    /// Whether an order has changed since the last exchange.
    is_dirty: bool,
    /// Whether the last reply asked for chunks. Only the next reply restarts a failed transfer.
    awaits_chunks: bool,
    /// The batches whose orders the runner has not confirmed.
    unconfirmed: BTreeSet<BatchId>,
    batches: BTreeSet<BatchId>,
}

/// The state of a worker whose last exchange has failed.
struct Silence {
    since: Instant,
    retry_at: Instant,
}

#[derive(Default)]
pub(super) struct Scheduler {
    batches: SortedMap<BatchId, Batch>,
    /// The batches with [`KillWhenLost`].
    exclusive: BTreeSet<BatchId>,
    waitlist: Waitlist,
    links: SortedMap<NodeId, Link>,
    silent: SortedMap<NodeId, Silence>,
    candidates: SortedMap<NodeId, Candidate>,
    /// The workers that a batch has lost since the last update of the candidates.
    lost: BTreeSet<NodeId>,
    sequence: u64,
    /// The batches and links that may have something to do.
    stirred: BTreeSet<BatchId>,
    ready: BTreeSet<NodeId>,
    /// The workers whose first exchange is unanswered, and those that wait to get theirs.
    opening: BTreeSet<NodeId>,
    unopened: BTreeSet<NodeId>,
    /// When the batches' next commits are due.
    commits: SortedSet<(Instant, BatchId)>,
    next_tick: Option<Instant>,
    is_backlogged: bool,
    is_replacement_held: bool,
    actions: VecDeque<Action>,
}

impl Scheduler {
    pub(super) fn header(&self, id: BatchId) -> Option<&Header> {
        self.batches.get(&id).map(|batch| &*batch.header)
    }

    pub(super) fn epoch(&self, id: BatchId) -> Option<u64> {
        self.batches.get(&id).map(|batch| batch.epoch)
    }

    /// Starts scheduling a claimed batch. The checkpoint's tally includes all recorded results.
    pub(super) fn add(
        &mut self,
        now: Instant,
        id: BatchId,
        epoch: u64,
        header: Arc<Header>,
        state: (Checkpoint, Progress),
    ) {
        self.remove(id);
        self.exclusive.extend(header.spec.has::<KillWhenLost>().then_some(id));
        let (checkpoint, progress) = &state;
        if progress.pages == 0 {
            self.waitlist.join(id, &header, checkpoint.workers.is_empty());
        }

        self.batches.insert(id, Batch::new(now, id, epoch, header, state));
        self.offer(id);
    }

    /// Gives a batch its workers, unless it is parked.
    fn offer(&mut self, id: BatchId) {
        if let Some(batch) = self.batches.get_mut(&id)
            && self.waitlist.parked_behind(id).is_none()
        {
            match_workers(batch, &self.candidates);
        }
        self.stirred.insert(id);
    }

    fn leave_waitlist(&mut self, id: BatchId) {
        let was_parked = self.waitlist.parked_behind(id).is_some();
        if let Some(next) = self.waitlist.leave(id).or(was_parked.then_some(id)) {
            self.offer(next);
        }
    }

    /// Names the worker that dies together with this scheduler. Call this right after the batch is added.
    pub(super) fn set_local_worker(&mut self, id: BatchId, me: &NodeId) {
        if let Some(batch) = self.batches.get_mut(&id) {
            batch.set_local_worker(me);
        }
    }

    /// Names the results that a batch must discard. Call this right after the batch is added.
    pub(super) fn set_swept(&mut self, id: BatchId, mut swept: SweptResults) {
        if let Some(batch) = self.batches.get_mut(&id) {
            swept.forget(&batch.journal.live.done);
            batch.swept = swept;
        }
    }

    /// Returns the results that a batch discards, for its next claim.
    pub(super) fn take_swept(&mut self, id: BatchId) -> SweptResults {
        self.batches.get_mut(&id).map(|batch| std::mem::take(&mut batch.swept)).unwrap_or_default()
    }

    /// Returns the number of a batch's items that are granted to workers.
    pub(super) fn granted_count(&self, id: BatchId) -> u64 {
        self.batches.get(&id).map_or(0, |batch| batch.consumption().held)
    }

    /// Sets or removes the limit of a [`Congestion`].
    pub(super) fn set_congestion_limit(&mut self, id: BatchId, limit: Option<u64>) {
        if let Some(batch) = self.batches.get_mut(&id) {
            batch.congestion_limit = limit;
            self.stirred.insert(id);
        }
    }

    /// Stops scheduling a batch. Its items run on, and the runners keep the unrecorded results.
    pub(super) fn remove(&mut self, id: BatchId) {
        self.exclusive.remove(&id);
        self.stirred.extend(self.sharers(id));
        let Some(batch) = self.batches.remove(&id) else { return };
        self.leave_waitlist(id);
        for (worker, _) in batch.workers.iter() {
            self.unlink(worker, id);
        }
    }

    /// Returns whether any batch needs [`confirm_claims`](Self::confirm_claims) about once a second.
    pub(super) fn needs_confirmation(&self) -> bool {
        !self.exclusive.is_empty()
    }

    /// Notes that a quorum has confirmed the claims as of `at`. Remove the deposed batches before polling for actions.
    pub(super) fn confirm_claims(&mut self, at: Instant) {
        let confirm = |id: &&BatchId| self.batches.get_mut(id).is_some_and(|batch| batch.confirm_claim(at));
        self.stirred.extend(self.exclusive.iter().filter(confirm));
    }

    fn unlink(&mut self, worker: &NodeId, id: BatchId) {
        let Some(link) = self.links.get_mut(worker) else { return };
        link.batches.remove(&id);
        link.unconfirmed.remove(&id);
        if link.batches.is_empty() {
            self.links.remove(worker);
            self.silent.remove(worker);
        }
    }

    /// Applies a header of the round in which the batch was claimed.
    pub(super) fn handle_header(&mut self, now: Instant, id: BatchId, header: &Arc<Header>) {
        if let Some(batch) = self.batches.get_mut(&id).filter(|batch| !Arc::ptr_eq(&batch.header, header)) {
            batch.set_header(now, header.clone());
            self.stirred.insert(id);
        }
    }

    /// Looks up a batch's secrets. Call this right after the batch is added, and whenever the vault changes.
    pub(super) fn handle_secrets(
        &mut self,
        id: BatchId,
        resolve: impl Fn(&[SecretRef]) -> Result<SecretValues, String>,
    ) {
        let Some(batch) = self.batches.get_mut(&id) else { return };
        let references = batch.header.spec.granted_secrets();
        if !references.is_empty() {
            batch.set_secrets(resolve(&references));
            self.stirred.insert(id);
        }
    }

    /// Applies changes to the list of connected workers. A worker that is no longer listed keeps its items,
    /// because its control node may only have failed to respond.
    pub(super) fn handle_candidates(&mut self, changes: Vec<(NodeId, Option<Candidate>)>) {
        // A lost worker that is still listed rejoins its batches, although its entry has not changed.
        let mut unmatched = std::mem::take(&mut self.lost);
        for (worker, candidate) in changes {
            match candidate {
                Some(candidate) if self.candidates.get(&worker) == Some(&candidate) => {}
                Some(candidate) => {
                    self.candidates.insert(worker.clone(), candidate);
                    unmatched.insert(worker);
                }
                None => _ = self.candidates.remove(&worker),
            }
        }
        for (id, batch) in &mut self.batches {
            batch.workers.has_list = true;
            if !unmatched.is_empty() && self.waitlist.parked_behind(*id).is_none() {
                match_workers(batch, unmatched.iter().filter_map(|it| self.candidates.get_key_value(it)));
                self.stirred.insert(*id);
            }
        }
    }

    /// Empties the list of connected workers, for a driver that stops updating it.
    pub(super) fn clear_candidates(&mut self) {
        self.candidates.clear();
    }

    pub(super) fn handle_items(&mut self, now: Now, id: BatchId, page: Result<(u64, Items), String>) {
        let Some(batch) = self.batches.get_mut(&id) else { return };
        if let Ok((first, items)) = &page {
            batch.apply_delays(now, *first, items);
        }
        batch.pages.end_load(page);
        batch.continue_verification();
        self.stirred.insert(id);
    }

    /// Processes the outcome for the first items of a lookup, or the reason why they cannot be read.
    pub(super) fn handle_lookup(
        &mut self,
        now: Now,
        id: BatchId,
        me: &NodeId,
        lookup: Lookup,
        found: Result<Vec<Found>, String>,
    ) {
        let Some(batch) = self.batches.get_mut(&id) else { return };
        batch.pages.error = found.as_ref().err().cloned();
        batch.end_lookup(now, me, lookup, found.unwrap_or_default());
        self.stirred.insert(id);
    }

    /// Returns the new entries of the cache. Save them before the next commit, so that a finished batch has all.
    pub(super) fn take_unsaved(&mut self, id: BatchId) -> Vec<(ResultKey, CacheEntry)> {
        let reuse = self.batches.get_mut(&id).and_then(|batch| batch.reuse.as_mut());
        reuse.map(|reuse| reuse.take_unsaved()).unwrap_or_default()
    }

    /// Processes the new number of pages after a commit, or the reason why it is being repeated.
    pub(super) fn handle_recorded(
        &mut self,
        now: Instant,
        id: BatchId,
        epoch: u64,
        pages: Result<u64, String>,
    ) {
        let Some(batch) = self.batches.get_mut(&id).filter(|batch| batch.epoch == epoch) else { return };
        match pages {
            Ok(pages) => batch.confirm_commit(now, Some(pages)),
            Err(error) => batch.journal.error = Some(error),
        }
        self.stirred.insert(id);
    }

    /// Cancels items, and returns whether the outcome is recorded. Call it again after each input until then. Returns
    /// `None` if this node does not schedule the batch.
    pub(super) fn cancel(
        &mut self,
        now: Now,
        id: BatchId,
        me: &NodeId,
        items: &Ranges,
        kills: bool,
    ) -> Option<bool> {
        let is_decided = self.batches.get_mut(&id)?.cancel(now, me, items, kills);
        self.stirred.insert(id);
        Some(is_decided)
    }

    pub(super) fn running(&self, id: BatchId) -> Ranges {
        self.batches.get(&id).map(Batch::running).unwrap_or_default()
    }

    pub(super) fn placement(&self, id: BatchId, indexes: &Range<u64>) -> Placement {
        self.batches.get(&id).map(|batch| batch.placement(indexes)).unwrap_or_default()
    }

    /// Notes the end of an exchange, and returns the link unless it was dropped meanwhile.
    fn complete(&mut self, worker: &NodeId, sequence: u64) -> Option<&mut Link> {
        self.opening.remove(worker);
        let link = self.links.get_mut(worker)?;
        link.in_flight = link.in_flight.saturating_sub(1);
        link.is_open &= sequence != link.sent;
        self.ready.insert(worker.clone());
        (sequence > link.answered).then_some(link)
    }

    pub(super) fn handle_failure(&mut self, now: Instant, worker: &NodeId, sequence: u64) {
        if self.complete(worker, sequence).is_none() {
            return;
        }
        let since = self.silent.get(worker).map(|silence| silence.since);
        let delay = since.map_or(Duration::ZERO, |since| (now - since) / 4).min(RECONNECT_DELAY_MAX);
        self.silent
            .insert(worker.clone(), Silence { since: since.unwrap_or(now), retry_at: now + delay.max(TICK) });
        self.next_tick.get_or_insert(now + TICK);
        if since.is_none() {
            self.for_batches_of(worker, |batch| batch.set_unreachable(worker, true));
        }
    }

    /// Processes a runner's response, which is `None` if a later exchange has replaced this one.
    pub(super) fn handle_reply(&mut self, now: Now, worker: &NodeId, sequence: u64, reply: Option<Reply>) {
        let is_backlogged = self.is_backlogged;
        let sent = self.links.get(worker).map(|link| link.sent);
        if reply.is_none() && sent == Some(sequence) {
            return self.handle_failure(now.at, worker, sequence);
        }
        let Some((link, reply)) = self.complete(worker, sequence).zip(reply) else { return };
        if is_backlogged && reply.reports.iter().any(|report| !report.results.is_empty()) {
            return;
        }

        link.answered = sequence;
        link.seen = reply.version;
        link.awaits_chunks = !reply.transfers.is_empty();
        if link.generation.replace(reply.generation).is_some_and(|earlier| earlier != reply.generation) {
            self.for_batches_of(worker, |batch| batch.lose(now, worker, Departure::Restarted));
        }
        if self.silent.remove(worker).is_some() {
            self.for_batches_of(worker, |batch| batch.set_unreachable(worker, false));
        }

        let boot = Boot { node: worker.clone(), generation: reply.generation };
        for report in reply.reports {
            let id = report.batch;
            let Some(batch) = self.batches.get_mut(&id).filter(|batch| batch.epoch == report.epoch) else {
                continue;
            };
            if batch.handle_report(now, &boot, report, !is_backlogged)
                && let Some(link) = self.links.get_mut(worker)
            {
                link.unconfirmed.remove(&id);
            }
            self.stirred.insert(id);
        }

        let is_entitled = |id: &BatchId| self.batches.get(id).is_some_and(|batch| batch.runs_on(worker));
        let transfers: BTreeSet<BatchId> = reply.transfers.into_iter().filter(is_entitled).collect();
        self.actions.extend(transfers.into_iter().map(|id| Action::Transfer(worker.clone(), id)));
    }

    fn for_batches_of(&mut self, worker: &NodeId, mut change: impl FnMut(&mut Batch)) {
        for id in self.links.get(worker).iter().flat_map(|link| &link.batches) {
            if let Some(batch) = self.batches.get_mut(id) {
                change(batch);
            }
            self.stirred.insert(*id);
        }
    }

    fn is_mass_failure(&self) -> bool {
        self.links.len() >= MASS_FAILURE_WORKERS && self.silent.len() * 2 > self.links.len()
    }

    /// Runs the timers. Silence does not count while `may_replace` is false.
    pub(super) fn handle_timeout(&mut self, now: Now, may_replace: bool) {
        while let Some((_, id)) = self.commits.first().copied().filter(|(due, _)| *due <= now.at) {
            self.commits.pop_first();
            self.stirred.insert(id);
        }
        if self.next_tick.take_if(|tick| *tick <= now.at).is_none() {
            return;
        }

        self.is_replacement_held = !may_replace;
        self.stirred.extend(self.batches.iter().filter(|(_, batch)| batch.has_timers()).map(|(id, _)| *id));

        let least = if self.is_mass_failure() { MASS_FAILURE_WAIT } else { Duration::ZERO };
        let mut lost = Vec::new();
        for (worker, silence) in &mut self.silent {
            silence.since = if may_replace { silence.since } else { now.at };
            self.ready.insert(worker.clone());
            for id in self.links.get(worker).iter().flat_map(|link| &link.batches).filter(|_| may_replace) {
                let limit = self.batches.get(id).and_then(|batch| batch.lost_after(worker, silence.since));
                if limit.is_none_or(|limit| now.at - silence.since >= limit.max(least)) {
                    lost.push((worker.clone(), *id));
                }
            }
        }

        for (worker, id) in lost {
            self.lose(now, worker, id, Departure::Lost);
        }
        self.next_tick = (!self.silent.is_empty()).then_some(now.at + TICK);
    }

    /// Takes back the items of a worker that an operator has declared gone. It may still run them, so
    /// [`KillWhenLost`] waits for `lost-after` anyway.
    pub(super) fn handle_forgotten(&mut self, now: Now, worker: &NodeId, departure: Departure) {
        for id in self.links.get(worker).map(|link| &link.batches - &self.exclusive).unwrap_or_default() {
            self.lose(now, worker.clone(), id, departure);
        }
    }

    fn lose(&mut self, now: Now, worker: NodeId, id: BatchId, departure: Departure) {
        if let Some(batch) = self.batches.get_mut(&id) {
            batch.lose(now, &worker, departure);
        }
        self.unlink(&worker, id);
        self.stirred.insert(id);
        self.lost.insert(worker);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.commits.first().map(|(due, _)| *due).into_iter().chain(self.next_tick).min()
    }

    pub(super) fn poll_action(&mut self, now: Instant) -> Option<Action> {
        if !self.stirred.is_empty() {
            let bytes: usize = self.batches.values().map(|batch| batch.journal.bytes).sum();
            if std::mem::replace(&mut self.is_backlogged, bytes > BACKLOG_BYTES_MAX) && !self.is_backlogged {
                // The runners can now send the results that they have held back.
                for batch in self.batches.values_mut() {
                    batch.workers.touch_where(|worker| worker.reported.has_unsent);
                }
                self.stirred.extend(self.batches.keys());
            }
        }

        while let Some(id) = self.stirred.pop_first() {
            self.share(now, id);
        }
        while let Some(worker) = self.ready.pop_first() {
            self.send(now, worker);
        }
        while self.opening.len() < OPENING_MAX
            && let Some(worker) = self.unopened.pop_first()
        {
            self.send(now, worker);
        }
        self.actions.pop_front()
    }

    fn advance(&mut self, now: Instant, id: BatchId) {
        let Some(batch) = self.batches.get_mut(&id) else { return };
        batch.dispatch(now);
        self.actions.extend(batch.next_lookup().map(|lookup| Action::LookUp(id, lookup)));

        match batch.commit_due(now) {
            Some(due) if due > now => _ = self.commits.insert((due, id)),
            Some(_) => match batch.begin_commit(now) {
                Some(commit) => self.actions.push_back(Action::Record(id, batch.epoch, commit)),
                None => {
                    batch.confirm_commit(now, None);
                    self.stirred.insert(id);
                }
            },
            None => {}
        }

        if let Some(index) = batch.pages.begin_load() {
            self.actions.push_back(Action::Load(id, index));
        }
        if batch.has_timers() {
            self.next_tick.get_or_insert(now + TICK);
        }

        for worker in batch.workers.take_touched() {
            // A new link ignores the replies to the exchanges of an earlier one.
            let new = || Link { answered: self.sequence, ..Link::default() };
            let link = self.links.entry(worker.clone()).or_insert_with(new);
            if link.batches.insert(id) && self.silent.contains_key(&worker) {
                batch.set_unreachable(&worker, true);
            }
            link.unconfirmed.insert(id);
            link.is_dirty = true;
            self.ready.insert(worker);
        }

        if !batch.waits_only_for_workers() {
            self.leave_waitlist(id);
        }
    }

    fn send(&mut self, now: Instant, worker: NodeId) {
        let extra_hold = (HOLD_PER_WORKER * self.links.len() as u32).checked_sub(HOLD).map(ExtraHold);
        let Some(link) = self.links.get_mut(&worker) else { return };
        let is_due = match self.silent.get(&worker) {
            Some(silence) => !link.is_open && silence.retry_at <= now,
            None => !link.is_open || (link.is_dirty && link.in_flight < IN_FLIGHT_MAX),
        };
        if !is_due {
            return;
        }

        if link.sent == 0 && self.opening.len() >= OPENING_MAX {
            self.unopened.insert(worker);
            return;
        }
        self.opening.extend((link.sent == 0).then(|| worker.clone()));
        self.sequence += 1;
        let sequence = self.sequence;

        let mut orders = Vec::new();
        let mut bytes = 0;
        // The runner answers any order promptly, so the orders that do not fit follow soon.
        for id in &link.unconfirmed {
            let batch = self.batches.get_mut(id).filter(|_| bytes < MESSAGE_BYTES);
            let order = batch.and_then(|batch| batch.order(&worker, sequence));
            bytes += order.as_ref().map_or(0, size);
            orders.extend(order);
        }

        link.sent = sequence;
        link.is_open = true;
        link.is_dirty = false;
        link.in_flight += 1;
        let fields = optional_field(extra_hold.filter(|_| orders.is_empty() && !link.awaits_chunks));
        let Link { generation, seen, .. } = *link;
        let accepts_results = !self.is_backlogged;
        self.actions.push_back(Action::Exchange(
            worker,
            Exchange { sequence, generation, seen, accepts_results, orders, fields },
        ));
    }

    pub(super) fn activity(&self, now: Instant, id: BatchId, me: &NodeId) -> Option<Activity> {
        let may_replace = !self.is_replacement_held && !self.is_mass_failure();
        // A parked batch waits for the same reasons as the first one in its line.
        let id = self.waitlist.parked_behind(id).unwrap_or(id);
        Some(self.batches.get(&id)?.activity(now, me.clone(), may_replace))
    }
}

fn match_workers<'a>(batch: &mut Batch, candidates: impl IntoIterator<Item = (&'a NodeId, &'a Candidate)>) {
    let Ok(selector) = selector(&batch.header.spec) else { return };
    for (worker, Candidate { labels, classes, release }) in candidates {
        let matches = selector.as_ref().is_none_or(|selector| selector.matches(labels));
        let spec = &batch.header.spec;
        let can_run = classes.contains(&spec.class) && spec.missing_feature(*release).is_none();
        batch.set_eligible(worker, matches && can_run);
    }
}
