//! Tracks missing workers: those that disconnected without leaving gracefully, when that happened, and what
//! ran on them.
//!
//! A worker's host writes the record when it loses the worker. If the host is gone too, the worker's next
//! owner writes it. Records are replicated to all control nodes and persisted. When a worker returns, its new
//! host removes the record.

mod dead_hosts;
mod queue;
mod reconciler;
mod snapshot;
mod table;

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Fence, Generation, Labels, NodeId};
use phalanx_jobs::wire::{ClassId, Instance, TaskId};
use phalanx_jobs::{MISSED_TASKS_MAX, MissedWorker};
use phalanx_metadata::{Key, Rule};
use phalanx_node_core::internal::{
    ControlContext, Definition, Families, MetadataHandle, Service, StopPhase, TableSpec, metric_definitions,
    table,
};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio_util::sync::CancellationToken;

use reconciler::Reconciler;

use crate::log;
pub(crate) use table::MissingTable;

/// The table of missing workers. The last writer wins. Versions that do not know the table still replicate
/// it.
const TABLE: TableSpec = ("missing", Rule::LastWriter);

/// The maximum number of missing workers that are remembered, which is more than an operator would read
/// through. The most recently lost are kept.
pub(crate) const MISSING_MAX: usize = 10_000;

/// How long a missing worker is remembered, in milliseconds: a day.
const KEPT_MS: u64 = 24 * 60 * 60 * 1_000;

/// The maximum size of a record. Tasks, classes and labels are dropped from a record that would exceed it.
const RECORD_BYTES_MAX: usize = 2_048;

/// The format version, stored as the first byte of a record.
const FORMAT: u8 = 1;

/// A worker that disconnected without leaving gracefully and has not returned.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingWorker {
    /// The worker's name.
    pub node: NodeId,
    /// When the worker went missing, in milliseconds since the Unix epoch, by the clock of the control node
    /// that noticed.
    pub since_unix_ms: u64,
    /// The worker's last known generation.
    pub generation: Generation,
    /// The control node that last hosted the worker.
    pub owner: NodeId,
    /// The fencing token under which the worker was last hosted.
    pub fence: Fence,
    /// The number of tasks that were running on the worker, or `None` if the control node that hosted the
    /// worker is gone too.
    pub tasks: Option<u32>,
    /// The worker's labels, if known.
    pub labels: Labels,
    /// The worker's job classes, if known.
    pub classes: Vec<ClassId>,
    /// Up to 16 of the tasks that are known to have been running on the worker.
    pub running: Vec<MissingTask>,
}

/// A task that was running on a missing worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingTask {
    /// The task's ID, if known.
    pub task: Option<TaskId>,
    /// The task's job class.
    pub class: ClassId,
    /// The job instance and attempt, if the task belongs to a job.
    pub instance: Option<Instance>,
}

/// The stored record of a missing worker. It is written after a format byte, and its key is the worker's
/// name.
#[derive(Serialize, Deserialize)]
struct Stored {
    since_unix_ms: u64,
    generation: Generation,
    owner: NodeId,
    fence: Fence,
    tasks: Option<u32>,
    labels: Labels,
    classes: Vec<ClassId>,
    running: Vec<MissingTask>,
}

impl MissingWorker {
    /// Creates a record from the details held by `owner`, the control node that hosted the missing worker.
    fn from_missed(missed: MissedWorker, owner: &NodeId, unix_ms: u64) -> Self {
        let lost_for_ms = u64::try_from(missed.lost_for.as_millis()).unwrap_or(u64::MAX);
        let running = missed.running.into_iter();
        Self {
            node: missed.worker,
            since_unix_ms: unix_ms.saturating_sub(lost_for_ms),
            generation: missed.generation,
            owner: owner.clone(),
            fence: missed.fence,
            tasks: Some(missed.tasks),
            labels: missed.labels,
            classes: missed.classes,
            running: running
                .map(|task| MissingTask { task: Some(task.task), class: task.class, instance: task.instance })
                .collect(),
        }
    }

    /// Creates a minimal record for a worker whose details are unknown.
    fn named(node: NodeId, since_unix_ms: u64, owner: NodeId) -> Self {
        Self {
            node,
            since_unix_ms,
            generation: Generation::from_u64(0),
            owner,
            fence: Fence::default(),
            tasks: None,
            labels: Labels::default(),
            classes: Vec::new(),
            running: Vec::new(),
        }
    }

    fn encode(&self) -> Bytes {
        let Self { since_unix_ms, generation, owner, fence, tasks, labels, classes, running, .. } =
            self.clone();
        let mut stored = Stored {
            since_unix_ms,
            generation,
            owner,
            fence,
            tasks,
            labels,
            classes,
            running: running.into_iter().take(MISSED_TASKS_MAX).collect(),
        };
        loop {
            let bytes = postcard::serialize_with_flavor(&stored, vec![FORMAT]);
            let bytes = bytes.expect("a record is made of numbers and strings, which always encode");
            if bytes.len() <= RECORD_BYTES_MAX || !stored.shorten() {
                return bytes.into();
            }
        }
    }

    /// Decodes a record. Returns `None` if it is invalid or in a later format.
    fn decode(node: NodeId, bytes: &[u8]) -> Option<Self> {
        let (&FORMAT, body) = bytes.split_first()? else { return None };
        let Stored { since_unix_ms, generation, owner, fence, tasks, labels, classes, running } =
            postcard::from_bytes(body).ok()?;
        Some(Self { node, since_unix_ms, generation, owner, fence, tasks, labels, classes, running })
    }
}

