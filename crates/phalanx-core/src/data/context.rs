//! The [`Cluster`] implementation through which a control node reads, writes and repairs data, and the
//! collection of workers' replica reports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, NodeId, Spawn};
use phalanx_data::maintenance::{self, Reply, Request};
use phalanx_data::wire::{CopyAnswer, CopyQuestion, CopyReport, NAMES_MAX};
use phalanx_data::{Cluster, Copies, Keeper, KnownSet, NoAnswer, PARTS, ReplicaStates, SetName, ask};
use phalanx_jobs::{ControlService, JobClass, WorkerHandle};
use phalanx_node_core::WallClock;
use phalanx_node_core::internal::{Records, Releases};

use super::catalog::SetCatalog;
use super::stats::SharedRepairStats;
use super::{SETS_MAX, SetChangeError};
use crate::log;

/// The maximum number of workers that are queried for their replicas concurrently.
const REPORTS_AT_ONCE: usize = 32;

/// The most replicas that a worker can legitimately report: one of each shard of every set.
const REPLICAS_MAX: usize = SETS_MAX * PARTS as usize;

/// How long a lookup waits for a node that has just started to fetch the records.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The control node's services that replicated storage uses.
pub(crate) struct DataContext {
    pub(crate) service: ControlService,
    pub(crate) records: Records,
    pub(crate) releases: Releases,
    pub(crate) catalog: SetCatalog,
    pub(crate) wall_clock: Arc<dyn WallClock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) spawn: Arc<dyn Spawn>,
    pub(crate) stats: SharedRepairStats,
}

impl DataContext {
    /// Brings the catalog up to date if there is a quorum. Fails if the node has never had the records, because
    /// a set that is missing from its catalog may then exist.
    pub(super) async fn refresh(&self) -> Result<(), SetChangeError> {
        self.records.timeout(SETTLE_TIMEOUT, self.records.wait_settled()).await;
        let is_known = self.records.refresh().await || self.records.status().borrow().is_known;
        is_known.then_some(()).ok_or(SetChangeError::NotSynced)
    }

    /// Returns a set, which may be a removed one. Waits for the cluster state only if this node's copy lacks
    /// the set, because another node may have just created it.
    pub(super) async fn find(&self, set: &SetName) -> Result<Option<Arc<KnownSet>>, SetChangeError> {
        if let Some(known) = self.catalog.set(set).filter(|known| !known.policy.is_removed) {
            return Ok(Some(known));
        }
        Box::pin(self.refresh()).await?;
        Ok(self.catalog.set(set))
    }
}

impl Cluster for DataContext {
    fn worker(&self, worker: &NodeId) -> WorkerHandle {
        self.service.worker(worker.clone())
    }

    fn set<'a>(&'a self, set: &'a SetName) -> BoxFuture<'a, Result<Option<Arc<KnownSet>>, String>> {
        Box::pin(async { self.find(set).await.map_err(|error| error.to_string()) })
    }

    fn now_ms(&self) -> u64 {
        self.wall_clock.unix_ms()
    }

    fn lot(&self) -> u64 {
        self.entropy.bits64()
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        self.spawn.spawn(work);
    }
}

/// A worker's report of its replicas and its storage capacity.
#[derive(Debug, Clone, Default)]
pub(super) struct Report {
    pub(super) replicas: Vec<CopyReport>,
    pub(super) bytes: u64,
    pub(super) bytes_max: u64,
    pub(super) states: ReplicaStates,
}

/// Passes the workers' reports to a repair coordinator.
pub(super) fn record(coordinator: &mut Keeper, reports: SortedMap<NodeId, Report>) {
    for (worker, Report { replicas, bytes, bytes_max, states }) in reports {
        coordinator.handle_report(&worker, replicas, bytes, bytes_max);
        coordinator.handle_states(&worker, states);
    }
}

/// Whether a worker with this job class stores replicas.
pub(super) fn is_replica_class(class: &phalanx_jobs::wire::ClassId) -> bool {
    &*class.name == Copies::NAME && class.version == Copies::VERSION
}

async fn states(cluster: &dyn Cluster, worker: &NodeId) -> Result<ReplicaStates, NoAnswer> {
    let mut states = ReplicaStates::default();
    for _ in 0..=REPLICAS_MAX / NAMES_MAX {
        let after = states.shards.keys().next_back().cloned();
        match maintenance::request(cluster, worker, Request::States { after }).await? {
            Some(Reply::States { shards, others }) => {
                let is_last = shards.len() < NAMES_MAX;
                states
                    .shards
                    .extend(shards.into_iter().map(|(shard, state, damaged)| (shard, (state, damaged))));
                states.others = others;
                if is_last {
                    return Ok(states);
                }
            }
            Some(_) => break,
            None => return Ok(states),
        }
    }
    Err(NoAnswer::Unexpected)
}

/// Queries `workers` for their replicas. Workers that do not respond are left out of the result.
pub(super) async fn reports(cluster: &dyn Cluster, workers: BTreeSet<NodeId>) -> SortedMap<NodeId, Report> {
    let queries = stream::iter(workers).map(|worker| async move {
        let report = report(cluster, &worker).await?;
        Some((worker, report))
    });
    queries.buffer_unordered(REPORTS_AT_ONCE).filter_map(std::future::ready).collect().await
}

async fn report(cluster: &dyn Cluster, worker: &NodeId) -> Option<Report> {
    let states = states(cluster, worker).await;
    let states =
        states.inspect_err(|error| log::debug!(%worker, %error, "cannot read a worker's replica states"));
    let mut report = Report { states: states.ok()?, ..Report::default() };
    loop {
        let after = report.replicas.last().map(|last| last.of.clone());
        match ask(cluster, worker, CopyQuestion::Report { after }).await {
            // Without this limit, a worker could exhaust this node's memory.
            Ok(CopyAnswer::Report { .. }) if report.replicas.len() > REPLICAS_MAX => return None,
            Ok(CopyAnswer::Report { copies: replicas, bytes, bytes_max }) => {
                let is_last = replicas.len() < NAMES_MAX;
                report.replicas.extend(replicas);
                if is_last {
                    return Some(Report { bytes, bytes_max, ..report });
                }
            }
            Ok(_) => return None,
            Err(error) => {
                log::debug!(%worker, %error, "cannot read a worker's replica report");
                return None;
            }
        }
    }
}
