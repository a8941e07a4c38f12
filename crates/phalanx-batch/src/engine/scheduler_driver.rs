//! The I/O loop of a control node's schedulers: it claims batches, calls runners, commits results, and feeds steps.
//!
//! A node never releases a claim. It schedules a batch until the batch ends or another node claims it, so a
//! change of the ring leaves no gap.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use phalanx_base::NodeId;
use phalanx_base::sorted::{self, SortedMap};
use phalanx_jobs::ControlService;
use phalanx_jobs::internal::WorkerFeed;
use phalanx_jobs::items::BatchId;
use phalanx_membership::{ClusterView, Liveness};
use phalanx_node::internal::{Alarm, Authority, ControlContext, Owned, hashed_key};
use phalanx_node::{Ownership, WallClock};
use phalanx_vault::internal::Vault;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::lookup::look_up;
use super::protocol::{Call, EXCHANGE_TIMEOUT, Reply, call, encode, has_runner};
use super::ranges::Ranges;
use super::scheduler::{
    Action, Candidate, Checkpoint, Congestion, Departure, Lookup, Now, Placement, Scheduler, SweptResults,
};
use super::supply::Supply;
use crate::catalog::{Catalog, Claim, Commit, CommitError};
use crate::engine::quota_monitor::QuotaMonitor;
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::options::Held;
use crate::model::{Activity, Items};
use crate::reuse::Found;
use crate::routes::Cluster;
use crate::routes::bucket::split_secrets;
use crate::routes::shared::verify_hits;
use crate::store::Files;

/// The delay before a failed claim, commit or read is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The delay after a step was fed, during which further upstream results gather.
const FEED_INTERVAL: Duration = Duration::from_millis(20);

/// How long a deposed scheduler waits before it claims the batch again. Two nodes may disagree about the
/// ring.
const RECLAIM_DELAY: Duration = Duration::from_secs(3);

/// The interval at which the changes to the workers are fetched while the node has batches.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The interval and the time limit of the reads that confirm the node's claims.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// The limit on the ranges in a list of running items.
const RUNNING_RANGES_MAX: usize = 16_384;

/// A request to this node's schedulers.
pub(super) enum Query {
    /// Returns the activity of one batch, or of all.
    Activity(Option<BatchId>, oneshot::Sender<Vec<(BatchId, Activity)>>),
    Running(BatchId, oneshot::Sender<Vec<Range<u64>>>),
    Placement(BatchId, Range<u64>, oneshot::Sender<Placement>),
    Cancel(Cancellation),
}

pub(super) struct Cancellation {
    pub(super) batch: BatchId,
    pub(super) items: Ranges,
    pub(super) kills: bool,
    /// Receives true once the outcome is recorded, or false if this node does not schedule the batch.
    pub(super) reply: oneshot::Sender<bool>,
}

enum Done {
    Claimed(BatchId, Box<(Claim, Checkpoint)>),
    Exchanged(NodeId, u64, Option<Option<Reply>>),
    Recorded(BatchId, u64, Box<Commit>, Result<u64, CommitError>),
    Loaded(BatchId, Result<(u64, Items), BatchError>),
    LookedUp(BatchId, Box<Lookup>, Result<Vec<Found>, BatchError>),
    Transferred(NodeId, BatchId),
    Refreshed(WorkerFeed, Vec<(NodeId, Option<Candidate>)>),
    Fed(BatchId),
    /// The start of a linearizable read of the claims, and whether it has succeeded.
    Confirmed(Instant, bool),
    SearchRequested,
    Cancelled,
}

pub(super) struct Driver {
    core: Scheduler,
    me: NodeId,
    catalog: Catalog,
    files: Files,
    vault: Vault,
    cluster: Cluster,
    monitor: QuotaMonitor,
    service: ControlService,
    wall_clock: Arc<dyn WallClock>,
    forgotten: broadcast::Receiver<NodeId>,
    supply: Supply,
    owned: Owned<String>,
    ownership: watch::Receiver<Ownership>,
    view: watch::Receiver<Arc<ClusterView>>,
    /// The batches that this node has claimed or is claiming. Dropping a sender cancels the batch's work.
    scopes: SortedMap<BatchId, watch::Sender<()>>,
    /// When this node may claim again the batches that others took from it.
    reclaim_at: SortedMap<BatchId, Instant>,
    /// The running transfers of chunks, each with whether the worker has asked again since it began.
    transfers: SortedMap<(BatchId, NodeId), bool>,
    /// The steps of pipelines that are being advanced.
    feeding: BTreeSet<BatchId>,
    /// The batches whose last commit the storage has refused.
    refused: BTreeSet<BatchId>,
    /// The results whose files a sweep has deleted, until their batch is claimed again.
    swept: SortedMap<BatchId, SweptResults>,
    congestions: SortedMap<BatchId, Congestion>,
    cancellations: Vec<Cancellation>,
    /// The list of workers and the time of its next refresh, or `None` during a refresh.
    workers: Option<(WorkerFeed, Instant)>,
    /// When to confirm the claims next, and whether a read is in flight.
    confirm_at: Instant,
    is_confirming: bool,
    work: FuturesUnordered<BoxFuture<'static, Done>>,
}

