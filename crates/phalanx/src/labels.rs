//! Persistent labels that an operator has assigned to a worker.
//!
//! The assignments are replicated to all control nodes. Only the worker's host applies them, so that the
//! worker ends up with the later of two writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::{Labels, NodeId};
use phalanx_jobs::{ControlService, Nodes};
use phalanx_metadata::{Entry, Key, Rule};
use phalanx_node::internal::{
    ControlContext, HostedChange, HostedChanges, MetadataHandle, Mirror, Service, SetError, TableSpec, table,
    until,
};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The table of assigned labels. The last writer wins.
const TABLE: TableSpec = ("labels", Rule::LastWriter);

/// The maximum number of workers labelled concurrently. An unresponsive worker does not delay the others, and
/// a thousand workers do not flood the node.
const IN_FLIGHT_MAX: usize = 32;

/// The maximum number of retries among the label updates in flight.
const RETRIES_IN_FLIGHT_MAX: usize = IN_FLIGHT_MAX / 2;

/// The delay before retrying a worker that could not be labelled.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An error saving a worker's labels. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot save the labels: {0}")]
pub struct LabelsChangeError(String);

impl From<SetError> for LabelsChangeError {
    fn from(error: SetError) -> Self {
        Self(error.to_string())
    }
}

/// A handle to the labels that operators have assigned to workers through any control node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LabelTable(MetadataHandle);

impl Service for LabelTable {}

impl LabelTable {
    /// Adds the table to a control node, and starts applying it to the workers that the node hosts.
    pub(crate) fn start(cx: &mut ControlContext) {
        let (table, written) = (Self(cx.control.metadata.clone()), Arc::<LabelChanges>::default());
        cx.mirrored_table(TABLE, written.clone());
        cx.spawn(LabelReconciler::new(table.clone(), cx.control.service.clone(), written).run());
        cx.add(table);
    }

    pub(crate) async fn set(&self, worker: &NodeId, labels: &Labels) -> Result<(), LabelsChangeError> {
        let value = postcard::to_stdvec(labels).expect("labels are a string, which always encodes");
        Ok(self.0.set(key_of(worker), value.into()).await?)
    }

    pub(crate) async fn clear(&self, worker: &NodeId) -> Result<(), LabelsChangeError> {
        Ok(self.0.remove(key_of(worker)).await?)
    }

    /// Returns the labels assigned to a worker. A record that cannot be decoded, such as one from a later
    /// version, is treated as absent.
    pub(crate) async fn get(&self, worker: &NodeId) -> Option<Labels> {
        postcard::from_bytes(&self.0.value(key_of(worker)).await?).ok()
    }
}

/// Merges the assigned labels into each worker's own labels. A worker that has just connected receives its
/// assigned labels only a moment later, and without the merge, tasks that depend on them would be stopped in
/// the meantime.
pub(crate) async fn with_assigned_labels(metadata: &MetadataHandle, mut nodes: Nodes) -> Nodes {
    let written = metadata.table(table(TABLE.0)).await.into_iter();
    let written: BTreeMap<String, Bytes> =
        written.map(|(key, value)| (key.name().to_owned(), value)).collect();
    for node in &mut nodes.nodes {
        let labels = written.get(node.node.as_str()).and_then(|value| postcard::from_bytes(value).ok());
        for item in labels.iter().flat_map(Labels::items) {
            // Skip an item that does not fit. The assigned labels replace the worker's own a moment later.
            let _ = node.labels.update(item.clone());
        }
    }
    nodes
}

fn key_of(worker: &NodeId) -> Key {
    Key::of_node(table(TABLE.0), worker)
}

/// The workers whose assigned labels were changed on any control node, and whose change this node has not
/// processed yet. The size of the label table bounds this set.
#[derive(Default)]
struct LabelChanges {
    workers: Mutex<BTreeSet<NodeId>>,
    wake: Notify,
}

impl LabelChanges {
    fn add(&self, names: impl Iterator<Item = NodeId>) {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner).extend(names);
        self.wake.notify_one();
    }

    /// Waits until some workers' labels have changed, and returns those workers. Cancellation safe.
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

impl Mirror for LabelChanges {
    /// Notes that a worker's assigned labels have changed. Removals are ignored, because a worker keeps its
    /// labels until it restarts even if their assignment is cleared.
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        self.add(entry.and_then(|_| NodeId::new(name).ok()).into_iter());
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        self.add(entries.filter_map(|entry| NodeId::new(entry.key.name()).ok()));
    }
}

/// The task that applies assigned labels to the workers that this node hosts.
struct LabelReconciler {
    table: LabelTable,
    service: ControlService,
    written: Arc<LabelChanges>,
    hosted: HostedChanges,
    /// The workers whose labels must be checked against those that an operator has assigned. The value is the
    /// worker's current labels, or `None` if the check is due to a changed assignment. Contains only workers
    /// that are in the table of assigned labels or have just connected.
    waiting: BTreeMap<NodeId, Option<Labels>>,
    /// The workers that could not be labelled, with the time of the next retry.
    refused: BTreeMap<NodeId, Instant>,
    /// The workers whose labels are being applied. The value is `true` if the attempt is a retry.
    in_flight: BTreeMap<NodeId, bool>,
    work: FuturesUnordered<BoxFuture<'static, (NodeId, ApplyOutcome)>>,
}

/// The outcome of an attempt to label a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApplyOutcome {
    /// Nothing is left to do: the worker has its assigned labels, or this node no longer hosts it.
    Done,
    Refused,
}

impl LabelReconciler {
    fn new(table: LabelTable, service: ControlService, written: Arc<LabelChanges>) -> Self {
        Self {
            table,
            hosted: HostedChanges::new(service.clone()),
            service,
            written,
            waiting: BTreeMap::new(),
            refused: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            work: FuturesUnordered::new(),
        }
    }

    /// Labels workers until the node stops.
    async fn run(mut self) {
        // Workers keep the labels that they get, so sync first to avoid applying an assignment that was
        // cleared elsewhere.
        self.table.0.wait_synced().await;
        let written = self.written.clone();
        loop {
            let has_capacity =
                self.in_flight.len() < IN_FLIGHT_MAX && self.retries_in_flight() < RETRIES_IN_FLIGHT_MAX;
            let retry_at = self.refused.values().min().copied().filter(|_| has_capacity);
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
                changes = self.hosted.next() => match changes {
                    Some(changes) => self.handle_hosted_changes(changes),
                    None => return,
                },
                () = until(retry_at) => {}
            }
            self.start();
        }
    }

    fn handle_hosted_changes(&mut self, changes: Vec<HostedChange>) {
        for change in changes {
            if let HostedChange::Began(worker) = change {
                self.waiting.entry(worker.node).or_insert(Some(worker.labels));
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
        let (table, service) = (self.table.clone(), self.service.clone());
        self.work.push(Box::pin(async move {
            let applied = apply(&table, &service, &worker, known).await;
            (worker, applied)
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
        let Some(labels) = table.get(worker).await else { return ApplyOutcome::Done };
        // The assignment is read again after each update, because it may have changed in the meantime.
        if known.as_ref() == Some(&labels) {
            return ApplyOutcome::Done;
        }
        if let Err(error) = service.worker(worker.clone()).set_labels(labels.clone()).await {
            tracing::debug!(%worker, %error, "cannot apply labels to the worker; will retry");
            return ApplyOutcome::Refused;
        }
        known = Some(labels);
    }
    ApplyOutcome::Done
}
