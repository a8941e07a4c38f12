//! Renews the leases of named tasks, and frees the names of those that are gone or lost.
//!
//! One control node reconciles each worker: its owner, or else the node that the ring assigns it to. Two nodes may do so
//! for a moment, which is safe.
//!
//! # Safety
//!
//! The leases are those of a job's attempts. A grant names a time `from` on the worker's clock. The worker asks the task
//! to stop at `from` + `lost_after`, passes it no further command, and kills it 10 s later. A renewal has these steps:
//!
//! 1. Choose a `from` that the worker's clock has already reached.
//! 2. Catch up with the records, which needs a quorum.
//! 3. Grant the lease if the worker has no *mark*, and the task has its name.
//!
//! A node that cannot reach the worker sets the mark. Let T be the time at which a node has seen that mark. While the mark
//! stays, every grant has `from` ≤ T, because step 2 is linearizable, and because a new task's claim deletes the mark. So
//! every task has been killed by T + `lost_after` + 10 s. The node then frees the names, on the condition that the mark is
//! unchanged. Otherwise a name is freed only when its worker reports that the task has ended or will never start.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, Generation, NodeId, planted};
use phalanx_consensus::StateStatus;
use phalanx_jobs::internal::{Progress, RecordedStart, WorkerTime};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallOptions, ControlService, DISCONNECT_GRACE, Directory, WorkerHandle};
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{ControlContext, Locations, Owned, RecordError, Write};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::records::{Entry, Names, if_mark};
use crate::log;

/// The interval at which a node looks for workers to reconcile, and the delay after a failed round.
const TICK: Duration = Duration::from_secs(1);

/// The interval between two successful renewals on one worker, and the timeout of a renewal.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4);

/// The delay after a round that has reached the worker, but could not renew its leases yet.
const PROMPTLY: Duration = Duration::from_millis(100);

/// How long after the end of its lease a task has certainly been killed. A program's supervisor acts a second late.
const KILLED_AFTER: Duration = DISCONNECT_GRACE.saturating_add(Duration::from_secs(1));

/// How long the former owner of a restarted worker gets to pass the ends to the handlers. Only it has their states.
const OWNER_GRACE: Duration = Duration::from_secs(10);

/// The number of tasks in one transaction, which stays below its size limit with the longest names.
const WRITE_TASKS_MAX: usize = 500;

pub(super) fn start(cx: &mut ControlContext, names: Names) {
    let reconciler = Reconciler {
        names,
        service: cx.control.service.clone(),
        locations: cx.control.locations.clone(),
        view: cx.control.membership.view(),
        state: cx.control.state.status_changes(),
        owned: cx.owned(NodeId::clone),
    };
    cx.spawn(async move { reconciler.run().await });
}

struct Reconciler {
    names: Names,
    service: ControlService,
    locations: Arc<Locations>,
    view: watch::Receiver<Arc<ClusterView>>,
    state: watch::Receiver<StateStatus>,
    owned: Owned<NodeId>,
}

impl Reconciler {
    /// Runs until the node stops. Sends nothing while there are no names.
    async fn run(&self) {
        let mut changes = self.names.records.changes();
        let mut followed = SortedSet::new();
        let mut running = FuturesUnordered::new();

        loop {
            changes.mark_unchanged();
            let workers = self.names.workers();
            if workers.is_empty() && running.is_empty() && changes.changed().await.is_err() {
                return;
            }

            for worker in workers {
                if self.is_responsible(&worker) && followed.insert(worker.clone()) {
                    running.push(self.follow(worker));
                }
            }

            let next = Instant::now() + TICK;
            while let Ok(Some(worker)) = timeout_at(next, running.next()).await {
                followed.remove(&worker);
            }
            sleep_until(next).await;
        }
    }

