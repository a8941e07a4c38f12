//! Operations on the workers that store the files of batches.

use phalanx::NodeId;
use phalanx::OperatorRole::Admin;
use phalanx_batch::internal::{StorageRequest, StorageResponse, WorkerChange, is_storage_worker};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::AskError;
use crate::api::{ApiOperation, Context, Spec, Text};
use crate::forms::{ApiError, Code};

/// List the workers that store the files of batches.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListStorageWorkers {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageWorkers {
    /// Whether new files go to these workers, which takes three that are not retiring.
    pub in_use: bool,
    pub workers: Vec<StorageWorkerView>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageWorkerView {
    pub node: String,
    /// One of ready, full, damaged, retiring, unconfigured and unreachable.
    pub state: String,
    pub bytes: Option<u64>,
    /// The worker's `store-files`.
    pub bytes_max: Option<u64>,
}

impl ApiOperation for ListStorageWorkers {
    const SPEC: Spec = Spec::get("list_storage_workers", "nodes/storage");
    type Response = StorageWorkers;

    async fn run(self, cx: &Context) -> Result<StorageWorkers, ApiError> {
        let response = cx.batches().storage(StorageRequest::Workers).await?;
        let Some(StorageResponse::Workers(workers, in_use)) = response else {
            return Err(AskError::Unexpected.into());
        };
        let workers = workers.into_iter().map(|worker| {
            let (bytes, bytes_max) = worker.bytes.unzip();
            StorageWorkerView {
                node: worker.node.to_string(),
                state: worker.state.name().to_owned(),
                bytes,
                bytes_max,
            }
        });
        Ok(StorageWorkers { in_use, workers: workers.collect() })
    }
}

/// Let a worker that sets `store-files` store, and therefore read, the files of all batches.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoreOnNode {
    /// The name of the worker.
    pub name: Text<NodeId>,
    /// Start moving the worker's files to other nodes instead. It then leaves the list.
    #[serde(default)]
    pub retire: bool,
}

impl ApiOperation for StoreOnNode {
    const SPEC: Spec = Spec::post("store_on_node", "node/store", Admin).about("name");
    type Response = StorageWorkers;

    async fn run(self, cx: &Context) -> Result<StorageWorkers, ApiError> {
        let (name, control) = (&self.name.0, cx.control()?);
        control.records().catch_up().await?;
        if self.retire && !is_listed(cx, name) {
            return Err(ApiError::new(Code::NotFound, format!("{name} is not a storage worker")));
        }
        if !self.retire {
            cx.node(name.clone()).await?;
        }
        if !self.retire && control.machines().list().contains(name) {
            return Err(ApiError::failed(format!(
                "{name} cannot be a storage worker: the provisioner stops it when it is idle"
            )));
        }
        change(cx, name, if self.retire { WorkerChange::Retire } else { WorkerChange::Add }).await?;
        ListStorageWorkers {}.run(cx).await
    }
}

/// Returns whether this node's replica lists a storage worker.
pub(crate) fn is_listed(cx: &Context, node: &NodeId) -> bool {
    cx.control().is_ok_and(|control| is_storage_worker(control.records(), node))
}

/// Returns the warning that a drain retires a storage worker, if the node is one.
pub(super) fn retirement_warning(cx: &Context, node: &NodeId) -> Option<String> {
    is_listed(cx, node).then(|| {
        format!(
            "{node} stops being a storage worker until you run `phalanx node store {node}`; if only two others \
             remain, their files have two copies instead of three"
        )
    })
}

/// Changes the list as a part of an operation that is authorized and audited already.
pub(crate) async fn change(cx: &Context, node: &NodeId, change: WorkerChange) -> Result<(), ApiError> {
    cx.control()?.batches().storage(StorageRequest::Change(node.clone(), change)).await?;
    Ok(())
}
