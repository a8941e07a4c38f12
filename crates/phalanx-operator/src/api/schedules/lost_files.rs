//! Finds the schedules whose captured files are lost, as they are after a snapshot is restored.

use futures_util::{StreamExt, stream};
use phalanx_batch::internal::{StorageRequest, StorageResponse};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{ApiOperation, Context, Spec};
use crate::forms::ApiError;

/// The number of schedules that are checked concurrently.
const CONCURRENCY_MAX: usize = 8;

/// List the names of the schedules whose uploads or input files are lost.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct ListSchedulesWithLostFiles {}

impl ApiOperation for ListSchedulesWithLostFiles {
    const SPEC: Spec = Spec::get("list_schedules_with_lost_files", "schedules/lost-files");
    type Response = Vec<String>;

    async fn run(self, cx: &Context) -> Result<Vec<String>, ApiError> {
        // The caller may lack the permission to read the files, and gets only the names.
        let batches = cx.control()?.batches();
        let checks = stream::iter(batches.schedules().list().await?).map(move |status| {
            let batches = batches.clone();
            async move {
                let described = batches.storage(StorageRequest::Describe(status.template)).await;
                let is_lost = matches!(described, Ok(Some(StorageResponse::Files(files))) if files.is_lost);
                is_lost.then_some(status.schedule.name)
            }
        });
        Ok(checks.buffered(CONCURRENCY_MAX).filter_map(std::future::ready).collect().await)
    }
}
