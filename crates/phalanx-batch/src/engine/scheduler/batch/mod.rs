//! The scheduling of one batch: grants, reports, retries and lost workers.
//!
//! An item is in exactly one of three places: done, in the pool, or held by one worker. A worker that was cut
//! off may also run items that it no longer holds. Its results count if they are first.

mod activity;
mod cancellation;
mod conclusion;
mod estimate;
mod grants;
mod health;
mod interruptions;
mod local_worker;
mod locality;
mod permits;
mod post;
mod quota;
mod reports;
mod retries;
mod reuse;
mod tickets;
mod unfit;

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, planted};
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

pub(in crate::engine) use self::activity::{Placement, WorkerPlacement};
use self::conclusion::Unchecked;
use self::estimate::RunTimes;
pub(super) use self::interruptions::Interruptions;
use self::permits::Permits;
use self::post::Post;
pub(in crate::engine) use self::reuse::Lookup;
use self::reuse::Reuse;
pub(in crate::engine) use self::tickets::is_genuine;
use super::journal::{Checkpoint, Journal};
use super::pool::{Pages, Pool};
use crate::catalog::Commit;
use crate::engine::protocol::{Order, QUEUED_MAX, Standing, optional_field};
use crate::engine::ranges::Ranges;
use crate::entry::{Header, Progress};
use crate::options::KillWhenLost;

/// The number of lost workers at which an item fails.
const LOSSES_MAX: u32 = 3;

/// The number of items with failed attempts at which no fresh item is granted.
const RETRIES_MAX: usize = 10_000;

/// A point in time on both clocks.
#[derive(Debug, Clone, Copy)]
pub(in crate::engine) struct Now {
    pub(in crate::engine) at: Instant,
    pub(in crate::engine) unix_ms: u64,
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
    posts: SortedMap<NodeId, Post>,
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
    failed_on: SortedMap<u64, Vec<NodeId>>,
    raises: SortedMap<u64, retries::Raise>,
    /// The workers that run items which they do not hold.
    rivals: BTreeSet<NodeId>,
    /// Until when each worker leaves items to others that may have their inputs.
    deferred: SortedMap<NodeId, Instant>,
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
            failed_on: SortedMap::new(),
            rivals: BTreeSet::new(),
            deferred: SortedMap::new(),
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
