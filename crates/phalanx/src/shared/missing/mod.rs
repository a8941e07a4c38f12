//! Workers that went without a word: who they are, since when they are missing, and what ran there.
//!
//! The host of a worker writes it down when the worker is lost; of a host that is gone too, the worker's next owner does. All control nodes
//! know of it, and their stores. The host of a worker that is back takes its record away.

mod gone;
mod keeping;
mod known;
mod remembered;
mod waiting;

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::{Fence, Generation, Labels, NodeId};
use phalanx_jobs::wire::{ClassId, Instance, TaskId};
use phalanx_jobs::{MISSED_TASKS_MAX, MissedWorker};
use phalanx_metadata::{Key, Rule};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

use super::metadata::MetadataHandle;
use super::tables::{Declared, table};
pub(crate) use keeping::Keeping;
pub(crate) use known::Known;

/// The last writer wins. Programs that do not know the table pass it on.
pub(crate) const TABLE: Declared = ("missing", Rule::LastWriter);

/// How many missing workers are remembered, the last ones lost: more than a person looks through.
pub(crate) const MISSING_MAX: usize = 10_000;

/// How long a missing worker is remembered, in milliseconds: a day.
const KEPT_MS: u64 = 24 * 60 * 60 * 1_000;

/// The most bytes of a record: names of tasks and classes are left out where there are more.
const RECORD_BYTES_MAX: usize = 2_048;

/// The first byte of a record.
const FORMAT: u8 = 1;

/// A worker that was connected, went without having said that it would stop, and is not back.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingWorker {
    /// Which worker.
    pub node: NodeId,
    /// Since when, in milliseconds since the Unix epoch, by the clock of the control node that noticed.
    pub since_unix_ms: u64,
    /// Its last boot that is known.
    pub generation: Generation,
    /// The control node that hosted it last.
    pub owner: NodeId,
    /// Under which fence.
    pub fence: Fence,
    /// How many tasks ran there; `None` where the only node that knew is gone too.
    pub tasks: Option<u32>,
    /// What it was labelled with, as far as that is known.
    pub labels: Labels,
    /// The job classes that it ran, as far as they are known.
    pub classes: Vec<ClassId>,
    /// Some of the tasks that ran there, as far as they are known: 16 at most.
    pub running: Vec<MissingTask>,
}

/// A task that ran on a worker that is missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingTask {
    /// Its id, where it is known.
    pub task: Option<TaskId>,
    /// Its class.
    pub class: ClassId,
    /// Which attempt of which instance of a job it is, if it is one.
    pub instance: Option<Instance>,
}

/// What stands under the name of a worker, behind the byte of the format.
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
    /// As its host knows it.
    fn of(missed: MissedWorker, owner: &NodeId, unix_ms: u64) -> Self {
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

    /// A worker of which not much more than its name is known.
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
            let bytes = postcard::to_extend(&stored, vec![FORMAT]);
            let bytes = bytes.expect("a record is made of numbers and strings, which always encode");
            if bytes.len() <= RECORD_BYTES_MAX || !stored.shorten() {
                return bytes.into();
            }
        }
    }

    /// `None` for what a later version of the program has written.
    fn decode(node: NodeId, bytes: &[u8]) -> Option<Self> {
        let (&FORMAT, body) = bytes.split_first()? else { return None };
        let Stored { since_unix_ms, generation, owner, fence, tasks, labels, classes, running } =
            postcard::from_bytes(body).ok()?;
        Some(Self { node, since_unix_ms, generation, owner, fence, tasks, labels, classes, running })
    }
}

impl Stored {
    /// Leaves something out, the least important first. Says whether there was something.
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

/// How many forgotten workers are buffered for a subscriber that is busy.
const FORGOTTEN_MAX: usize = 256;

/// The missing workers, for those who ask this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Missing(Arc<(MetadataHandle, Arc<Known>, broadcast::Sender<NodeId>)>);

impl Missing {
    pub(crate) fn new(metadata: MetadataHandle, known: Arc<Known>) -> Self {
        Self(Arc::new((metadata, known, broadcast::Sender::new(FORGOTTEN_MAX))))
    }

    pub(crate) fn subscribe_forgotten(&self) -> broadcast::Receiver<NodeId> {
        self.0.2.subscribe()
    }

    pub(crate) fn known(&self) -> &Known {
        &self.0.1
    }

    /// A worker will not come back. Says whether it was missing.
    pub(crate) async fn forget(&self, worker: &NodeId) -> bool {
        // Most nodes have no subscriber.
        let _ = self.0.2.send(worker.clone());
        if self.known().find(worker).is_none() {
            return false;
        }
        if let Err(error) = self.0.0.remove(key_of(worker)).await {
            tracing::warn!(%worker, %error, "a forgotten worker is still listed as missing");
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

    /// These bytes stand in stores and on the wire: what comes later has another first byte.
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
    fn a_record_has_room_for_what_fits_and_always_says_who_and_since_when() {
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
