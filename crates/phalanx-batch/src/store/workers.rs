//! Starts the store of a storage worker, and changes the list of those workers.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use phalanx_base::NodeId;
use phalanx_node::internal::{NodeContext, RecordError, Records, Service, StopPhase, Write};
use tokio::time::timeout;

use super::Files;
use super::disk::Inventory;
use super::placement::{Listed, Stage, TABLE, listed, writable};
use super::server::{NoReply, Request, Server, send};
use crate::model::error::BatchError;
use crate::model::feature;
use crate::model::storage::{StorageState, StorageWorker, WorkerChange};

/// How long a connected worker takes to report that it has no store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A storage worker's store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FileServer(pub(super) Server);

/// Lets the control nodes store up to `bytes_max` on this worker.
pub(crate) fn start_store(cx: &mut NodeContext, bytes_max: u64) -> FileServer {
    let server = FileServer(Server::start(cx, Some(bytes_max), Box::new(|| true)));
    cx.add(server.clone());
    server
}

impl Service for FileServer {
    fn stop(&self, phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(self.0.stop(phase))
    }
}

/// Returns whether the local replica lists a node as a storage worker.
#[must_use]
pub fn is_storage_worker(records: &Records, node: &NodeId) -> bool {
    records.get(TABLE, node.as_str()).is_some()
}

pub(super) fn state(worker: &Listed, inventory: Option<&Inventory>) -> StorageState {
    match inventory {
        None => StorageState::Unreachable,
        Some(_) if worker.stage != Stage::Active => StorageState::Retiring,
        Some(inventory) if inventory.is_damaged => StorageState::Damaged,
        Some(inventory) if inventory.has_space => StorageState::Ready,
        Some(_) => StorageState::Full,
    }
}

impl Files {
    /// Returns the workers that get new files, or none if the control nodes do.
    pub(crate) fn storage_workers(&self) -> Vec<NodeId> {
        writable(&self.replicas.network.workers())
    }

    pub(crate) fn raft_group(&self) -> Option<u64> {
        self.state.group()
    }

    pub(crate) async fn describe_workers(&self) -> Vec<StorageWorker> {
        let describe = |(worker, inventory): (Listed, Option<Inventory>)| StorageWorker {
            state: state(&worker, inventory.as_ref()),
            bytes: inventory.map(|it| {
                let sizes = it.holders.values().flatten().map(|(_, usage)| usage.own_bytes);
                (sizes.fold(0, u64::saturating_add), it.bytes_max.unwrap_or(0))
            }),
            node: worker.node,
        };
        let diagnose = |mut worker: StorageWorker| async move {
            if worker.state == StorageState::Unreachable {
                let probe = send(&*self.replicas.network, &worker.node, &Request::Probe);
                if matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Err(NoReply::Unsupported))) {
                    worker.state = StorageState::Unconfigured;
                }
            }
            worker
        };
        join_all(self.director.take_survey().await.into_iter().map(describe).map(diagnose)).await
    }

    pub(crate) async fn change_worker(&self, node: &NodeId, change: WorkerChange) -> Result<(), BatchError> {
        let (records, name) = (&self.director.records, node.as_str());
        let find = || listed(records).into_iter().find(|worker| worker.node == *node);
        if change == WorkerChange::Add {
            self.check_candidate(node).await?;
        }
        let prepare = || {
            let (stage, revision) = find().map(|it| (it.stage, it.revision)).unzip();
            let write = Write::new().if_revision(TABLE, name, revision);
            let new = match (change, stage) {
                (WorkerChange::Add, None | Some(Stage::Retiring)) => Stage::Active,
                (WorkerChange::Retire, Some(Stage::Active)) => Stage::Retiring,
                (WorkerChange::Forget, Some(_)) => return Ok((write.delete(TABLE, name), None)),
                _ => return Ok::<_, RecordError>((Write::new(), stage)),
            };
            Ok((write.put(TABLE, name, vec![new as u8]), Some(new)))
        };
        let stage = records.update(prepare).await.map_err(BatchError::unavailable)?;
        if change == WorkerChange::Add {
            if stage == Some(Stage::Emptying) {
                return Err(BatchError::unavailable(format_args!(
                    "{node} is still deleting its files; retry"
                )));
            }
            // The director repeats this if it fails.
            drop(self.replicas.call(node, &Request::Seal(false)).await);
        }
        Ok(())
    }

    async fn check_candidate(&self, node: &NodeId) -> Result<(), BatchError> {
        self.releases.enable(&feature::STORAGE_WORKERS).await?;
        let problem = match self.director.inventory(node).await {
            None => "it is not connected, or its configuration lacks `store-files`",
            Some(inventory) if inventory.bytes_max.is_none() => "it is a control node",
            Some(_) if self.replicas.is_volatile(node) => "it has no data directory; set `data-dir`",
            Some(_) => return Ok(()),
        };
        Err(BatchError::conflict(format_args!("{node} cannot be a storage worker: {problem}")))
    }
}
