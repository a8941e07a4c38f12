//! Operations that submit a batch or pipeline of programs or containers, and add items to a batch.

use phalanx::OperatorRole::Run;
use phalanx_commands::form::{BatchForm, ItemValues};
use phalanx_commands::server::{Submitted, add_items, submit_batch};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::find;
use crate::api::{ApiOperation, Context, Spec};
use crate::forms::ApiError;

/// Submit a batch that runs a command once for each item, or a pipeline of such steps. Responds when it is durable.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct SubmitBatch(pub BatchForm);

phalanx_base::opaque_debug!(SubmitBatch);

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SubmittedBatch {
    pub name: String,
    /// The ID of the batch or pipeline, or null after a dry run.
    pub id: Option<String>,
    /// The number of items, without those that steps get from other steps.
    pub items: u64,
    pub warnings: Vec<String>,
}

impl ApiOperation for SubmitBatch {
    const SPEC: Spec = Spec::post("submit_batch", "batch", Run).in_caller().with_json();
    type Response = SubmittedBatch;

    async fn run(self, cx: &Context) -> Result<SubmittedBatch, ApiError> {
        let Self(form) = self;
        if form.every.is_some() {
            return Err(ApiError::usage(
                "every: this route runs a batch once: send a schedule to PUT schedule",
            ));
        }
        if form.steps.is_empty() && !form.has_source() && !form.open {
            return Err(ApiError::usage(
                "the batch has no items: give range, items or at least one step, or set open",
            ));
        }

        let (Submitted { name, id, items }, warnings) = submit_batch(cx.batches(), form).await?;
        Ok(SubmittedBatch { name, id: id.map(|id| id.to_string()), items, warnings })
    }
}

/// Add items to an open batch of programs or containers.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddBatchItems {
    /// The name or ID of the batch.
    pub name: String,
    /// The items as an inclusive range, such as 1..100.
    pub range: Option<String>,
    /// The items as a list.
    #[serde(default)]
    pub items: Vec<ItemValues>,
    /// An idempotency key. A repeated request with the same key adds nothing, or completes a partial one.
    /// Other items under the same key are a conflict.
    pub key: Option<String>,
}

phalanx_base::opaque_debug!(AddBatchItems);

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AddedItems {
    pub name: String,
    /// The number of the request's first item, counted from 1.
    pub first: u64,
    pub added: u64,
    /// The items that an earlier request with the same key had added.
    pub already_added: u64,
}

impl ApiOperation for AddBatchItems {
    const SPEC: Spec = Spec::post("add_batch_items", "batch/add", Run).in_caller().with_json();
    type Response = AddedItems;

    async fn run(self, cx: &Context) -> Result<AddedItems, ApiError> {
        match (&self.range, self.items.is_empty()) {
            (None, true) => return Err(ApiError::usage("nothing to add: give range or items")),
            (Some(_), false) => return Err(ApiError::usage("range and items conflict: use only one")),
            _ => {}
        }

        let queue = find(cx, &self.name).await?;
        let name = queue.spec.name.clone();
        let (written, warnings) = add_items(cx.batches(), queue, self.range, self.items, self.key).await?;
        warnings.into_iter().for_each(|warning| cx.warn(warning));
        Ok(AddedItems {
            name,
            first: written.first.unwrap_or_default() + 1,
            added: written.items - written.repeated,
            already_added: written.repeated,
        })
    }
}