impl Driver {
    pub(super) fn new(
        cx: &ControlContext,
        catalog: Catalog,
        files: Files,
        vault: Vault,
        cluster: Cluster,
        monitor: QuotaMonitor,
        supply: Supply,
    ) -> Self {
        Self {
            supply,
            vault,
            cluster,
            monitor,
            core: Scheduler::default(),
            me: cx.node.boot.node.clone(),
            catalog,
            files,
            service: cx.control.service.clone(),
            wall_clock: cx.node.environment.wall_clock.clone(),
            forgotten: cx.control.subscribe_forgotten(),
            owned: cx.owned(|name: &String| hashed_key(name)),
            ownership: cx.control.ownership.clone(),
            view: cx.control.membership.view(),
            scopes: SortedMap::new(),
            reclaim_at: SortedMap::new(),
            transfers: SortedMap::new(),
            feeding: BTreeSet::new(),
            refused: BTreeSet::new(),
            swept: SortedMap::new(),
            congestions: SortedMap::new(),
            cancellations: Vec::new(),
            workers: Some((WorkerFeed::default(), Instant::now())),
            confirm_at: Instant::now(),
            is_confirming: false,
            work: FuturesUnordered::new(),
        }
    }

    pub(super) async fn run(mut self, mut queries: mpsc::Receiver<Query>) {
        let (mut entries, mut alarm, mut must_reconcile) = (self.catalog.entries(), Alarm::default(), true);
        let (mut vault, mut quotas) = (self.vault.changes(), self.monitor.changes());
        loop {
            if std::mem::take(&mut must_reconcile) | entries.has_changed().unwrap_or(false) {
                self.reconcile(&entries.borrow_and_update());
            }
            let (deadline, has_batches) = (self.advance(), !entries.borrow().is_empty());
            tokio::select! {
                biased;
                Some(query) = queries.recv() => self.answer(query),
                Some(_) = self.owned.changed(), if has_batches => must_reconcile = true,
                Ok(()) = quotas.changed(), if has_batches => must_reconcile = true,
                Ok(worker) = self.forgotten.recv() => {
                    let departure = if self.supply.take_interrupted(&worker) { Departure::Interrupted } else { Departure::Lost };
                    self.core.handle_forgotten(self.now(), &worker, departure);
                }
                Ok(()) = vault.changed() => {
                    self.scopes.keys().for_each(|id| self.core.handle_secrets(*id, |it| self.vault.resolve(it)));
                }
                Some(done) = self.work.next() => {
                    must_reconcile = self.complete(done);
                    // The replies that have already arrived share one round of grants and one commit.
                    while let Some(Some(done)) = self.work.next().now_or_never() {
                        must_reconcile |= self.complete(done);
                    }
                }
                Ok(()) = entries.changed() => must_reconcile = true,
                () = alarm.wait(deadline) => {}
            }
        }
    }

    fn now(&self) -> Now {
        Now { at: Instant::now(), unix_ms: self.wall_clock.unix_ms() }
    }

    fn answer(&mut self, query: Query) {
        match query {
            Query::Activity(only, reply) => _ = reply.send(self.activity(only)),
            Query::Running(id, reply) => {
                _ = reply.send(self.core.running(id).iter().take(RUNNING_RANGES_MAX).collect())
            }
            Query::Placement(id, indexes, reply) => _ = reply.send(self.core.placement(id, &indexes)),
            Query::Cancel(cancellation) => self.cancellations.push(cancellation),
        }
    }

