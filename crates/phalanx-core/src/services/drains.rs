//! The workers that operators have drained with `--persist`. A worker's host drains it again after each restart.

use phalanx_base::{Generation, NodeId, NodeStatus};
use phalanx_jobs::{ControlService, DrainKind, NodeSummary, WorkerHandle};
use phalanx_node_core::internal::{RecordError, RecordTable, Records, Write};
use serde::{Deserialize, Serialize};

use crate::log;

/// The table of drains, keyed by the worker's name.
pub(crate) const TABLE: RecordTable = RecordTable::new("drains");

/// The drain of one worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainRecord {
    /// The last run of the worker that has been drained. If this run accepts tasks, it was made ready.
    pub generation: Generation,
    /// The control node that waits for the worker to become empty, or `None` once that wait has ended.
    pub runner: Option<NodeId>,
    /// The deadline, in Unix milliseconds.
    pub deadline_ms: u64,
    /// The grace period of the tasks that are stopped at the deadline, or `None` if they keep running.
    pub force_grace_ms: Option<u64>,
}

/// A handle to the recorded drains. Cheap to clone.
#[derive(Clone)]
pub struct DrainTable(Records);

phalanx_base::opaque_debug!(DrainTable);

impl DrainTable {
    pub(crate) fn new(records: Records) -> Self {
        Self(records)
    }

    /// Returns a worker's drain from this node's copy.
    pub fn get(&self, worker: &NodeId) -> Option<DrainRecord> {
        postcard::from_bytes(&self.0.get(TABLE, worker.as_str())?.value).ok()
    }

    /// Returns all drains in this node's copy.
    pub fn list(&self) -> Vec<(NodeId, DrainRecord)> {
        let records = self.0.list(TABLE).into_iter();
        records
            .filter_map(|(name, record)| {
                Some((name.parse().ok()?, postcard::from_bytes(&record.value).ok()?))
            })
            .collect()
    }

    /// Records the drain of a worker whose run `generation` already refuses tasks. It replaces an earlier one.
    pub async fn begin(
        &self,
        worker: &NodeId,
        generation: Generation,
        runner: &NodeId,
        deadline_ms: u64,
        force_grace_ms: Option<u64>,
    ) -> Result<(), RecordError> {
        let drain = DrainRecord { generation, runner: Some(runner.clone()), deadline_ms, force_grace_ms };
        self.change(worker, |_| Some(drain.clone())).await.map(drop)
    }

    /// Replaces a worker's drain with the result of `change`, atomically, and returns that result.
    pub async fn change(
        &self,
        worker: &NodeId,
        change: impl Fn(Option<DrainRecord>) -> Option<DrainRecord>,
    ) -> Result<Option<DrainRecord>, RecordError> {
        let name = worker.as_str();
        let prepare = || {
            let record = self.0.get(TABLE, name);
            let write = Write::new().if_revision(TABLE, name, record.as_ref().map(|record| record.revision));
            let before = record.and_then(|record| postcard::from_bytes(&record.value).ok());
            let after = change(before.clone());
            let write = match &after {
                _ if after == before => Write::new(),
                Some(drain) => {
                    write.put(TABLE, name, postcard::to_vec(drain).expect("names and numbers always encode"))
                }
                None => write.delete(TABLE, name),
            };
            Ok::<_, RecordError>((write, after))
        };
        self.0.update(prepare).await
    }

    /// Shows a drained worker as draining if it has restarted and its host has not drained it again yet.
    pub(crate) fn mark(&self, node: &mut NodeSummary) {
        if self.get(&node.node).is_some_and(|drain| drain.generation != node.generation) {
            DrainKind::Persistent.mark(&mut node.labels);
            if node.status == NodeStatus::Ready {
                node.status = NodeStatus::Standby;
            }
        }
    }

    /// Makes a worker that this node hosts agree with its recorded drain. Returns `false` if that must be
    /// retried.
    pub(crate) async fn apply(&self, service: &ControlService, worker: &NodeId) -> bool {
        let Some(drain) = self.get(worker) else { return true };
        if service.hosted(worker).await.is_none() {
            return true;
        }
        let applied = self.reconcile(&service.worker(worker.clone()), drain).await;
        applied.inspect_err(|error| log::debug!(%worker, %error, "cannot apply a drain; will retry")).is_ok()
    }

    async fn reconcile(
        &self,
        worker: &WorkerHandle,
        drain: DrainRecord,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let info = worker.info().await?;
        let generation = info.boot.generation;
        let is_ready = info.status == NodeStatus::Ready;
        if generation == drain.generation {
            if is_ready {
                // An application or an older CLI has ended the drain by a call to the worker.
                self.change(worker.id(), |current| current.filter(|current| *current != drain)).await?;
            }
            return Ok(());
        }
        if is_ready || DrainKind::of(&info.labels).is_none() {
            worker.drain_as(DrainKind::Persistent).await?;
        }
        let current = self.change(worker.id(), |drain| Some(DrainRecord { generation, ..drain? })).await?;
        if current.is_none() && is_ready {
            // An operator has ended the drain in the meantime.
            worker.take_tasks().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use test_kit::until;

    use super::*;
    use crate::{Config, Control, Secret};

    #[tokio::test]
    async fn a_later_run_is_drained_again_until_it_is_made_ready() {
        let builder = Control::builder("media", Secret::random()).listen("127.0.0.1:0");
        let control = builder.config(Config::local()).start().await.unwrap();
        control.wait_ready().await.unwrap();
        let name = control.id();
        let drains = control.worker_drains();
        let mut listed = control.nodes().await.nodes.remove(0);

        drains.begin(name, Generation::from_u64(1), name, 0, None).await.unwrap();
        let is_applied = async || drains.get(name).unwrap().generation == listed.generation;
        until("the host has drained the current run", is_applied).await;
        assert_eq!(control.worker(name).info().await.unwrap().status, NodeStatus::Standby);

        listed.generation = Generation::from_u64(u64::MAX);
        drains.mark(&mut listed);
        assert!(listed.status == NodeStatus::Standby && DrainKind::of(&listed.labels).is_some());

        control.worker(name).take_tasks().await.unwrap();
        until("the record is removed", async || drains.get(name).is_none()).await;
    }
}
