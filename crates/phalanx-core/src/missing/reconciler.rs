//! Adds records for missing workers, and removes them when the workers return or the records expire.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, NodeId};
use phalanx_jobs::{ControlService, Directory};
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{
    ControlContext, HostedChange, HostedChanges, Locations, MetadataHandle, Owned, Records, StoreWriter,
    is_implausible, until,
};
use phalanx_node_core::{Ownership, WallClock};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::dead_hosts::DeadHosts;
use super::queue::WriteQueue;
use super::snapshot::{Hosted, HostedSnapshot};
use super::{MissingTable, MissingWorker, key_of};
#[cfg(feature = "services")]
use crate::jobs::placed_on;
use crate::log;

/// A cluster with a control node of this build has no jobs.
#[cfg(not(feature = "services"))]
fn placed_on(
    _: &Records,
    _: &std::collections::BTreeSet<NodeId>,
) -> SortedMap<NodeId, Vec<super::MissingTask>> {
    SortedMap::new()
}

/// The delay between two batches of records, which gives other control nodes' writes time to arrive.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The interval at which expired records are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The delay before the list of hosted workers is persisted. The cluster metadata is persisted with the same
/// delay.
const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// How long workers have to reconnect after a full cluster restart, counted from when the cluster serves
/// again.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);

/// The interval for polling whether the cluster is serving and this node's metadata has synced.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The name under which the list of hosted workers is kept in the node's store.
const STORE_KEY: &str = "hosted";

/// The task that maintains the missing-worker table.
pub(super) struct Reconciler {
    metadata: MetadataHandle,
    records: Records,
    service: ControlService,
    changes: HostedChanges,
    table: Arc<MissingTable>,
    locations: Arc<Locations>,
    /// The workers whose records this node writes when their host is dead, and removes when they expire.
    owned: Owned<NodeId>,
    ownership: watch::Receiver<Ownership>,
    view: watch::Receiver<Arc<ClusterView>>,
    wall_clock: Arc<dyn WallClock>,
    store_writer: StoreWriter,
    boot: Boot,
    waiting: WriteQueue,
    dead_hosts: DeadHosts,
    hosted: Hosted,
    returning: Option<Returning>,
    write_at: Option<Instant>,
    store_at: Option<Instant>,
    sweep_at: Instant,
}

/// The workers that this node hosted before it last stopped. The node keeps this list until it knows whether
/// they have reconnected.
struct Returning {
    workers: HostedSnapshot,
    /// Whether the cluster is serving, so that the workers can reconnect.
    is_serving: bool,
    check_at: Instant,
}

impl Reconciler {
    pub(super) fn new(cx: &ControlContext, table: Arc<MissingTable>) -> Self {
        // An unreadable record is treated as absent.
        let remembered = cx.node.environment.store.read(STORE_KEY).ok().flatten();
        let remembered = remembered.as_deref().and_then(HostedSnapshot::decode);

        let now = Instant::now();
        Self {
            metadata: cx.control.metadata.clone(),
            records: cx.control.records.clone(),
            service: cx.control.service.clone(),
            changes: HostedChanges::new(cx.control.service.clone()),
            table,
            locations: cx.control.locations.clone(),
            owned: cx.owned(NodeId::clone),
            ownership: cx.control.ownership.clone(),
            view: cx.control.membership.view(),
            wall_clock: cx.node.environment.wall_clock.clone(),
            store_writer: cx.node.store_writer.clone(),
            boot: cx.node.boot.clone(),
            waiting: WriteQueue::default(),
            dead_hosts: DeadHosts::default(),
            hosted: Hosted::new(),
            returning: remembered.map(|workers| Returning { workers, is_serving: false, check_at: now }),
            write_at: None,
            store_at: None,
            sweep_at: now + SWEEP_INTERVAL,
        }
    }

    /// Maintains the table until the node stops or `closing` is cancelled.
    pub(super) async fn run(mut self, closing: CancellationToken) {
        let table = self.table.clone();
        let mut view = self.view.clone();
        loop {
            let returned_by = self.returning.as_ref().map(|returning| returning.check_at);
            let times = [self.write_at, self.store_at, self.dead_hosts.check_at(), returned_by];
            let at = times.into_iter().flatten().fold(self.sweep_at, Instant::min);

            tokio::select! {
                biased;
                () = closing.cancelled() => {
                    // This is the last chance to persist pending changes.
                    if self.store_at.is_some() {
                        self.store();
                    }
                    return;
                }
                changes = self.changes.next() => match changes {
                    Some(changes) => self.handle_hosted_changes(changes).await,
                    None => return,
                },
                written = table.written() => self.remove_returned(written).await,
                Ok(()) = view.changed() => {}
                () = until(Some(at)) => {}
            }

            let now = Instant::now();
            self.check_dead_hosts(now);
            if self.is_reconnect_grace_over(now) {
                self.check_remembered(now);
            }
            if self.write_at.is_some_and(|at| at <= now) {
                self.write(now).await;
            }
            if self.store_at.is_some_and(|at| at <= now) {
                self.store();
            }
            if self.sweep_at <= now {
                self.sweep_at = now + SWEEP_INTERVAL;
                self.sweep().await;
            }
        }
    }

