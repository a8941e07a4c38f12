//! Persistent labels that an operator has assigned to a worker, and the task that applies labels and drains.
//!
//! Both are in the cluster state. Only the worker's host applies them, one change at a time, so that the
//! worker ends up with the later of two writes.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Labels, NodeId, NodeStatus};
use phalanx_consensus::internal::StateFault;
use phalanx_jobs::{ControlService, Nodes, WorkerChange};
use phalanx_node_core::internal::{
    ControlContext, HostedChange, HostedChanges, RecordError, RecordObserver, RecordTable, Records, Service,
    Write, until,
};
use tokio::sync::Notify;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::Instant;

use crate::log;
use crate::services::drains::{self, DrainTable};

const TABLE: RecordTable = RecordTable::new("labels");

/// The maximum number of workers labelled concurrently. An unresponsive worker does not delay the others, and
/// a thousand workers do not flood the node.
const IN_FLIGHT_MAX: usize = 32;

/// The maximum number of retries among the label updates in flight.
const RETRIES_IN_FLIGHT_MAX: usize = IN_FLIGHT_MAX / 2;

/// The delay before retrying a worker that could not be labelled.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An error saving a worker's labels. Nothing has changed, unless the message says that the outcome must be
/// checked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot save the labels: {0}")]
pub struct LabelsChangeError(String, Option<StateFault>);

impl LabelsChangeError {
    #[doc(hidden)]
    #[must_use]
    pub fn state_fault(&self) -> Option<StateFault> {
        self.1
    }
}

impl From<RecordError> for LabelsChangeError {
    fn from(error: RecordError) -> Self {
        Self(error.to_string(), error.state_fault())
    }
}

/// A handle to the labels that operators have assigned to workers through any control node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LabelTable(Records);

impl Service for LabelTable {}

impl LabelTable {
    /// Adds the tables of labels and drains to a control node, and starts applying them to the workers that
    /// the node hosts.
    pub(crate) fn start(cx: &mut ControlContext) {
        let table = Self(cx.control.records.clone());
        let reconciler = LabelReconciler::new(table.clone(), cx.control.service.clone());
        cx.observed_table(TABLE, reconciler.written.clone());
        cx.observed_table(drains::TABLE, reconciler.drained.clone());
        cx.spawn(reconciler.run());
        cx.add(table);
    }

    pub(crate) async fn set(&self, worker: &NodeId, labels: &Labels) -> Result<(), LabelsChangeError> {
        self.0.commit(Write::new().put(TABLE, worker.as_str(), encode(labels))).await?;
        Ok(())
    }

    /// Replaces a worker's assigned labels with the result of `change`, atomically. The inner error is the
    /// one from `change`.
    pub(crate) async fn change(
        &self,
        worker: &NodeId,
        change: impl Fn(Option<Labels>) -> Result<Labels, String>,
    ) -> Result<Result<Labels, String>, LabelsChangeError> {
        let name = worker.as_str();
        let prepare = || {
            let record = self.0.get(TABLE, name);
            let write = Write::new().if_revision(TABLE, name, record.as_ref().map(|record| record.revision));
            Ok(match change(record.and_then(|record| postcard::from_bytes(&record.value).ok())) {
                Ok(labels) => (write.put(TABLE, name, encode(&labels)), Ok(labels)),
                Err(error) => (Write::new(), Err(error)),
            })
        };
        self.0.update(prepare).await
    }

    pub(crate) async fn clear(&self, worker: &NodeId) -> Result<(), LabelsChangeError> {
        self.0.commit(Write::new().delete(TABLE, worker.as_str())).await?;
        Ok(())
    }

    /// Removes a worker's labels and its drain, and returns whether it had a drain. Returns at once if the
    /// quorum is known to be gone.
    pub(crate) async fn forget(&self, worker: &NodeId) -> Result<bool, LabelsChangeError> {
        let name = worker.as_str();
        let is_current = self.0.refresh().await;
        let is_drained = self.0.get(drains::TABLE, name).is_some();
        if is_drained || self.0.get(TABLE, name).is_some() {
            if !is_current {
                return Err(LabelsChangeError(
                    crate::compat::NO_QUORUM.to_owned(),
                    Some(StateFault::NoQuorum),
                ));
            }
            self.0.commit(Write::new().delete(TABLE, name).delete(drains::TABLE, name)).await?;
        }
        Ok(is_drained)
    }

    pub(crate) fn get(&self, worker: &NodeId) -> Option<Labels> {
        assigned(&self.0, worker)
    }
}