impl Stored {
    /// Drops the least important remaining details to shrink the record. Returns `false` if nothing is left
    /// to drop.
    fn shorten(&mut self) -> bool {
        if self.running.len() > 1 {
            self.running.truncate(self.running.len() / 2);
        } else if !self.classes.is_empty() {
            self.classes.clear();
        } else if !self.running.is_empty() {
            self.running.clear();
        } else if !self.labels.is_empty() {
            self.labels = Labels::default();
        } else {
            return false;
        }
        true
    }
}

metric_definitions! {
    WORKERS_MISSING "phalanx_workers_missing" Gauge Control []
        "Workers in the cluster that disconnected unexpectedly and have not returned. Every control \
         node reports the same number."
}

/// A handle for listing and forgetting missing workers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Missing {
    metadata: MetadataHandle,
    pub(crate) table: Arc<MissingTable>,
    /// Cancelled to stop recording, so that the workers which a stopping node disconnects are not listed.
    closing: CancellationToken,
}

impl Service for Missing {
    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        families.count(WORKERS_MISSING, &[], self.table.list().len() as u64);
        Box::pin(ready(()))
    }

    fn stop(&self, _: StopPhase) -> BoxFuture<'_, ()> {
        self.closing.cancel();
        Box::pin(ready(()))
    }
}

impl Missing {
    /// Adds the table to a control node, and starts recording missing workers.
    pub(crate) fn start(cx: &mut ControlContext) -> Arc<MissingTable> {
        let table = Arc::<MissingTable>::default();
        let closing = CancellationToken::new();
        cx.mirrored_table(TABLE, table.clone());
        cx.spawn(Reconciler::new(cx, table.clone()).run(closing.clone()));
        let missing = Self { metadata: cx.control.metadata.clone(), table: table.clone(), closing };
        cx.spawn(missing.clone().follow_forgotten(cx.control.subscribe_forgotten()));
        cx.add(missing);
        table
    }

    /// Removes the record of each worker that an operator forgets at any control node. A node of an older
    /// version does not remove the record itself.
    async fn follow_forgotten(self, mut forgotten: broadcast::Receiver<NodeId>) {
        loop {
            match forgotten.recv().await {
                Ok(worker) => _ = self.forget(&worker).await,
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Forgets a worker that will not return. Returns whether it was listed as missing.
    pub(crate) async fn forget(&self, worker: &NodeId) -> bool {
        if self.table.find(worker).is_none() {
            return false;
        }
        if let Err(error) = self.metadata.remove(key_of(worker)).await {
            log::warn!(%worker, %error, "a forgotten worker is still listed as missing");
        }
        true
    }
}

fn key_of(worker: &NodeId) -> Key {
    Key::of_node(table(TABLE.0), worker)
}

#[cfg(test)]
mod tests {
    use phalanx_base::Boot;
    use phalanx_jobs::wire::CallId;

    use super::*;

    pub(super) fn missing(name: &str, since_unix_ms: u64) -> MissingWorker {
        let owner = NodeId::new("c").unwrap();
        MissingWorker::named(NodeId::new(name).unwrap(), since_unix_ms, owner)
    }

    fn full(name_bytes: usize, tasks: u64) -> MissingWorker {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        let class = ClassId { name: "k".repeat(name_bytes).into(), version: 1 };
        let task = |sequence| MissingTask {
            task: Some(TaskId(CallId { caller: caller.clone(), sequence })),
            class: class.clone(),
            instance: Some(Instance::new("j".repeat(name_bytes), "#3", 2).unwrap()),
        };
        MissingWorker {
            tasks: Some(3),
            labels: "a".parse().unwrap(),
            classes: vec![class.clone()],
            running: (0..tasks).map(task).collect(),
            ..missing("w", 300)
        }
    }

    /// This encoding is persisted and sent over the wire. Any change needs a new format byte.
    #[test]
    fn the_first_format_is_pinned() {
        let worker = full(1, 1);
        let bytes = [
            1, 0xac, 2, 0, 1, b'c', 0, 1, 3, 1, b'a', 1, 1, b'k', 1, 1, 1, 1, b'c', 7, 0, 1, b'k', 1, 1, 1,
            b'j', 2, b'#', b'3', 2,
        ];
        assert_eq!(worker.encode()[..], bytes);
        assert_eq!(MissingWorker::decode(worker.node.clone(), &bytes), Some(worker.clone()));
        assert_eq!(MissingWorker::decode(worker.node.clone(), &[2, 0]), None);
        assert_eq!(MissingWorker::decode(worker.node, &[]), None);
    }

    #[test]
    fn oversized_record_is_shortened_but_keeps_essential_fields() {
        let worker = full(64, 40);
        let bytes = worker.encode();
        assert!(bytes.len() <= RECORD_BYTES_MAX);
        let read = MissingWorker::decode(worker.node.clone(), &bytes).unwrap();
        assert_eq!((read.since_unix_ms, read.tasks, &read.labels), (300, Some(3), &worker.labels));
        assert!((1..MISSED_TASKS_MAX).contains(&read.running.len()));
        let items: Vec<String> = (0..60).map(|number| format!("i{number};k={}", "b".repeat(40))).collect();
        let labels = items.join(",").parse().unwrap();
        let bytes = MissingWorker { labels, ..worker.clone() }.encode();
        assert!(bytes.len() <= RECORD_BYTES_MAX && MissingWorker::decode(worker.node, &bytes).is_some());
    }
}
