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
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::hosted::{HostedChange, HostedChanges};
use super::knowledge::Knowledge;
use super::metadata::{MetadataHandle, SetError};
use super::tables::{Declared, Mirror, table};
use crate::runtime::timer::until;

/// The table of assigned labels. The last writer wins.
pub(crate) const TABLE: Declared = ("labels", Rule::LastWriter);

/// The maximum number of workers labelled concurrently. An unresponsive worker does not delay the others, and
/// a thousand workers do not flood the node.
const AT_ONCE_MAX: usize = 32;

/// The maximum number of in-flight label updates that may be retries.
const AGAIN_MAX: usize = AT_ONCE_MAX / 2;

/// The delay before retrying a worker that could not be labelled.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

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
pub(crate) struct Labelling(MetadataHandle);

impl Labelling {
    pub(crate) fn new(metadata: MetadataHandle) -> Self {
        Self(metadata)
    }

    pub(crate) async fn set(&self, worker: &NodeId, labels: &Labels) -> Result<(), LabelsChangeError> {
        let value = postcard::to_stdvec(labels).expect("labels are a string, which always encodes");
        Ok(self.0.set(key_of(worker), value.into()).await?)
    }

    pub(crate) async fn clear(&self, worker: &NodeId) -> Result<(), LabelsChangeError> {
        Ok(self.0.remove(key_of(worker)).await?)
    }

    pub(crate) fn knowledge(&self) -> watch::Receiver<Knowledge> {
        self.0.knowledge()
    }

    /// Returns the labels assigned to a worker. A record that cannot be decoded, such as one from a later
    /// version, is treated as absent.
    pub(crate) async fn of(&self, worker: &NodeId) -> Option<Labels> {
        postcard::from_bytes(&self.0.value(key_of(worker)).await?).ok()
    }
}

/// Merges the assigned labels into each worker's own. A worker that has just connected receives its labels a
/// moment later, and tasks that depend on them must not be stopped in between.
pub(crate) async fn as_written(metadata: &MetadataHandle, mut nodes: Nodes) -> Nodes {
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

/// The workers whose labels were written on any node and have not been processed yet. Bounded by the table's
/// size.
#[derive(Default)]
pub(crate) struct Written {
    workers: Mutex<BTreeSet<NodeId>>,
    wake: Notify,
}

impl Written {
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

impl Mirror for Written {
    /// Ignores removals: a worker whose assignment is cleared keeps its labels until it restarts.
    fn changed(&self, name: &str, entry: Option<Entry<'_>>) {
        self.add(entry.and_then(|_| NodeId::new(name).ok()).into_iter());
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        self.add(entries.filter_map(|entry| NodeId::new(entry.key.name()).ok()));
    }
}

/// The task that applies assigned labels to the workers that this node hosts.
pub(crate) struct Applying {
    labelling: Labelling,
    service: ControlService,
    written: Arc<Written>,
    hosted: HostedChanges,
    /// The workers to label, each with its current labels, or `None` if its assignment has changed since.
    /// Contains only workers that are in the table or have just connected.
    waiting: BTreeMap<NodeId, Option<Labels>>,
    /// The workers that could not be labelled, with the time of the next retry.
    refused: BTreeMap<NodeId, Instant>,
    /// The workers being labelled, each with whether the attempt is a retry.
    under_way: BTreeMap<NodeId, bool>,
    work: FuturesUnordered<BoxFuture<'static, (NodeId, Applied)>>,
}

/// The outcome of an attempt to label a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Applied {
    /// The worker has its assigned labels, or is no longer hosted here.
    Done,
    Refused,
}

impl Applying {
    pub(crate) fn new(labelling: Labelling, service: ControlService, written: Arc<Written>) -> Self {
        Self {
            labelling,
            hosted: HostedChanges::new(service.clone()),
            service,
            written,
            waiting: BTreeMap::new(),
            refused: BTreeMap::new(),
            under_way: BTreeMap::new(),
            work: FuturesUnordered::new(),
        }
    }

    /// Labels workers until the node stops.
    pub(crate) async fn run(mut self) {
        // Workers keep the labels that they get, so sync first to avoid applying an assignment that was
        // cleared elsewhere.
        self.labelling.0.has_asked().await;
        let written = self.written.clone();
        loop {
            let has_place = self.under_way.len() < AT_ONCE_MAX && self.under_way_again() < AGAIN_MAX;
            let again = self.refused.values().min().copied().filter(|_| has_place);
            tokio::select! {
                biased;
                Some((worker, applied)) = self.work.next() => {
                    self.under_way.remove(&worker);
                    if applied == Applied::Refused {
                        self.refused.insert(worker, Instant::now() + RETRY_PAUSE);
                    }
                }
                workers = written.next() => {
                    self.waiting.extend(workers.into_iter().map(|worker| (worker, None)));
                }
                changes = self.hosted.next() => match changes {
                    Some(changes) => self.take(changes),
                    None => return,
                },
                () = until(again) => {}
            }
            self.start();
        }
    }

    fn take(&mut self, changes: Vec<HostedChange>) {
        for change in changes {
            if let HostedChange::Began(worker) = change {
                self.waiting.entry(worker.node).or_insert(Some(worker.labels));
            }
        }
    }

    /// Starts as many updates as the limit allows, and at most one per worker so that they apply in order.
    /// Retries start last and use at most half of the slots.
    fn start(&mut self) {
        let free = AT_ONCE_MAX.saturating_sub(self.under_way.len());
        let ready = self.waiting.keys().filter(|worker| !self.under_way.contains_key(*worker));
        for worker in ready.take(free).cloned().collect::<Vec<_>>() {
            if let Some(known) = self.waiting.remove(&worker) {
                self.refused.remove(&worker);
                self.begin(worker, known, false);
            }
        }
        let free = AT_ONCE_MAX.saturating_sub(self.under_way.len());
        let free = free.min(AGAIN_MAX.saturating_sub(self.under_way_again()));
        let now = Instant::now();
        let due = self.refused.iter().filter(|(_, at)| **at <= now);
        for worker in due.take(free).map(|(worker, _)| worker.clone()).collect::<Vec<_>>() {
            self.refused.remove(&worker);
            self.begin(worker, None, true);
        }
    }

    fn under_way_again(&self) -> usize {
        self.under_way.values().filter(|is_again| **is_again).count()
    }

    fn begin(&mut self, worker: NodeId, known: Option<Labels>, is_again: bool) {
        self.under_way.insert(worker.clone(), is_again);
        let (labelling, service) = (self.labelling.clone(), self.service.clone());
        self.work.push(Box::pin(async move {
            let applied = apply(&labelling, &service, &worker, known).await;
            (worker, applied)
        }));
    }
}

/// Updates a worker until it has its assigned labels or is no longer hosted here, in which case its next host
/// takes over.
async fn apply(
    labelling: &Labelling,
    service: &ControlService,
    worker: &NodeId,
    mut known: Option<Labels>,
) -> Applied {
    while service.hosted(worker).await.is_some() {
        let Some(labels) = labelling.of(worker).await else { return Applied::Done };
        // The assignment is read again after each update, because it may have changed in the meantime.
        if known.as_ref() == Some(&labels) {
            return Applied::Done;
        }
        if let Err(error) = service.worker(worker.clone()).set_labels(labels.clone()).await {
            tracing::debug!(%worker, %error, "cannot apply labels to the worker; will retry");
            return Applied::Refused;
        }
        known = Some(labels);
    }
    Applied::Done
}
