//! Starts the batch service on a node, and serves the requests of clients on a control node.

mod amendments;
pub(crate) mod artifacts;
mod executor;
mod items;
mod metrics;
mod pipelines;
mod queries;
mod quotas;
mod removal;
mod reruns;
mod session;
mod storage;
mod validation;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use phalanx_base::{Entropy, Spawn};
use phalanx_node::internal::{ControlContext, NodeContext, Owned, hashed_key};
use phalanx_vault::internal::Vault;

use crate::catalog::Catalog;
use crate::client::Batches;
use crate::engine::quota_monitor::QuotaMonitor;
use crate::engine::{Accountant, Demand, Schedulers, Supply, start_runner};
use crate::model::BatchState;
use crate::model::backend::{Backend, Identity, Principal, Request, Response};
use crate::model::entry::Entry;
use crate::model::error::BatchError;
use crate::reuse::ResultStore;
use crate::schedule::ScheduleService;
use crate::server::artifacts::{Artifacts, JobTables};
use crate::store::{Courier, Files, Peers};
use executor::on_executor;
pub use removal::Removals;
use session::{Parts, Session};

/// The number of schedulers that are asked for their activity at a time.
const QUERIES: usize = 64;

/// Starts the runner of a worker, and its store if it offers `store_files` bytes.
pub fn start_on_worker(cx: &mut NodeContext, store_files: Option<u64>) {
    let store = store_files.map(|bytes| crate::store::start_store(cx, bytes));
    let courier = Courier::start(cx);
    cx.jobs.set_artifact_source(Arc::new(courier.clone()));
    let peers = Peers::start(cx, store);
    start_runner(cx, courier, peers);
}

/// Starts the [`BatchService`] of a control node, and the runner of its own worker.
pub fn start_on_control(
    cx: &mut ControlContext,
    data: Arc<dyn phalanx_data::Cluster>,
    vault: Vault,
    jobs: JobTables,
) {
    start_on_worker(&mut cx.node, None);
    let files = Files::start(cx, data);
    let catalog = Catalog::start(cx, files.clone());
    files.maintain(cx, Box::new(catalog.clone()));
    cx.spawn(catalog.clone().compact(cx.owned(|name: &String| hashed_key(name))));
    let monitor = QuotaMonitor::start(cx, catalog.clone(), jobs.reservations);
    let accountant = Accountant::start(cx, catalog.clone(), monitor.clone());
    let certificates = cx.control.certificates.clone();
    let schedulers = Schedulers::start(cx, catalog.clone(), files.clone(), vault, monitor.clone());
    let schedules = ScheduleService::start(cx, catalog.clone());
    let artifacts = Artifacts::start(cx, catalog.clone(), files.clone(), jobs);
    let releases = cx.control.releases.clone();
    let service = BatchService(Arc::new(Inner {
        removals: Removals::new(cx, catalog.clone(), files.clone()),
        parts: Parts {
            accountant,
            artifacts,
            catalog,
            certificates,
            files,
            monitor,
            releases,
            schedulers,
            schedules,
        },
        owned: cx.owned(|name: &String| hashed_key(name)),
        entropy: cx.node.environment.entropy.clone(),
        spawn: cx.node.spawn.clone(),
    }));
    cx.add(service);
}

/// The batch service of a control node. Cheap to clone.
#[derive(Clone)]
pub struct BatchService(Arc<Inner>);

phalanx_base::opaque_debug!(BatchService);

struct Inner {
    parts: Parts,
    removals: Removals,
    owned: Owned<String>,
    entropy: Arc<dyn Entropy>,
    spawn: Arc<dyn Spawn>,
}

impl BatchService {
    /// Returns a client for the application that embeds the node, which has every permission.
    #[must_use]
    pub fn batches(&self) -> Batches {
        Batches::new(self.backend(Arc::new(Application)), self.0.entropy.clone(), self.0.spawn.clone())
    }

    /// Makes this node keep cached results in `store` instead of the cluster. Call it once, before the first batch.
    pub fn set_result_store(&self, store: Arc<dyn ResultStore>) {
        self.0.parts.files.set_result_store(store);
    }

    /// Returns a backend that serves requests on behalf of `principal`.
    pub fn backend(&self, principal: Arc<dyn Principal>) -> Arc<dyn Backend> {
        let session = Arc::new(Session { parts: self.0.parts.clone(), principal });
        Arc::new(LocalBackend { session, spawn: self.0.spawn.clone() })
    }

    /// Returns the handle that keeps files safe when a control node is removed.
    #[must_use]
    pub fn removals(&self) -> &Removals {
        &self.0.removals
    }

