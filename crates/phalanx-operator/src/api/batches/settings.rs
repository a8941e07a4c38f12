//! The operations that retry a batch or change its settings, and the view of an attempt's settings.

use std::collections::BTreeMap;

use phalanx::OperatorRole::Run;
use phalanx::Resources;
use phalanx_batch::internal::{Amendment, AttemptSettings, Patch, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::running::item_indexes;
use super::{BatchView, current, find};
use crate::api::{ApiOperation, Context, Spec, Text};
use crate::forms::{ApiError, TimeSpan, check_memory_need};

// New settings for the attempts that start from now on. A doc comment would replace those of the operations.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SettingsForm {
    /// New amounts for each item, such as cores=2,memory=8GiB. Its other resources stay.
    pub needs: Option<Text<Resources>>,
    /// Only workers that match this selector. A space matches all.
    #[serde(rename = "where")]
    pub selector: Option<String>,
    /// How often a failed item runs again.
    pub retries: Option<u32>,
    /// The minimum time between a failure and the next attempt, such as 1m.
    pub retry_delay: Option<Text<TimeSpan>>,
    /// The bytes up to which an item's memory doubles after an out-of-memory kill, or 0 for no doubling.
    pub max_memory: Option<u64>,
    /// The time limit of each attempt, such as 10m, or 0s for none.
    pub timeout: Option<Text<TimeSpan>>,
    /// The limit on running items in the whole cluster, or 0 for none.
    pub max_running: Option<u32>,
    /// The number of failed items at which the batch is aborted, or 0 for no limit.
    pub max_failures: Option<u64>,
    /// A batch with a higher priority gets free resources first.
    pub priority: Option<i32>,
    /// How long a worker may be unreachable before its items run elsewhere.
    pub lost_after: Option<Text<TimeSpan>>,
    /// How long to keep the finished batch, and each result of an open queue.
    pub retention: Option<Text<TimeSpan>>,
}

impl SettingsForm {
    /// Builds the amendment of a batch. `retry` has the numbers of the items to retry, or none for all failures.
    ///
    /// # Errors
    /// Fails for an invalid amount or item, and if the status is stale.
    pub fn amendment(self, batch: &Status, retry: Option<&[u64]>) -> Result<Amendment, ApiError> {
        let duration = |span: Option<Text<TimeSpan>>| span.map(|Text(span)| span.0);
        let patch = Patch {
            needs: self.needs.unwrap_or_default().0,
            selector: self.selector.map(|selector| selector.trim().to_owned()),
            retries: self.retries,
            retry_delay: duration(self.retry_delay),
            max_memory: self.max_memory,
            timeout: duration(self.timeout),
            max_running: self.max_running,
            max_failures: self.max_failures,
            priority: self.priority,
            retention: duration(self.retention),
            lost_after: duration(self.lost_after),
            uploads: None,
        };
        check_memory_need(&patch.needs).map_err(ApiError::usage)?;
        Ok(Amendment::new(batch, patch, retry.map(|numbers| item_indexes(batch, numbers)).transpose()?)?)
    }

    async fn send(self, cx: &Context, name: &str, retry: Option<&[u64]>) -> Result<BatchView, ApiError> {
        let batch = find(cx, name).await?;
        amend(cx, &batch, self.amendment(&batch, retry)?).await
    }
}

/// Sends an amendment, and returns the batch's state afterwards.
///
/// # Errors
/// Fails if the amendment is empty, or the cluster refuses it.
pub async fn amend(cx: &Context, batch: &Status, amendment: Amendment) -> Result<BatchView, ApiError> {
    if amendment.patch == Patch::default() && amendment.retry.is_none() {
        return Err(ApiError::usage("nothing to change: give a setting, such as the priority"));
    }

    for warning in cx.batches().amend(batch.id, amendment).await? {
        cx.warn(warning);
    }
    current(cx, batch).await
}

/// Run a batch's failed items and the steps that depend on them again, and continue it if it was cancelled
/// or aborted. Items whose files are lost run again too. In a pipeline, new settings apply to the steps with failed items.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryBatch {
    /// The name or ID of the batch or pipeline. A step is named PIPELINE:STEP.
    name: String,
    #[serde(flatten)]
    settings: SettingsForm,
}

impl ApiOperation for RetryBatch {
    const SPEC: Spec = Spec::post("retry_batch", "batch/retry", Run).in_caller();
    type Response = BatchView;

    async fn run(self, cx: &Context) -> Result<BatchView, ApiError> {
        self.settings.send(cx, &self.name, Some(&[])).await
    }
}

/// Run single failed or cancelled items of a batch again. Its other failures stay.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RetryBatchItems {
    /// The name or ID of the batch. A step of a pipeline is named PIPELINE:STEP.
    name: String,
    /// The numbers of the items, counted from 1.
    item: Vec<u64>,
    #[serde(flatten)]
    settings: SettingsForm,
}

impl ApiOperation for RetryBatchItems {
    const SPEC: Spec = Spec::post("retry_batch_items", "batch/items/retry", Run).in_caller();
    type Response = BatchView;

    async fn run(self, cx: &Context) -> Result<BatchView, ApiError> {
        self.settings.send(cx, &self.name, (!self.item.is_empty()).then_some(&self.item)).await
    }
}

/// Change the settings of a batch, or of a pipeline's steps that have not succeeded. Running items are not affected.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SetBatch {
    /// The name or ID of the batch or pipeline. A step is named PIPELINE:STEP.
    name: String,
    #[serde(flatten)]
    settings: SettingsForm,
}

impl ApiOperation for SetBatch {
    const SPEC: Spec = Spec::post("set_batch", "batch/set", Run).in_caller();
    type Response = BatchView;

    async fn run(self, cx: &Context) -> Result<BatchView, ApiError> {
        self.settings.send(cx, &self.name, None).await
    }
}

/// The settings with which an attempt ran.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SettingsView {
    /// The number of times that the batch's settings had been changed.
    pub revision: u32,
    /// The revision that last changed the uploads, or 0 for the submitted ones.
    pub uploads_revision: u32,
    /// The reserved resources. Memory is in bytes.
    pub needs: BTreeMap<String, f64>,
    pub timeout: Option<String>,
    pub selector: Option<String>,
    /// The same as text for people.
    pub summary: String,
}

impl From<AttemptSettings> for SettingsView {
    fn from(
        AttemptSettings { revision, uploads_revision, needs, timeout, selector }: AttemptSettings,
    ) -> Self {
        let timeout = timeout.map(|timeout| TimeSpan(timeout).to_string());
        let selector = Some(selector).filter(|selector| !selector.is_empty());
        let mut parts = vec![needs.to_string().replace(',', ", ")];
        parts.extend(timeout.iter().map(|timeout| format!("timeout {timeout}")));
        parts.extend(selector.iter().map(|selector| format!("where {selector}")));
        parts.extend((uploads_revision > 0).then(|| format!("uploads of revision {uploads_revision}")));
        let needs = needs.iter().map(|(name, amount)| (name.to_owned(), amount)).collect();
        Self { revision, uploads_revision, needs, timeout, selector, summary: parts.join(", ") }
    }
}
