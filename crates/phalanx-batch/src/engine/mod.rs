//! The schedulers on control nodes, and the runners on workers.
//!
//! `scheduler` and `runner` are cores without I/O, which talk through `protocol`. Each has a driver. `check`
//! vets a new batch, and `sweeper` cleans up after one that has ended. `inspection` shows running items, and
//! `collector` keeps the output of cancelled ones. The `accountant` records what each runner's `meter` has charged.
//! The `intake` commits new items.

mod accountant;
mod attempts;
mod bitmap;
mod check;
mod collector;
mod compat;
mod inspection;
mod intake;
mod lookup;
mod meter;
mod prefetch;
mod protocol;
pub(crate) mod quota_monitor;
mod ranges;
mod route_access;
mod runner;
mod runner_driver;
mod scheduler;
mod scheduler_driver;
mod supply;
mod sweeper;
#[cfg(test)]
mod tests;
mod usage_keys;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use phalanx_base::fields::{Codec, recode};
use phalanx_base::{NodeId, Spawn, fields};
use phalanx_jobs::items::{BatchId, InputRequest};
use phalanx_jobs::{CallOptions, ControlService, JobHandler, Nothing, RequestContext};
use phalanx_membership::ClusterView;
use phalanx_node::internal::{ControlContext, builtin_class};
use phalanx_vault::internal::Vault;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use self::accountant::Accountant;
use self::intake::Intake;
use self::protocol::encode;
pub(crate) use self::ranges::{Ranges, single};
pub use self::runner::Allocation;
pub(crate) use self::runner_driver::start_runner;
pub use self::runner_driver::{RunnerHandle, RunnerLoad};
pub(crate) use self::scheduler::Checkpoint;
use self::scheduler_driver::{Cancellation, Driver, Query};
pub use self::supply::{Demand, FutureWorkers, Supply};
use crate::catalog::{Catalog, NewItems};
use crate::engine::quota_monitor::QuotaMonitor;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::{Activity, Spec, WaitReason};
use crate::publisher;
use crate::routes::{Cluster, bucket};
use crate::store::{Files, InputRequests};

/// The messages of schedulers and runners, for fuzzing.
pub(crate) const CODECS: &[Codec] = &[
    recode::<Call>,
    recode::<scheduler::Placement>,
    recode::<protocol::Call>,
    recode::<protocol::Reply>,
    recode::<protocol::Stopped>,
    recode::<meter::Reading>,
    recode::<crate::routes::shared::Response>,
    recode::<crate::routes::bucket::Response>,
];

/// The capacity of the queue of requests to the schedulers.
const QUERIES_MAX: usize = 64;

const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(1);

/// The time limit of a cancellation. It outlasts the exchange with a worker that has become unreachable.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a scheduler waits for an item to request its input.
pub(crate) const INPUT_WAIT: Duration = Duration::from_secs(1);

builtin_class! {
    /// The class of a control node's schedulers, whose requests are a batch's ID and a [`Call`].
    SchedulerClass = "phalanx.batch-activity"
}

/// A request to the scheduler of a batch.
#[derive(Serialize, Deserialize)]
enum Call {
    /// Returns an `Option<Activity>`.
    Activity,
    /// Returns the ranges of the running items.
    Running,
    /// Returns whether the outcome is decided and recorded.
    Cancel { indexes: Vec<u64>, kills: bool },
    /// Returns the new requests for inputs, each after its worker.
    InputRequests,
    /// Returns the `Placement` of these items.
    Placement(Range<u64>),
    /// Returns the outcome of each addition.
    Add(Vec<NewItems>),
}

/// A handle to a control node's schedulers. Cheap to clone. Its futures run on any executor.
#[derive(Clone)]
pub(crate) struct Schedulers {
    pub(crate) supply: Supply,
    queries: Queries,
    catalog: Catalog,
    service: ControlService,
    cluster: Cluster,
    view: watch::Receiver<Arc<ClusterView>>,
    spawn: Arc<dyn Spawn>,
}