    /// Returns the ends of all finished batches and pipelines.
    ///
    /// # Errors
    /// Fails without a quorum.
    pub async fn ends(&self) -> Result<Vec<crate::catalog::BatchEnd>, BatchError> {
        let mut ends = self.0.parts.catalog.ends().await?;

        let mut schedules = self.0.parts.schedules.schedules_of_runs();
        for end in &mut ends {
            end.schedule = schedules.remove(&end.id);
        }
        Ok(ends)
    }

    /// Returns a description and the owner of each batch and schedule that keeps its files in the data set `set`.
    ///
    /// # Errors
    /// Fails if this node has not caught up with the cluster state since it started.
    pub fn in_data_set(&self, set: &str) -> Result<Vec<(String, String)>, BatchError> {
        let catalog = &self.0.parts.catalog;
        if !catalog.is_known() {
            return Err(BatchError::no_quorum());
        }

        let entries = catalog.entries();
        let entries = entries.borrow();
        let in_set = entries.values().filter(|entry| entry.header.spec.data_set.as_deref() == Some(set));
        let describe = |entry: &Entry| match entry.is_template() {
            true => "a schedule".to_owned(),
            false => format!("batch {}", entry.header.spec.group_name()),
        };
        Ok(in_set.map(|entry| (describe(entry), entry.header.owner.clone())).collect())
    }

    /// Returns the handle through which a provisioner describes its workers.
    #[must_use]
    pub fn supply(&self) -> Supply {
        self.0.parts.schedulers.supply.clone()
    }

    /// Returns the number of items that wait for resources, for each batch of the cluster that has any. The number is
    /// unknown if the batch's scheduler does not respond.
    pub async fn demand(&self) -> Vec<Demand> {
        let Parts { catalog, schedulers, .. } = &self.0.parts;
        let batches =
            catalog.select(|entry| entry.state_of_items() == BatchState::Running && entry.unfinished() > 0);
        let mut queries = Vec::new();
        for (id, stored) in batches {
            queries.push(async move {
                let (spec, unfinished) = (&stored.entry.header.spec, stored.entry.unfinished());
                let demand = |items, held| Demand { spec: spec.clone(), items, held };
                let Some(activity) = schedulers.activity(id).await else { return Some(demand(None, None)) };
                schedulers.supply.note_obstacle(spec, &activity);
                if activity.is_held() {
                    return Some(demand(Some(0), Some(activity.running.into_iter().collect())));
                }

                let running: u64 = activity.running.values().copied().map(u64::from).sum();
                let mut wanted = unfinished.min(spec.max_running.map_or(u64::MAX, u64::from));
                // Further workers do not help the items that wait for a quota.
                if catalog.quota(&stored.entry.header.owner).counts(&spec.needs) {
                    wanted = wanted.min(running + activity.unplaced);
                }
                (wanted > running).then(|| demand(Some(wanted - running), None))
            });
        }
        let demand = stream::iter(queries).buffered(QUERIES).collect::<Vec<_>>().await;
        let mut demand = Vec::from_iter(demand.into_iter().flatten());

        // A publisher needs one worker to list a bucket, or to save the files of a batch whose own workers have left.
        let is_blocked = |entry: &Entry| entry.publication.as_ref().is_some_and(|it| it.obstacle.is_some());
        let has_no_items = |entry: &Entry| entry.ending().is_some() || entry.awaits_listing();
        let blocked =
            catalog.select(|entry| entry.is_publishing() && has_no_items(entry) && is_blocked(entry));
        let specs = blocked.into_iter().map(|(_, stored)| stored.entry.header.spec.clone());
        demand.extend(specs.map(|spec| Demand { spec, items: Some(1), held: None }));
        schedulers.supply.retain_obstacles(|batch| demand.iter().any(|it| it.spec.name == batch));
        demand
    }
}

struct Application;

impl Principal for Application {
    /// Returns a name that no operator can have.
    fn name(&self) -> &str {
        "(application)"
    }

    fn is_admin(&self) -> bool {
        true
    }

    fn may_run(&self, _class: &str) -> Result<(), String> {
        Ok(())
    }

    fn identity(&self) -> Identity {
        Identity::Cluster
    }
}

struct LocalBackend {
    session: Arc<Session>,
    spawn: Arc<dyn Spawn>,
}

impl Backend for LocalBackend {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, BatchError>> {
        let session = self.session.clone();
        Box::pin(async move { on_executor(&*self.spawn, async move { session.serve(request).await }).await })
    }
}