/// Returns the labels assigned to a worker. A record that cannot be decoded, such as one from a later
/// version, is treated as absent.
fn assigned(records: &Records, worker: &NodeId) -> Option<Labels> {
    postcard::from_bytes(&records.get(TABLE, worker.as_str())?.value).ok()
}

fn encode(labels: &Labels) -> Bytes {
    postcard::to_vec(labels).expect("labels are a string, which always encodes").into()
}

/// Merges the assigned labels into each worker's own labels, unless an operator has overridden them, and shows
/// drained workers as draining.
///
/// A worker that has just connected receives its labels and its drain only a moment later. In the meantime,
/// tasks that depend on the labels would be stopped, and a drained worker would get new tasks.
pub(crate) fn with_assigned_labels(records: &Records, mut nodes: Nodes) -> Nodes {
    let drains = DrainTable::new(records.clone());
    for node in &mut nodes.nodes {
        let is_overridden = node.labels.item(Labels::OVERRIDDEN).is_some();
        let assigned = if is_overridden { None } else { assigned(records, &node.node) };
        for item in assigned.iter().flat_map(Labels::items) {
            // Skip an item that does not fit. The assigned labels replace the worker's own a moment later.
            let _ = node.labels.update(item.clone());
        }
        drains.mark(node);
    }
    nodes
}

/// The workers with a record update that this node has yet to process. The size of the table bounds this set.
#[derive(Default)]
struct ChangedWorkers {
    workers: Mutex<BTreeSet<NodeId>>,
    wake: Notify,
}

impl ChangedWorkers {
    /// Waits until some workers' records have changed, and returns those workers. Cancellation safe.
    async fn next(&self) -> BTreeSet<NodeId> {
        loop {
            let workers = std::mem::take(&mut *self.workers.lock().unwrap_or_else(PoisonError::into_inner));
            if !workers.is_empty() {
                return workers;
            }
            self.wake.notified().await;
        }
    }
}

impl RecordObserver for ChangedWorkers {
    /// Ignores removals, because a worker keeps its labels until it restarts even if their assignment is
    /// cleared.
    fn changed(&self, name: &str, value: Option<&Bytes>) {
        if let Some(worker) = value.and_then(|_| NodeId::new(name).ok()) {
            self.workers.lock().unwrap_or_else(PoisonError::into_inner).insert(worker);
            self.wake.notify_one();
        }
    }
}

/// The task that applies assigned labels and drains to the workers that this node hosts.
struct LabelReconciler {
    table: LabelTable,
    drains: DrainTable,
    service: ControlService,
    written: Arc<ChangedWorkers>,
    drained: Arc<ChangedWorkers>,
    statuses: broadcast::Receiver<WorkerChange>,
    hosted: HostedChanges,
    /// The workers whose labels must be checked against those that an operator has assigned. The value is the
    /// worker's current labels, or `None` if the check is due to a changed assignment. Contains only workers
    /// that have assigned labels or a drain, or have just connected.
    waiting: SortedMap<NodeId, Option<Labels>>,
    /// The workers that could not be labelled, with the time of the next retry.
    refused: SortedMap<NodeId, Instant>,
    /// The workers whose labels are being applied. The value is `true` if the attempt is a retry.
    in_flight: SortedMap<NodeId, bool>,
    work: FuturesUnordered<BoxFuture<'static, (NodeId, ApplyOutcome)>>,
}

/// The outcome of an attempt to label a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApplyOutcome {
    /// Nothing is left to do: the worker has its labels and its drain, or this node no longer hosts it.
    Done,
    Refused,
}

impl LabelReconciler {
    fn new(table: LabelTable, service: ControlService) -> Self {
        Self {
            drains: DrainTable::new(table.0.clone()),
            table,
            hosted: HostedChanges::new(service.clone()),
            statuses: service.subscribe(),
            service,
            written: Arc::default(),
            drained: Arc::default(),
            waiting: SortedMap::new(),
            refused: SortedMap::new(),
            in_flight: SortedMap::new(),
            work: FuturesUnordered::new(),
        }
    }