    /// Pursues the cancellations whose callers still wait, and answers those that are decided.
    fn advance_cancellations(&mut self) {
        for it in std::mem::take(&mut self.cancellations).into_iter().filter(|it| !it.reply.is_closed()) {
            match self.core.cancel(self.now(), it.batch, &self.me, &it.items, it.kills) {
                Some(false) => self.cancellations.push(it),
                outcome => _ = it.reply.send(outcome.is_some()),
            }
        }
    }

    fn activity(&self, only: Option<BatchId>) -> Vec<(BatchId, Activity)> {
        let range = only.map_or(BatchId(0)..=BatchId(u64::MAX), |id| id..=id);
        let ids = self.scopes.range(range).map(|(id, _)| id);
        let describe = |&id: &BatchId| {
            let mut activity = self.core.activity(Instant::now(), id, &self.me)?;
            let holder = self.core.header(id)?.spec.group_id(id);
            if (self.refused.contains(&id) || self.files.awaits_space(holder))
                && activity.fields.set(&Held).is_ok()
            {
                // The workers ask for no items, although they have resources.
                activity.waiting.retain(|reason| reason.is_stalled);
                activity.unplaced = 0;
            }
            activity.waiting.splice(..0, self.files.wait_reason(holder));
            Some((id, activity))
        };
        ids.filter_map(describe).collect()
    }

    /// Returns whether this node should schedule a batch. A standby takes over as soon as the owner is
    /// suspected.
    fn is_responsible(&self, name: &String) -> bool {
        let owner = self.ownership.borrow().placement().owner_of(&hashed_key(name));
        let view = self.view.borrow().clone();
        let is_healthy =
            |node: &&NodeId| view.member(node).is_some_and(|member| member.liveness == Liveness::Alive);
        let first = owner
            .as_ref()
            .and_then(|owner| std::iter::once(&owner.node).chain(&owner.standbys).find(is_healthy));
        let is_standby = first == Some(&self.me) && owner.as_ref().is_some_and(|owner| owner.node != self.me);
        self.owned.owns(name) || (is_standby && self.owned.authority() == Authority::Serving)
    }

    /// Claims, updates and drops batches according to the catalog and the ring.
    fn reconcile(&mut self, entries: &SortedMap<BatchId, Entry>) {
        let now = Instant::now();
        self.reclaim_at.retain(|_, at| *at > now);
        self.swept.retain(|id, _| entries.contains_key(id));
        self.congestions.retain(|id, _| entries.contains_key(id));
        for id in self.scopes.keys().filter(|id| !entries.contains_key(id)).copied().collect::<Vec<_>>() {
            self.drop_batch(id);
        }
        for (&id, entry) in entries {
            if entry.needs_feed(entries)
                && self.is_responsible(&entry.header.spec.name)
                && self.feeding.insert(id)
            {
                self.work.push(Box::pin(feed(self.catalog.clone(), id)));
            }
            let is_open = entry.is_scheduled();
            if let Some((epoch, header)) = self.core.epoch(id).zip(self.core.header(id)) {
                // The entry has had this node's claim, so a lower one means that a restore or recovery ended it.
                let claim = entry.claim.as_ref().map_or(0, |(epoch, _)| *epoch);
                let is_same = std::ptr::eq(header, &*entry.header)
                    || (header.round == entry.header.round
                        && header.spec.revision() == entry.header.spec.revision());
                if claim == epoch && is_open && is_same {
                    self.core.handle_header(now, id, &entry.header);
                    continue;
                } else if claim > epoch {
                    self.reclaim_at.insert(id, now + RECLAIM_DELAY);
                }
                self.drop_batch(id);
            }
            if !is_open || !self.is_responsible(self.ring_key(entry)) {
                self.scopes.remove(&id);
            } else if let sorted::Entry::Vacant(scope) = self.scopes.entry(id) {
                scope.insert(watch::Sender::new(()));
                if let Some((_, refresh_at)) = &mut self.workers {
                    *refresh_at = now;
                }
                self.spawn(id, acquire(self.catalog.clone(), id, self.reclaim_at.get(&id).copied()));
            }
        }
        self.update_allowances(entries);
    }