    fn is_responsible(&self, worker: &NodeId) -> bool {
        let view = self.view.borrow().clone();
        let can_act = |owner: &NodeId| view.is_alive(owner) && !self.state.borrow().failing.contains(owner);
        match self.locations.location(worker).filter(can_act) {
            Some(owner) => owner == view.local.node,
            None => self.owned.is_assigned(worker),
        }
    }

    /// Reconciles a worker until it has no records, or another node is responsible. Returns its name.
    async fn follow(&self, worker: NodeId) -> NodeId {
        let options = CallOptions { deadline: RENEWAL_INTERVAL, ..CallOptions::default() };
        let mut followed = FollowedWorker {
            names: &self.names,
            service: &self.service,
            handle: self.service.worker(worker.clone()).with(options),
            clock: None,
            mark_seen: None,
            ends_due: SortedMap::new(),
        };

        while self.is_responsible(&worker) {
            match followed.reconcile().await {
                Ok(Some(delay)) => sleep(delay).await,
                Ok(None) => break,
                Err(error) => {
                    log::debug!(%worker, %error, "cannot reconcile a worker's named tasks; retrying");
                    sleep(TICK).await;
                }
            }
        }
        worker
    }
}

/// The reconciler's state for one worker, which is kept from one round to the next.
struct FollowedWorker<'a> {
    names: &'a Names,
    service: &'a ControlService,
    handle: WorkerHandle,
    /// The latest reading of the worker's clock, and when it arrived.
    clock: Option<(WorkerTime, Instant)>,
    /// The revision of the worker's mark, and when this node first saw it.
    mark_seen: Option<(u64, Instant)>,
    /// When this node ends each task of the worker's earlier processes.
    ends_due: SortedMap<TaskId, Instant>,
}

