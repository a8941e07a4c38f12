//! Reports when this control node starts or stops hosting a worker.

use std::collections::BTreeSet;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Fence, Generation, NodeId};
use phalanx_jobs::{ControlService, NodeSummary, WorkerChange};
use tokio::sync::broadcast::{self, error::RecvError, error::TryRecvError};

/// The maximum number of workers whose hosting state is checked before the changes are reported. Consumers
/// can then process those changes as one batch.
const BATCH_MAX: usize = 1_024;

/// A change in whether this node hosts a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostedChange {
    /// This node started hosting the worker, or now hosts it with a new generation or fencing token.
    Began(NodeSummary),
    /// This node stopped hosting the worker, which had the given generation and fencing token.
    Ended(NodeId, Generation, Fence),
}

impl HostedChange {
    /// Returns the worker's generation.
    pub(crate) fn generation(&self) -> Generation {
        match self {
            Self::Began(worker) => worker.generation,
            Self::Ended(_, generation, _) => *generation,
        }
    }
}

/// A stream of [`HostedChange`]s. It queries the proxies for their current state, so a missed notification
/// does no harm.
pub struct HostedChanges {
    service: ControlService,
    changes: broadcast::Receiver<WorkerChange>,
    has_missed: bool,
    /// The hosted workers, as last reported.
    known: SortedMap<NodeId, (Generation, Fence)>,
    /// The workers whose hosting state must be checked. These come from at most one batch of notifications.
    /// If notifications were missed, all workers are checked.
    pending: BTreeSet<NodeId>,
    unreported: Vec<HostedChange>,
}

phalanx_base::opaque_debug!(HostedChanges);

impl HostedChanges {
    /// Subscribes to future changes. The node must not host any workers yet.
    pub fn new(service: ControlService) -> Self {
        Self {
            changes: service.subscribe(),
            service,
            has_missed: false,
            known: SortedMap::new(),
            pending: BTreeSet::new(),
            unreported: Vec::new(),
        }
    }

    /// Waits for at least one change and returns the batch, or `None` once the service has stopped.
    /// Cancellation safe.
    pub async fn next(&mut self) -> Option<Vec<HostedChange>> {
        loop {
            if self.has_missed {
                let workers = self.service.workers().await;
                self.has_missed = false;
                self.pending.extend(self.known.keys().cloned());
                self.pending.extend(workers.into_iter().map(|info| info.worker));
            }
            while let Some(worker) = self.pending.first().cloned() {
                let hosted = self.service.hosted(&worker).await;
                self.pending.remove(&worker);
                self.record(worker, hosted);
            }
            if !self.unreported.is_empty() {
                return Some(std::mem::take(&mut self.unreported));
            }
            match self.changes.recv().await {
                Ok(change) => self.enqueue(change),
                Err(RecvError::Lagged(_)) => self.has_missed = true,
                Err(RecvError::Closed) => return None,
            }
            self.drain_notifications();
        }
    }

    fn drain_notifications(&mut self) {
        while self.pending.len() < BATCH_MAX {
            match self.changes.try_recv() {
                Ok(change) => self.enqueue(change),
                Err(TryRecvError::Lagged(_)) => self.has_missed = true,
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }

    fn enqueue(&mut self, change: WorkerChange) {
        if let WorkerChange::Status { worker, .. } = change {
            self.pending.insert(worker);
        }
    }

    fn record(&mut self, worker: NodeId, hosted: Option<NodeSummary>) {
        let current = hosted.as_ref().map(|summary| (summary.generation, summary.fence));
        let before = match current {
            Some(current) => self.known.insert(worker.clone(), current),
            None => self.known.remove(&worker),
        };
        match (before, hosted) {
            (before, Some(summary)) if before != current => {
                self.unreported.push(HostedChange::Began(summary))
            }
            (Some((generation, fence)), None) => {
                self.unreported.push(HostedChange::Ended(worker, generation, fence));
            }
            _ => {}
        }
    }
}