    /// Returns the name that selects a batch's scheduler. The batches that share cores or GPUs of a quota have the same.
    fn ring_key<'a>(&self, Entry { header, .. }: &'a Entry) -> &'a String {
        let quota = self.catalog.quota(&header.owner);
        if quota.cores.or(quota.gpus).is_some() { &header.owner } else { &header.spec.name }
    }

    fn update_allowances(&mut self, entries: &SortedMap<BatchId, Entry>) {
        let mut allowances = SortedMap::new();
        for (id, entry) in entries.iter().filter(|(_, entry)| entry.is_scheduled()) {
            let owner = entry.header.owner.as_str();
            if let Some(allowance) = allowances.entry(owner).or_insert_with(|| self.monitor.allowance(owner))
            {
                allowance.is_unknown |= entry.claim.is_some() && self.core.epoch(*id).is_none();
            }
        }
        self.core.handle_allowances(|owner| allowances.get(owner).cloned().flatten());
    }

    fn drop_batch(&mut self, id: BatchId) {
        self.core.remove(id);
        self.refused.remove(&id);
        self.scopes.remove(&id);
        self.transfers.retain(|(batch, _), _| *batch != id);
    }

    /// Runs `work` until it ends or the batch is dropped.
    fn spawn(&self, id: BatchId, work: impl Future<Output = Done> + Send + 'static) {
        let Some(mut scope) = self.scopes.get(&id).map(watch::Sender::subscribe) else { return };
        self.work.push(Box::pin(async move {
            tokio::select! {
                biased;
                _ = scope.changed() => Done::Cancelled,
                done = work => done,
            }
        }));
    }

    /// Runs the timers and the core's actions. Returns the next deadline.
    fn advance(&mut self) -> Option<Instant> {
        if self.scopes.is_empty() {
            self.cancellations.clear();
            // An idle node fetches no changes, so the next batch must start with a complete list.
            if let Some((workers, _)) = &mut self.workers {
                *workers = WorkerFeed::default();
                self.core.clear_candidates();
            }
            return None;
        }
        let now = self.now();
        if self.core.poll_timeout().is_some_and(|at| at <= now.at) {
            self.core.handle_timeout(now, self.service.may_replace());
        }
        if let Some((workers, _)) = self.workers.take_if(|(_, at)| *at <= now.at) {
            self.work.push(Box::pin(refresh(self.service.clone(), workers)));
        }
        self.advance_cancellations();
        while let Some(action) = self.core.poll_action(now.at) {
            self.perform(action);
        }
        let refresh_at = self.workers.as_ref().map(|(_, at)| *at);
        [self.core.poll_timeout(), refresh_at, self.confirm_claims(now.at)].into_iter().flatten().min()
    }

    /// Has the incomplete outputs of deadlocked queues deleted, and removes the limits that are no longer needed.
    fn review_congestions(&mut self, now: Instant) {
        for id in Vec::from_iter(self.scopes.keys().copied()) {
            let Some(header) = self.core.header(id) else { continue };
            if !self.files.awaits_space(header.spec.group_id(id)) {
                if self.congestions.get(&id).is_some_and(|congestion| congestion.has_ended(now)) {
                    self.congestions.remove(&id);
                    self.core.set_congestion_limit(id, None);
                }
                continue;
            }

            let Some(retention) = self.catalog.queue_retention(id) else { continue };
            let congestion = self.congestions.entry(id).or_insert_with(|| Congestion::new(now));
            if congestion.note_refusal(now, self.core.granted_count(id), retention) {
                self.work.push(Box::pin(delete_incomplete_outputs(self.catalog.clone(), id)));
            }
        }
    }

    /// Starts a read of the claims if one is due, and otherwise returns when it is.
    fn confirm_claims(&mut self, now: Instant) -> Option<Instant> {
        if self.is_confirming || !self.core.needs_confirmation() {
            return None;
        } else if now < self.confirm_at {
            return Some(self.confirm_at);
        }
        (self.is_confirming, self.confirm_at) = (true, now + CONFIRM_INTERVAL);
        let catalog = self.catalog.clone();
        self.work.push(Box::pin(async move {
            Done::Confirmed(now, matches!(timeout(CONFIRM_TIMEOUT, catalog.catch_up()).await, Ok(Ok(()))))
        }));
        None
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Exchange(worker, exchange) => {
                let (service, sequence) = (self.service.clone(), exchange.sequence);
                let deadline = EXCHANGE_TIMEOUT + exchange.extra_hold();
                let request = encode(&Call::Exchange(exchange));
                self.work.push(Box::pin(async move {
                    let reply = call(&service, worker.clone(), request, deadline).await;
                    Done::Exchanged(worker, sequence, reply)
                }));
            }
            Action::Record(id, epoch, commit) => self.record(id, epoch, Box::new(commit), None),
            Action::LookUp(id, lookup) => self.look_up(id, lookup),
            Action::Load(id, index) => {
                let catalog = self.catalog.clone();
                self.spawn(id, async move {
                    let page = catalog.items(id, index).await;
                    if page.is_err() {
                        sleep(RETRY_DELAY).await;
                    }
                    Done::Loaded(id, page)
                });
            }
            Action::Transfer(worker, id) => {
                let Some(stored) = self.core.header(id).and_then(|_| self.catalog.get(id).ok()) else {
                    return;
                };
                let is_running =
                    self.transfers.entry((id, worker.clone())).and_modify(|again| *again = true).or_default();
                if !*is_running {
                    let serve = self.files.serve(worker.clone(), id, &stored.entry);
                    self.spawn(id, serve.map(move |()| Done::Transferred(worker, id)));
                }
            }
        }
    }

    /// Searches the result cache for those items of a lookup that are on its first page.
    fn look_up(&self, id: BatchId, mut lookup: Box<Lookup>) {
        let (of_items, _) = split_secrets(&lookup.header.spec, &lookup.secrets);
        let secrets = self.vault.fingerprint(&of_items);

        let catalog = self.catalog.clone();
        let files = self.files.clone();
        let cluster = self.cluster.clone();
        self.spawn(id, async move {
            let mut found = look_up(&catalog, &files, id, &mut lookup, secrets).await;
            if let (Ok(items), true) = (&mut found, lookup.header.spec.route().results.has_hidden_files())
                && let Err(error) = Box::pin(verify_hits(&catalog, &files, &cluster, id, items)).await
            {
                found = Err(error);
            }
            if found.is_err() {
                sleep(RETRY_DELAY).await;
            }
            Done::LookedUp(id, lookup, found)
        });
    }

    /// Commits results. A commit that has begun is not cancelled: a batch's last commit makes this node drop the
    /// batch, and its results must still be counted.
    fn record(&mut self, id: BatchId, epoch: u64, commit: Box<Commit>, delay: Option<Duration>) {
        let Some(scope) = self.scopes.get(&id).map(watch::Sender::subscribe) else { return };
        let catalog = self.catalog.clone();
        let unsaved = self.core.take_unsaved(id);
        let stored = (!unsaved.is_empty()).then(|| catalog.get(id).ok()).flatten();
        let cache = stored.map(|stored| self.files.result_cache(id, &stored.entry));
        self.work.push(Box::pin(async move {
            if let Some(cache) = cache {
                Box::pin(cache.save(unsaved)).await;
            }
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            if scope.has_changed().is_err() {
                return Done::Cancelled;
            }
            let result = catalog.record(id, epoch, &commit).await;
            scope.has_changed().map_or(Done::Cancelled, |_| Done::Recorded(id, epoch, commit, result))
        }));
    }

    /// Processes finished work. Returns whether the batches must be compared with the catalog again.
    fn complete(&mut self, done: Done) -> bool {
        let now = self.now();
        match done {
            Done::Claimed(id, claimed) => {
                let (Claim { epoch, entry, .. }, checkpoint) = *claimed;
                tracing::debug!(batch = entry.header.spec.name, epoch, "scheduling a batch");
                self.confirm_at = now.at;
                // The batch must not take the quota of a job that was applied just before it.
                self.monitor.read_records();
                self.core.add(now.at, id, epoch, entry.header, (checkpoint, entry.progress));
                self.core.set_local_worker(id, &self.me);
                self.core.set_swept(id, self.swept.remove(&id).unwrap_or_default());
                self.core.set_congestion_limit(id, self.congestions.get(&id).and_then(Congestion::limit));
                self.core.handle_secrets(id, |references| self.vault.resolve(references));
                return true;
            }
            Done::Exchanged(worker, sequence, Some(reply)) => {
                self.core.handle_reply(now, &worker, sequence, reply)
            }
            Done::Exchanged(worker, sequence, None) => self.core.handle_failure(now.at, &worker, sequence),
            Done::Recorded(id, epoch, commit, Ok(pages)) => {
                if !commit.results.is_empty() {
                    self.congestions.entry(id).and_modify(Congestion::note_recorded_result);
                }
                self.refused.remove(&id);
                self.core.handle_recorded(now.at, id, epoch, Ok(pages))
            }
            Done::Recorded(id, epoch, commit, Err(CommitError::Retry(error))) => {
                self.refused.extend((error.kind() == BatchErrorKind::Storage).then_some(id));
                self.core.handle_recorded(now.at, id, epoch, Err(error.to_string()));
                self.record(id, epoch, commit, Some(RETRY_DELAY));
            }
            Done::Recorded(id, _, _, Err(CommitError::Deposed)) => {
                self.drop_batch(id);
                self.reclaim_at.insert(id, now.at + RECLAIM_DELAY);
                return true;
            }
            // The scheduler has counted these results already, so it starts again from the recorded ones.
            Done::Recorded(id, _, _, Err(CommitError::Swept(attempts))) => {
                let items = attempts.len();
                tracing::info!(batch = %id, items, "files were deleted before their results were recorded; the items run again");

                let mut swept = self.core.take_swept(id);
                for (worker, index) in attempts {
                    swept.insert(worker, index);
                }
                self.drop_batch(id);
                self.swept.insert(id, swept);
                self.congestions.entry(id).and_modify(Congestion::note_swept_result);
                return true;
            }
            Done::Loaded(id, page) => {
                self.core.handle_items(now, id, page.map_err(|error| error.to_string()))
            }
            Done::LookedUp(id, lookup, found) => {
                self.core.handle_lookup(now, id, &self.me, *lookup, found.map_err(|error| error.to_string()))
            }
            Done::Transferred(worker, id) => {
                if self.transfers.remove(&(id, worker.clone())) == Some(true) {
                    self.perform(Action::Transfer(worker, id));
                }
            }
            Done::Refreshed(workers, changes) => {
                self.workers = Some((workers, now.at + REFRESH_INTERVAL));
                self.core.handle_candidates(changes);
                self.review_congestions(now.at);
            }
            Done::Confirmed(at, is_confirmed) => {
                self.is_confirming = false;
                if is_confirmed {
                    self.core.confirm_claims(at);
                }
            }
            Done::Fed(id) => return self.feeding.remove(&id),
            Done::SearchRequested | Done::Cancelled => {}
        }
        false
    }
}