impl Schedulers {
    /// Starts scheduling the node's share of the batches.
    pub(crate) fn start(
        cx: &mut ControlContext,
        catalog: Catalog,
        files: Files,
        vault: Vault,
        monitor: QuotaMonitor,
    ) -> Self {
        let ((sender, queries), service) = (mpsc::channel(QUERIES_MAX), cx.control.service.clone());
        let handle = Queries {
            sender,
            inputs: files.input_requests.clone(),
            intake: Intake::new(cx, catalog.clone()),
        };
        let (collect, workers) = mpsc::channel(QUERIES_MAX);
        cx.spawn(
            collector::Collector { catalog: catalog.clone(), files: files.clone(), service: service.clone() }
                .run(workers),
        );
        let cluster = route_access::cluster(cx, files.clone(), vault.clone());
        publisher::start(cx, catalog.clone(), files.clone(), cluster.clone());
        let supply = Supply::default();
        cx.spawn(
            Driver::new(cx, catalog.clone(), files, vault, cluster.clone(), monitor, supply.clone())
                .run(queries),
        );
        cx.spawn(sweeper::run(catalog.clone(), service.clone(), collect));
        cx.class::<SchedulerClass>(handle.clone());
        Self {
            supply,
            queries: handle,
            catalog,
            service,
            cluster,
            view: cx.control.membership.view(),
            spawn: cx.node.spawn.clone(),
        }
    }

    pub(crate) fn intake(&self) -> &Intake {
        &self.queries.intake
    }

    /// Returns whether no worker needs the list of uploads in a batch's command.
    pub(crate) async fn all_read_trees(&self, spec: &Spec) -> bool {
        let service = self.service.clone();
        let class = spec.class.clone();
        self.on_node(async move { compat::all_read_trees(&service, &class).await }).await == Some(true)
    }

