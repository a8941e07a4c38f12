//! The operations that inspect and clear the result cache.

use phalanx::OperatorRole::Run;
use phalanx_batch::CacheUsage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{ApiOperation, Context, Method, Spec};
use crate::forms::ApiError;

/// One user's cached results.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CacheView {
    pub owner: String,
    /// The number of entries. A result has one for each week in which it was used.
    pub entries: u64,
    /// The size of all replicas, including files that batches or other entries share.
    pub bytes: u64,
    /// Whether a node has not answered, so that the numbers may be too low.
    pub partial: bool,
}

/// Show the size of the caller's result cache.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListBatchCache {
    /// Show the caches of all users. Needs the role admin.
    pub all: bool,
}

/// Remove the caller's cached results, and return their size. Batches keep their own results.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ClearBatchCache {
    /// Clear the caches of all users. Needs the role admin.
    pub all: bool,
}

fn views(users: Vec<CacheUsage>) -> Vec<CacheView> {
    let views = users.into_iter().map(|it| CacheView {
        owner: it.owner,
        entries: it.entries,
        bytes: it.bytes,
        partial: it.is_partial,
    });
    views.collect()
}

impl ApiOperation for ListBatchCache {
    const SPEC: Spec = Spec::get("list_batch_cache", "batch/cache").in_caller();
    type Response = Vec<CacheView>;

    async fn run(self, cx: &Context) -> Result<Vec<CacheView>, ApiError> {
        Ok(views(cx.batches().cache_usage(self.all).await?))
    }
}

impl ApiOperation for ClearBatchCache {
    const SPEC: Spec = Spec::new("clear_batch_cache", Method::Delete, "batch/cache", Run).in_caller();
    type Response = Vec<CacheView>;

    async fn run(self, cx: &Context) -> Result<Vec<CacheView>, ApiError> {
        Ok(views(cx.batches().clear_cache(self.all).await?))
    }
}