impl FollowedWorker<'_> {
    /// Runs one round. Returns the delay before the next one, or `None` if the worker has no records.
    async fn reconcile(&mut self) -> Result<Option<Duration>, RecordError> {
        let worker = self.handle.id().clone();
        let from = self.clock.map(|(time, arrived_at)| time.advanced_by(arrived_at.elapsed()));
        self.names.records.catch_up().await?;

        // The mark is read first. Between two reads, another node may free the names and then delete the mark.
        let mark = self.names.mark(&worker);
        let entries = self.names.tasks_on(&worker);
        if entries.is_empty() {
            if mark.is_some() {
                self.names.delete_mark(&worker).await?;
            }
            return Ok(None);
        }
        if let Some(mark) = mark {
            self.note_mark(mark);
        }

        let may_renew = |entry: &Entry| mark.is_none() && entry.token.is_some() && !entry.task.is_end_handled;
        let (renewed, others): (Vec<_>, Vec<_>) = entries.into_iter().partition(may_renew);
        let Some((time, gone)) = self.query(from, &renewed, &others).await else {
            self.handle_unreachable(mark).await?;
            return Ok(Some(TICK));
        };

        self.clock = Some((time, Instant::now()));
        if mark.is_some() {
            self.names.delete_mark(&worker).await?;
        }
        self.handle_gone(time.generation(), &gone).await?;

        let has_renewed = mark.is_none() && from.is_some_and(|from| from.has_same_clock(time));
        Ok(Some(if has_renewed { RENEWAL_INTERVAL } else { PROMPTLY }))
    }

    fn note_mark(&mut self, revision: u64) {
        if self.mark_seen.is_none_or(|(known, _)| known != revision) {
            self.mark_seen = Some((revision, Instant::now()));
        }
    }

    /// Grants the leases of `renewed`. Returns the worker's time and the tasks that are gone, or `None` if it does not answer.
    async fn query(
        &self,
        from: Option<WorkerTime>,
        renewed: &[Entry],
        others: &[Entry],
    ) -> Option<(WorkerTime, SortedSet<TaskId>)> {
        let mut time = None;
        let mut gone = SortedSet::new();

        for (from, entries) in [(from, renewed), (None, others)] {
            if entries.is_empty() {
                continue;
            }

            let starts: Vec<RecordedStart> = entries.iter().map(|entry| entry.task.start.clone()).collect();
            let (reading, progress) = self.handle.check_named(from, &starts).await.ok()??;
            time = Some(reading);
            for (start, progress) in starts.into_iter().zip(progress) {
                if progress == Progress::Gone {
                    gone.insert(start.task);
                }
            }
        }
        Some((time?, gone))
    }

    /// Deletes the records of tasks that have ended or never started. Those of an earlier process may lack their end.
    async fn handle_gone(
        &mut self,
        current: Generation,
        gone: &SortedSet<TaskId>,
    ) -> Result<(), RecordError> {
        self.ends_due.retain(|task, _| gone.contains(task));
        if gone.is_empty() {
            return Ok(());
        }

        let is_gone = |entry: &Entry| gone.contains(&entry.task.start.task);
        let needs_end = |entry: &Entry| entry.task.start.leased_from.generation() != current;
        self.free(Write::new(), is_gone, needs_end).await?;

        let now = Instant::now();
        let mut overdue = self.names.tasks_on(self.handle.id());
        overdue.retain(|entry| {
            let task = &entry.task.start.task;
            is_gone(entry) && *self.ends_due.entry(task.clone()).or_insert(now + OWNER_GRACE) <= now
        });
        self.end_as_lost(overdue).await;
        Ok(())
    }

    /// Sets the worker's mark, or else ends the tasks whose leases have expired since the mark was seen.
    async fn handle_unreachable(&mut self, mark: Option<u64>) -> Result<(), RecordError> {
        let worker = self.handle.id().clone();
        let (Some(_), Some((revision, seen_at))) = (mark, self.mark_seen) else {
            let revision = self.names.set_mark(&worker).await?;
            self.note_mark(revision);
            return Ok(());
        };

        let waited = seen_at.elapsed();
        let is_lost =
            |entry: &Entry| planted!("name-freed-early") || waited >= entry.task.lease + KILLED_AFTER;
        self.free(if_mark(&worker, Some(revision)), is_lost, |_| true).await?;

        let mut lost = self.names.tasks_on(&worker);
        if self.names.mark(&worker) == Some(revision) {
            lost.retain(is_lost);
            self.end_as_lost(lost).await;
        }
        Ok(())
    }

    /// Frees the names of the selected tasks, under the conditions of `base`. Keeps a task's record if it `needs_end`,
    /// and its handler has not had one.
    async fn free(
        &self,
        base: Write,
        is_selected: impl Fn(&Entry) -> bool,
        needs_end: impl Fn(&Entry) -> bool,
    ) -> Result<(), RecordError> {
        let is_kept = |entry: &Entry| needs_end(entry) && !entry.task.is_end_handled;
        let mut entries = self.names.tasks_on(self.handle.id());
        entries.retain(|entry| is_selected(entry) && (entry.token.is_some() || !is_kept(entry)));

        for page in entries.chunks(WRITE_TASKS_MAX) {
            let mut write = base.clone();
            for entry in page {
                write = if is_kept(entry) { entry.free_name(write) } else { entry.remove(write) };
            }
            self.names.records.commit(write).await?;
        }
        Ok(())
    }

    /// Passes the end `Lost` to the handlers of tasks that have no name any more. Their records go after that.
    async fn end_as_lost(&self, entries: Vec<Entry>) {
        let mut by_process: SortedMap<Generation, Vec<_>> = SortedMap::new();
        for entry in entries {
            if entry.token.is_none() && self.names.awaits_end(&entry) {
                let task = entry.task;
                let tasks = by_process.entry(task.start.leased_from.generation()).or_default();
                tasks.push((task.start.task, task.class));
            }
        }

        for (generation, tasks) in by_process {
            self.service.end_as_lost(Boot { node: self.handle.id().clone(), generation }, tasks).await;
        }
    }
}
