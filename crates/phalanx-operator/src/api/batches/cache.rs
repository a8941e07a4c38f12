//! The setting that turns the result cache on, and the operations that inspect and clear it.

use std::convert::Infallible;
use std::str::FromStr;

use phalanx::OperatorRole::Run;
use phalanx_batch::CacheUsage;
use phalanx_batch::internal::CacheSalt;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::form::BatchForm;
use crate::api::{ApiOperation, Context, Method, Spec};
use crate::forms::ApiError;

/// Whether the result cache is on, or a salt, which turns it on.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "cache must be true, false or a string")]
pub enum CacheSetting {
    Switch(bool),
    Salt(String),
}

impl FromStr for CacheSetting {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(match &*text.to_ascii_lowercase() {
            "true" | "yes" | "on" => Self::Switch(true),
            "false" | "no" | "off" | "0" => Self::Switch(false),
            _ => Self::Salt(text.to_owned()),
        })
    }
}

impl CacheSetting {
    /// Returns a step's setting. A new salt of the pipeline also affects the steps that have their own.
    pub(super) fn inherit(pipeline: Option<&Self>, step: Option<Self>) -> Option<Self> {
        match (pipeline, step) {
            (Some(Self::Salt(outer)), Some(Self::Salt(own))) => Some(Self::Salt(format!("{outer}\0{own}"))),
            (Some(Self::Salt(_)), Some(Self::Switch(true))) | (Some(Self::Switch(false)), _) | (_, None) => {
                pipeline.cloned()
            }
            (_, own) => own,
        }
    }
}

impl BatchForm {
    /// Applies `--cache`. The flag's salt adds to that of a batch file.
    pub fn override_cache(&mut self, flag: CacheSetting) {
        let salt = self.cache.take().filter(|it| matches!(it, CacheSetting::Salt(_)));
        self.cache = CacheSetting::inherit(salt.as_ref(), Some(flag));
    }

    /// Returns whether the batch or any step uses the result cache.
    #[must_use]
    pub fn uses_cache(&self) -> bool {
        self.plan().is_ok_and(|steps| steps.iter().any(|(_, step)| step.cache_salt().is_some()))
    }

    pub(super) fn cache_salt(&self) -> Option<CacheSalt> {
        match self.cache.as_ref()? {
            CacheSetting::Switch(is_on) => is_on.then(|| CacheSalt::new("")),
            CacheSetting::Salt(text) => Some(CacheSalt::new(text)),
        }
    }
}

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