    /// Labels workers until the node stops.
    async fn run(mut self) {
        // Workers keep the labels that they get, so sync first to avoid applying an assignment that was
        // cleared elsewhere.
        self.table.0.wait_settled().await;

        let written = self.written.clone();
        let drained = self.drained.clone();
        loop {
            let has_capacity =
                self.in_flight.len() < IN_FLIGHT_MAX && self.retries_in_flight() < RETRIES_IN_FLIGHT_MAX;
            let retry_at = if has_capacity { self.refused.values().min().copied() } else { None };

            tokio::select! {
                biased;
                Some((worker, applied)) = self.work.next() => {
                    self.in_flight.remove(&worker);
                    if applied == ApplyOutcome::Refused {
                        self.refused.insert(worker, Instant::now() + RETRY_DELAY);
                    }
                }
                workers = written.next() => {
                    self.waiting.extend(workers.into_iter().map(|worker| (worker, None)));
                }
                workers = drained.next() => {
                    for worker in workers {
                        self.check_drain(worker);
                    }
                }
                changes = self.hosted.next() => match changes {
                    Some(changes) => self.handle_hosted_changes(changes),
                    None => return,
                },
                change = self.statuses.recv() => match change {
                    Ok(WorkerChange::Status { worker, status: NodeStatus::Ready, .. }) => self.check_drain(worker),
                    Ok(_) => continue,
                    Err(RecvError::Lagged(_)) => {
                        for (worker, _) in self.drains.list() {
                            self.check_drain(worker);
                        }
                    }
                    Err(RecvError::Closed) => return,
                },
                () = until(retry_at) => {}
            }
            self.start();
        }
    }

    /// Queues a worker that has a drain, without resetting the labels that it has until its restart.
    fn check_drain(&mut self, worker: NodeId) {
        if self.drains.get(&worker).is_some() && !self.refused.contains_key(&worker) {
            let labels = self.table.get(&worker);
            self.waiting.entry(worker).or_insert(labels);
        }
    }

    fn handle_hosted_changes(&mut self, changes: Vec<HostedChange>) {
        for change in changes {
            if let HostedChange::Began(worker) = change {
                self.waiting
                    .entry(worker.node)
                    .and_modify(|known| *known = None)
                    .or_insert(Some(worker.labels));
            }
        }
    }

    /// Starts as many label updates as the concurrency limit allows. Each worker has at most one update in
    /// flight, so that its updates apply in order. Retries start after new updates, and use at most half of
    /// the limit.
    fn start(&mut self) {
        let free = IN_FLIGHT_MAX.saturating_sub(self.in_flight.len());
        let ready = self.waiting.keys().filter(|worker| !self.in_flight.contains_key(*worker));
        for worker in ready.take(free).cloned().collect::<Vec<_>>() {
            if let Some(known) = self.waiting.remove(&worker) {
                self.refused.remove(&worker);
                self.begin(worker, known, false);
            }
        }
        let free = IN_FLIGHT_MAX.saturating_sub(self.in_flight.len());
        let free = free.min(RETRIES_IN_FLIGHT_MAX.saturating_sub(self.retries_in_flight()));
        let now = Instant::now();
        let due = self.refused.iter().filter(|(_, at)| **at <= now);
        for worker in due.take(free).map(|(worker, _)| worker.clone()).collect::<Vec<_>>() {
            self.refused.remove(&worker);
            self.begin(worker, None, true);
        }
    }

    fn retries_in_flight(&self) -> usize {
        self.in_flight.values().filter(|is_retry| **is_retry).count()
    }

    fn begin(&mut self, worker: NodeId, known: Option<Labels>, is_retry: bool) {
        self.in_flight.insert(worker.clone(), is_retry);
        let table = self.table.clone();
        let drains = self.drains.clone();
        let service = self.service.clone();
        self.work.push(Box::pin(async move {
            let labelled = apply(&table, &service, &worker, known).await;
            let is_drain_applied = drains.apply(&service, &worker).await;
            (worker, if is_drain_applied { labelled } else { ApplyOutcome::Refused })
        }));
    }
}

/// Sets a worker's labels repeatedly until they match the ones that an operator assigned. Stops early if this
/// node no longer hosts the worker, because its next host then applies the labels.
async fn apply(
    table: &LabelTable,
    service: &ControlService,
    worker: &NodeId,
    mut known: Option<Labels>,
) -> ApplyOutcome {
    while service.hosted(worker).await.is_some() {
        let Some(labels) = table.get(worker) else { return ApplyOutcome::Done };
        // The assignment is read again after each update, because it may have changed in the meantime.
        if known.as_ref() == Some(&labels) {
            return ApplyOutcome::Done;
        }
        if let Err(error) = service.worker(worker.clone()).set_labels(labels.clone()).await {
            log::debug!(%worker, %error, "cannot apply labels to the worker; will retry");
            return ApplyOutcome::Refused;
        }
        known = Some(labels);
    }
    ApplyOutcome::Done
}