    /// Runs `work` on the node's runtime. Returns `None` if the node stops.
    async fn on_node<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let ((sender, output), work) = (oneshot::channel(), Box::pin(work));
        self.spawn.spawn(Box::pin(async move { _ = sender.send(work.await) }));
        output.await.ok()
    }

    /// Checks that a worker could run the items. Returns warnings if that is unknown.
    pub(crate) async fn check(&self, spec: &Spec) -> Result<Vec<String>, BatchError> {
        let (service, view, spec) = (self.service.clone(), self.view.borrow().clone(), spec.clone());
        let supply = self.supply.clone();
        let checked = self.on_node(async move { check::check(&service, &view, &supply, &spec).await }).await;
        checked
            .unwrap_or_else(|| Err(BatchError::new(BatchErrorKind::Unavailable, "the node is shutting down")))
    }

    /// Checks the keys and the buckets of a batch that uses S3. Returns a warning if that is not possible for now.
    pub(crate) async fn check_buckets(&self, spec: &Spec) -> Result<Option<String>, BatchError> {
        if spec.s3().is_none() {
            return Ok(None);
        }

        let checked = bucket::check_buckets(self.cluster.clone(), spec.clone());
        self.on_node(checked)
            .await
            .unwrap_or_else(|| Err(BatchError::unavailable("the node is shutting down")))
    }

    /// Returns the view of a batch's scheduler, on whichever node it runs, or `None` if it does not respond
    /// in a second.
    pub(crate) async fn activity(&self, id: BatchId) -> Option<Activity> {
        fields::decode(&self.ask(id, Call::Activity, ACTIVITY_TIMEOUT).await?).ok()?
    }

    /// Returns a batch's running items, or none if its scheduler does not respond in a second.
    pub(crate) async fn running(&self, id: BatchId) -> Vec<Range<u64>> {
        let reply = self.ask(id, Call::Running, ACTIVITY_TIMEOUT).await;
        reply.and_then(|reply| fields::decode(&reply).ok()).unwrap_or_default()
    }

    /// Waits for new requests of a batch's items for their inputs. Returns `None` if its scheduler does not respond.
    pub(crate) async fn input_requests(&self, id: BatchId) -> Option<Vec<(NodeId, InputRequest)>> {
        fields::decode(&self.ask(id, Call::InputRequests, INPUT_WAIT + ACTIVITY_TIMEOUT).await?).ok()
    }

    /// Asks a batch's scheduler to cancel items. Returns whether it has decided on all, and recorded the outcome.
    pub(crate) async fn cancel(&self, id: BatchId, indexes: Vec<u64>, kills: bool) -> bool {
        self.ask(id, Call::Cancel { indexes, kills }, CANCEL_TIMEOUT).await == Some(encode(&true))
    }

    /// Calls a batch's scheduler, on whichever node it runs.
    async fn ask(&self, id: BatchId, call: Call, deadline: Duration) -> Option<Bytes> {
        let (_, scheduler) = self.catalog.entries().borrow().get(&id)?.claim.clone()?;
        self.ask_node(scheduler, id, call, deadline).await
    }

    async fn ask_node(
        &self,
        scheduler: NodeId,
        id: BatchId,
        call: Call,
        deadline: Duration,
    ) -> Option<Bytes> {
        let request = if scheduler == self.view.borrow().local.node {
            let queries = self.queries.clone();
            async move { Some(queries.respond(id, call).await) }.boxed()
        } else {
            let options = CallOptions { deadline, patience: Duration::ZERO, idempotent: true };
            let node = self.service.worker(scheduler).with(options);
            async move { node.request::<SchedulerClass>(encode(&(id, call))).await.ok() }.boxed()
        };
        self.on_node(async move { tokio::time::timeout(deadline, request).await }).await?.ok()?
    }

    /// Returns the activity of a batch that needs no scheduler yet.
    pub(crate) fn idle_activity(&self, reason: WaitReason) -> Activity {
        let (scheduler, waiting) = (self.view.borrow().local.node.clone(), vec![reason]);
        Activity {
            scheduler,
            running: Default::default(),
            waiting,
            items_per_second: 0.0,
            unplaced: 0,
            fields: Default::default(),
        }
    }

    /// Returns the view of each batch that this node schedules.
    pub(crate) async fn local_activity(&self) -> Vec<(BatchId, Activity)> {
        self.queries.get(|reply| Query::Activity(None, reply)).await
    }
}

#[derive(Clone)]
struct Queries {
    sender: mpsc::Sender<Query>,
    inputs: InputRequests,
    intake: Intake,
}

impl Queries {
    async fn get<T: Default>(&self, query: impl FnOnce(oneshot::Sender<T>) -> Query) -> T {
        let (reply, response) = oneshot::channel();
        // A node that has stopped schedules nothing.
        let _ = self.sender.send(query(reply)).await;
        response.await.unwrap_or_default()
    }

    async fn respond(&self, batch: BatchId, call: Call) -> Bytes {
        match call {
            Call::Activity => {
                let mut found = self.get(|reply| Query::Activity(Some(batch), reply)).await;
                encode(&found.pop().map(|(_, activity)| activity))
            }
            Call::Running => encode(&self.get(|reply| Query::Running(batch, reply)).await),
            Call::Placement(indexes) => {
                encode(&self.get(|reply| Query::Placement(batch, indexes, reply)).await)
            }
            Call::Add(additions) => encode(&self.intake.add_forwarded(batch, additions).await),
            Call::InputRequests => encode(&self.inputs.take(batch, INPUT_WAIT).await),
            Call::Cancel { indexes, kills } => {
                let items = indexes.into_iter().map(single).collect();
                encode(&self.get(|reply| Query::Cancel(Cancellation { batch, items, kills, reply })).await)
            }
        }
    }
}

impl JobHandler<SchedulerClass> for Queries {
    async fn request(&self, cx: RequestContext, body: Bytes) -> Result<Bytes, Nothing> {
        let Ok((id, call)) = fields::decode(&body) else { return cx.refuse().await };
        Ok(self.respond(id, call).await)
    }
}