    /// Returns the Unix time that most control nodes agree on, so that a skewed local clock does not expire
    /// records early.
    fn unix_ms(&self) -> u64 {
        self.wall_clock.unix_ms().saturating_add_signed(self.metadata.time_ahead_ms())
    }

    async fn handle_hosted_changes(&mut self, changes: Vec<HostedChange>) {
        let now = Instant::now();
        let mut left = Vec::new();
        for change in changes {
            match change {
                HostedChange::Began(worker) => {
                    self.hosted.insert(worker.node.clone(), (worker.generation, worker.fence));
                    self.waiting.remove(&worker.node);
                    if self.table.find(&worker.node).is_some() {
                        self.remove(&worker.node).await;
                    }
                }
                HostedChange::Ended(worker, generation, fence) => {
                    self.hosted.remove(&worker);
                    if let Some(missed) = self.service.missed(&worker).await {
                        self.add(MissingWorker::from_missed(missed, &self.boot.node, self.unix_ms()), now);
                    } else if !is_implausible(generation, self.unix_ms())
                        && !self.service.is_linked(&worker).await
                    {
                        left.push((worker, generation, fence));
                    }
                }
            }
        }

        if let Err(error) = self.metadata.remove_locations(left).await {
            log::warn!(%error, "cannot remove the locations of workers that left; they may be listed as missing if \
                 this node fails");
        }
        self.store_at.get_or_insert(now + STORE_INTERVAL);
    }

    fn add(&mut self, worker: MissingWorker, now: Instant) {
        self.waiting.add(worker);
        self.write_at.get_or_insert(now);
    }

    async fn remove(&self, worker: &NodeId) {
        if let Err(error) = self.metadata.remove(key_of(worker)).await {
            log::warn!(%worker, %error, "cannot remove the worker from the list of missing workers");
        }
    }

    /// Removes the missing-worker records that were just written, for those workers that have already
    /// reconnected to this node.
    async fn remove_returned(&mut self, written: BTreeSet<NodeId>) {
        for worker in written.iter().filter(|worker| self.hosted.contains_key(*worker)) {
            if self.service.hosted(worker).await.is_some() {
                self.remove(worker).await;
            }
        }
    }

    async fn write(&mut self, now: Instant) {
        for worker in self.waiting.next(self.table.full_since()) {
            // Skip a worker that has reconnected in the meantime: its new host had no record to remove yet.
            let host = self.locations.location(&worker.node);
            if host.is_some_and(|host| host != worker.owner) || self.hosted.contains_key(&worker.node) {
                continue;
            }
            let written = self.metadata.set(key_of(&worker.node), worker.encode()).await;
            if let Err(error) = written {
                log::warn!(worker = %worker.node, %error, "cannot record a missing worker");
            }
        }
        self.write_at = (!self.waiting.is_empty()).then_some(now + WRITE_INTERVAL);
    }

    /// Queues the workers of dead control nodes as missing. Queues nothing without a majority, because this
    /// node is then more likely the one cut off.
    fn check_dead_hosts(&mut self, now: Instant) {
        let view = self.view.borrow().clone();
        let is_alive = |host: &Boot| {
            let member = view.member(&host.node);
            member
                .is_some_and(|member| member.liveness.is_alive() && member.boot.generation <= host.generation)
        };
        let hosts = self.locations.boots().into_iter().filter(|host| !is_alive(host));
        let hosts: SortedSet<Boot> = hosts.collect();

        let unix_ms = self.unix_ms();
        let due = self.dead_hosts.update(now, unix_ms, &hosts);
        if !view.majority {
            return;
        }

        let mut lost: SortedMap<NodeId, MissingWorker> = SortedMap::new();
        for (host, since_unix_ms) in due {
            for (worker, generation, fence) in self.locations.hosted_by(&host) {
                // Check this first: the other checks cost more, and every worker is revisited repeatedly.
                if !self.dead_hosts.is_new(&worker, &host) {
                    continue;
                }

                // A removed control node is no longer a member. A later generation is a worker that reuses its name.
                let was_control =
                    view.roster.entry(&worker).is_some_and(|entry| entry.generation >= generation);
                let is_known =
                    was_control || view.member(&worker).is_some() || self.table.find(&worker).is_some();
                if self.owned.is_assigned(&worker) && !is_known && !self.hosted.contains_key(&worker) {
                    let named = MissingWorker::named(worker.clone(), since_unix_ms, host.node.clone());
                    lost.insert(worker, MissingWorker { generation, fence, ..named });
                }
            }
        }

        if lost.is_empty() {
            return;
        }
        let workers = lost.keys().cloned().collect();
        let mut placed = placed_on(&self.records, &workers);
        for (worker, missing) in lost {
            let running = placed.remove(&worker).unwrap_or_default();
            self.add(MissingWorker { running, ..missing }, now);
        }
    }

