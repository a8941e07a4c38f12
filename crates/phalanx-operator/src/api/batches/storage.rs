//! The size and the condition of a batch's stored files.

use phalanx_batch::internal::{StorageRequest, StorageResponse};
use phalanx_jobs::items::BatchId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::Context;

/// The stored files of a batch, or of all steps of a pipeline.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageView {
    /// The size of all replicas, including files that other batches share.
    pub bytes: u64,
    /// The number of nodes that have replicas.
    pub nodes: u32,
    /// The number of nodes that may have replicas, and have not answered.
    pub unanswered: u32,
    pub under_replicated: bool,
    /// Whether a file has no reachable replica, but may have others.
    pub unavailable: bool,
    pub lost: bool,
}

/// Returns `None` if the batch has no stored files, or the control node cannot say.
pub(super) async fn describe(cx: &Context, id: BatchId) -> Option<StorageView> {
    let response = cx.batches().storage(StorageRequest::Describe(id)).await;
    let Ok(Some(StorageResponse::Files(files))) = response else { return None };
    (files.bytes > 0 || files.is_short || files.is_lost).then_some(StorageView {
        bytes: files.bytes,
        nodes: files.nodes,
        unanswered: files.unanswered,
        under_replicated: files.is_short,
        unavailable: files.is_unavailable,
        lost: files.is_lost,
    })
}