async fn refresh(service: ControlService, mut workers: WorkerFeed) -> Done {
    let changed = workers.refresh(&service).await.changed;
    let change = |worker| {
        let node =
            workers.node(&worker).filter(|node| node.status.runs_requests() && has_runner(&node.classes));
        (
            worker,
            node.map(|node| Candidate {
                labels: node.labels.clone(),
                classes: node.classes.clone(),
                release: node.release,
            }),
        )
    };
    let changes = changed.into_iter().map(change).collect();
    Done::Refreshed(workers, changes)
}

async fn feed(catalog: Catalog, id: BatchId) -> Done {
    let fed = catalog.feed(id).await;
    if let Err(error) = &fed {
        tracing::debug!(batch = %id, %error, "cannot advance a step; retrying");
    }
    sleep(if fed.is_ok() { FEED_INTERVAL } else { RETRY_DELAY }).await;
    Done::Fed(id)
}

async fn delete_incomplete_outputs(catalog: Catalog, id: BatchId) -> Done {
    match catalog.request_search(id).await {
        Ok(()) => {
            tracing::warn!(batch = %id, "expiry has made no room for a queue's outputs; deleting the incomplete ones, whose items run again")
        }
        // The next refusals repeat the request.
        Err(error) => tracing::debug!(batch = %id, %error, "cannot request a sweep"),
    }
    Done::SearchRequested
}

/// Claims a batch and restores its state, however many tries that takes.
async fn acquire(catalog: Catalog, id: BatchId, not_before: Option<Instant>) -> Done {
    if let Some(at) = not_before {
        sleep_until(at).await;
    }
    let mut is_logged = false;
    let mut pause = move |error: BatchError| {
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(batch = %id, %error, "cannot take over a batch; retrying");
        }
        sleep(RETRY_DELAY)
    };
    let claim = loop {
        match catalog.claim(id).await {
            Ok(claim) => break claim,
            Err(error) => pause(error).await,
        }
    };
    let checkpoint = loop {
        match catalog.restore(id, &claim.entry, claim.checkpoint.as_ref()).await {
            Ok(checkpoint) => break checkpoint,
            Err(error) => pause(error).await,
        }
    };
    Done::Claimed(id, Box::new((claim, checkpoint)))
}