    /// Returns whether the workers that this node hosted before it last stopped have had enough time to
    /// reconnect.
    fn is_reconnect_grace_over(&mut self, now: Instant) -> bool {
        let Some(returning) = self.returning.as_mut().filter(|returning| returning.check_at <= now) else {
            return false;
        };
        let me = &self.boot.node;
        let is_serving = self.ownership.borrow().acting_owner(me).is_some();
        if is_serving && !returning.is_serving {
            returning.is_serving = true;
            returning.check_at = now + RECONNECT_GRACE;
            return false;
        }
        // Until this node has synced, the others may have newer information.
        let is_over = is_serving && self.metadata.has_synced();
        if !is_over {
            returning.check_at = now + POLL_INTERVAL;
        }
        is_over
    }

    /// After a restart of the whole cluster, finds the workers that this node hosted before and that have not
    /// reconnected. Queues them to be recorded as missing.
    fn check_remembered(&mut self, now: Instant) {
        let Some(Returning { workers: remembered, .. }) = self.returning.take() else { return };
        self.store_at.get_or_insert(now);

        let me = self.boot.clone();
        let view = self.view.borrow().clone();
        let others = view.members.iter().filter(|member| member.boot.node != me.node);
        let others = others.filter(|member| member.liveness.is_alive());
        let started = me.generation.unix_ms();
        if !remembered.is_authoritative(started, others.map(|member| member.boot.generation.unix_ms())) {
            return;
        }

        let is_away = |worker: &MissingWorker| {
            !self.hosted.contains_key(&worker.node)
                && self.locations.location(&worker.node).is_none()
                && self.table.find(&worker.node).is_none()
        };
        let missing: Vec<_> = remembered.missing(&me.node, started).filter(is_away).collect();

        let workers = missing.iter().map(|worker| worker.node.clone()).collect();
        let mut placed = placed_on(&self.records, &workers);
        for worker in missing {
            let running = placed.remove(&worker.node).unwrap_or_default();
            self.add(MissingWorker { running, ..worker }, now);
        }
    }

    /// Persists the list of hosted workers. A worker that is built into a control node is excluded, because
    /// the membership protocol already tracks that node.
    fn store(&mut self) {
        self.store_at = None;
        let returning = self.returning.as_ref();
        let with_remembered = returning.map(|returning| returning.workers.merged_with(&self.hosted));
        let hosted = with_remembered.as_ref().unwrap_or(&self.hosted);
        let view = self.view.borrow().clone();
        let workers = hosted.iter().filter(|(worker, _)| view.member(worker).is_none());
        let value = HostedSnapshot::new(self.unix_ms(), workers).encode();
        self.store_writer.put(STORE_KEY, value);
    }

    /// Removes the expired records of missing workers. Each control node does this only for the workers that
    /// it owns.
    async fn sweep(&self) {
        for worker in self.table.outdated(self.unix_ms()) {
            if self.owned.is_assigned(&worker) {
                self.remove(&worker).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use test_kit::until;

    use crate::{Config, Control, Secret, Worker};

    /// The location of a worker that leaves gracefully must be removed at once. Otherwise the other nodes
    /// would list the worker as missing if its host failed a moment later.
    #[tokio::test(flavor = "multi_thread")]
    async fn location_is_removed_at_once_when_worker_leaves_gracefully() {
        let secret = Secret::random();
        let builder = |name| {
            let builder = Control::builder("places", &secret).id(name).listen("127.0.0.1:0");
            builder.config(Config::local()).expected_controls(2)
        };
        let first = builder("c0").start().await.unwrap();
        let second = builder("c1").peers(first.local_addr()).start().await.unwrap();
        let controls = [first, second];
        until("the control nodes form", async || {
            controls.iter().all(|control| control.cluster().borrow().roster.active().count() == 2)
        })
        .await;
        let worker = Worker::builder("places", secret.worker_credential()).id("w").listen("127.0.0.1:0");
        let worker = worker.peers(controls.each_ref().map(Control::local_addr)).start().await.unwrap();
        until("all nodes know the worker's host", async || {
            let owner = worker.owner();
            owner.is_some() && controls.iter().all(|control| control.location_of(worker.id()) == owner)
        })
        .await;
        worker.shutdown().await;
        // Records of lost workers are kept for two minutes, which is longer than this timeout.
        until("no control node has a location for the worker", async || {
            controls.iter().all(|control| control.location_of(worker.id()).is_none())
        })
        .await;
        assert!(controls.iter().all(|control| control.missing().is_empty()));
    }
}
