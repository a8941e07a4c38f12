//! Operations that submit a batch of programs or containers, and add items to one.

use std::collections::BTreeMap;

use phalanx::OperatorRole::Run;
use phalanx::{Batches, Entropy, SystemEntropy};
use phalanx_batch::internal::{self as batch, Change, ITEM_BYTES_MAX, Items, Request, Response, Start};
use phalanx_jobs::items::{BatchId, Command, Item, Pool};
use phalanx_jobs::wire::ClassId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{find, unexpected};
use crate::api::{ApiOperation, Context, Spec, Text};
use crate::forms::batch::{ITEM_TEXT_BYTES_MAX, Values, parse_command, parse_range, parse_word};
use crate::forms::{ApiError, Size, TimeSpan};

/// An upper bound on the encoded size of a length or a tag.
const OVERHEAD_BYTES: usize = 8;

/// One item: a value, or a list of values.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "an item must be a string or a list of strings")]
pub enum ItemValues {
    One(String),
    Many(Vec<String>),
}

/// The framing of items and results on the standard input and output of a pooled process.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PoolFraming {
    Lines,
    Frames,
}

/// Returns the items in pages that each fit a request, and the number of values of each item, if there is one.
fn pages(range: Option<&str>, items: Vec<ItemValues>) -> Result<(Vec<Items>, Option<usize>), ApiError> {
    match (range, items.is_empty()) {
        (Some(range), true) => return Ok((vec![parse_range(range)?], Some(1))),
        (Some(_), false) => return Err(ApiError::usage("range and items conflict: use only one")),
        (None, _) => {}
    }
    let (mut pages, mut page, mut page_bytes, mut width) = (Vec::new(), Vec::new(), OVERHEAD_BYTES, None);
    for (number, item) in (1_u64..).zip(items) {
        let values = match item {
            ItemValues::One(value) => vec![value],
            ItemValues::Many(values) => values,
        };
        let text_bytes: usize = values.iter().map(String::len).sum();
        let bytes = text_bytes + (values.len() + 1) * OVERHEAD_BYTES;
        let (count, first) = (values.len(), *width.get_or_insert(values.len()));
        if count != first {
            return Err(ApiError::usage(format!(
                "items: item {number} has {count} values, but item 1 has {first}"
            )));
        }
        if text_bytes > ITEM_TEXT_BYTES_MAX || bytes > ITEM_BYTES_MAX {
            let limit = Size(ITEM_TEXT_BYTES_MAX as u64);
            return Err(ApiError::usage(format!(
                "items: item {number} exceeds {limit}: pass a path instead"
            )));
        }
        if page_bytes + bytes > batch::PAGE_BYTES_MAX {
            pages.push(Items::List(std::mem::take(&mut page)));
            page_bytes = OVERHEAD_BYTES;
        }
        page.push(Item { values: values.into_iter().map(Into::into).collect(), file: None });
        page_bytes += bytes;
    }
    pages.extend((!page.is_empty()).then_some(Items::List(page)));
    Ok((pages, width))
}

/// Appends pages of items under keys that follow `key`. Returns the index of the first item, and the number of
/// items that were already added.
async fn add(batches: &Batches, id: BatchId, key: u128, pages: Vec<Items>) -> Result<(u64, u64), ApiError> {
    let (mut start, mut repeated, end) = (None, 0, pages.len() as u128);
    for (offset, items) in (0..).zip(pages) {
        let (key, count, is_last) = (key.wrapping_add(offset), items.count(), offset + 1 == end);
        let response = batches.call(Request::Add { id, key, items, is_last }).await?;
        let Response::Added { first, is_repeated } = response else { return Err(unexpected()) };
        start = start.or(Some(first));
        repeated += if is_repeated { count } else { 0 };
    }
    Ok((start.ok_or_else(unexpected)?, repeated))
}

/// Submit a batch that runs a command once for each item. Responds when the batch is durable.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SubmitBatch {
    /// The program and its arguments, with the placeholders of `phalanx batch run`.
    pub command: Vec<String>,
    /// A name that no other batch has, which makes the request safe to repeat. Defaults to a random one.
    pub name: Option<String>,
    /// The items as an inclusive range, such as 1..100.
    pub range: Option<String>,
    /// The items as a list. All have the same number of values.
    #[serde(default)]
    pub items: Vec<ItemValues>,
    /// The names of the items' values, for placeholders. A queue without items takes one value for each.
    #[serde(default)]
    pub columns: Vec<String>,
    /// Keep the batch open for the route `batch/add`, until it is closed.
    #[serde(default)]
    pub open: bool,
    /// Run each item in a container of this image.
    pub image: Option<String>,
    /// Start the program once for many items, which it reads from standard input.
    pub pool: Option<PoolFraming>,
    /// Additional environment variables. Their values may have placeholders.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The working directory on the worker. By default, each attempt gets a fresh one.
    pub dir: Option<String>,
    /// The resources of each item, such as cores, gpu, and memory in bytes. Defaults to one core.
    #[serde(default)]
    pub needs: BTreeMap<String, f64>,
    /// Only workers that match this selector.
    #[serde(rename = "where")]
    pub selector: Option<String>,
    /// How often a failed item runs again.
    #[serde(default)]
    pub retries: u32,
    /// The time limit of each attempt, such as 10m.
    pub timeout: Option<Text<TimeSpan>>,
    /// The limit on running items in the whole cluster.
    pub max_running: Option<u32>,
    /// The number of failed items at which the batch is aborted.
    pub max_failures: Option<u64>,
    /// A batch with a higher priority gets free resources first.
    #[serde(default)]
    pub priority: i32,
    /// How long a worker may be unreachable before its items run elsewhere. Defaults to 30s.
    pub lost_after: Option<Text<TimeSpan>>,
    /// The data set that stores the outputs. By default, the control nodes store them.
    pub data_set: Option<String>,
    /// Only check that the batch is valid and that a worker could run it.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SubmittedBatch {
    pub name: String,
    /// The batch's ID, or null after a dry run.
    pub id: Option<String>,
    pub items: u64,
    pub warnings: Vec<String>,
}

impl SubmitBatch {
    fn into_spec(self, id: BatchId, values: usize) -> Result<batch::Spec, ApiError> {
        if !self.columns.is_empty() && self.columns.len() != values {
            return Err(ApiError::usage(format!("columns: give one name for each of the {values} values")));
        }
        let class =
            ClassId { name: if self.image.is_some() { "docker" } else { "process" }.into(), version: 1 };
        let shape = Values { count: values, columns: &self.columns, has_files: false, is_open: self.open };
        let variable =
            |(name, value): (String, String)| parse_word(value.as_bytes(), shape).map(|word| (name, word));
        let command = Command {
            words: parse_command(&self.command, shape, self.pool.is_some())?,
            environment: self.env.into_iter().map(variable).collect::<Result<_, _>>()?,
            directory: self.dir,
            pool: self.pool.map(|pool| match pool {
                PoolFraming::Lines => Pool::Lines,
                PoolFraming::Frames => Pool::Frames,
            }),
            image: self.image,
            ..Command::default()
        };
        let name = self.name.unwrap_or_else(|| format!("batch-{:08x}", id.0 >> 32));
        let mut spec = batch::Spec::new(name, class);
        for (name, amount) in self.needs {
            if amount != 0.0 && amount < 0.001 {
                return Err(ApiError::usage(format!("needs: {name} must be 0, or at least 0.001")));
            }
            spec.needs = spec.needs.with(&name, amount);
        }
        Ok(batch::Spec {
            template: postcard::to_extend(&command, Vec::new()).map_err(ApiError::usage)?.into(),
            columns: self.columns,
            values: Some(values),
            selector: self.selector.unwrap_or_default(),
            retries: self.retries,
            timeout: self.timeout.map(|Text(span)| span.0),
            max_running: self.max_running,
            max_failures: self.max_failures,
            priority: self.priority,
            lost_after: self.lost_after.map_or(spec.lost_after, |Text(span)| span.0),
            data_set: self.data_set,
            ..spec
        })
    }
}

impl ApiOperation for SubmitBatch {
    const SPEC: Spec = Spec::post("submit_batch", "batch", Run).in_caller().with_json();
    type Response = SubmittedBatch;

    async fn run(mut self, cx: &Context) -> Result<SubmittedBatch, ApiError> {
        let (mut pages, values) = pages(self.range.as_deref(), std::mem::take(&mut self.items))?;
        if pages.is_empty() && !self.open {
            return Err(ApiError::usage("the batch has no items: give range or items, or set open"));
        }
        let (key, values) = (SystemEntropy::new().bits128(), values.unwrap_or(self.columns.len().max(1)));
        let (id, start, is_dry_run) = (BatchId(key as u64), Start { is_open: self.open }, self.dry_run);
        let (batches, spec) = (cx.batches(), Box::new(self.into_spec(id, values)?));
        let (name, count) = (spec.name.clone(), pages.iter().map(Items::count).sum());
        let items = if pages.is_empty() { Items::List(Vec::new()) } else { pages.remove(0) };
        let request = match is_dry_run {
            true => Request::Check(spec),
            false => Request::Create { id, spec, items, start: pages.is_empty().then_some(start) },
        };
        let Response::Warnings(warnings) = batches.call(request).await? else { return Err(unexpected()) };
        if !is_dry_run && !pages.is_empty() {
            if let Err(error) = add(&batches, id, key, pages).await {
                // Free the name. If that fails too, the batch stays `submitting`, and none of its items runs.
                let _ = batches.call(Request::Change(id, Change::Remove)).await;
                return Err(error);
            }
            batches.call(Request::Change(id, Change::Start(start))).await?;
        }
        Ok(SubmittedBatch { name, id: (!is_dry_run).then(|| id.to_string()), items: count, warnings })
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
        let (pages, values) = pages(self.range.as_deref(), self.items)?;
        values.ok_or_else(|| ApiError::usage("nothing to add: give range or items"))?;
        let batch::Status { id, spec, .. } = find(cx, &self.name).await?;
        if !matches!(&*spec.class.name, "process" | "docker") {
            let class = &spec.class.name;
            return Err(ApiError::usage(format!(
                "the items of class {class} are not text: add them from Rust"
            )));
        }
        let hash = |key: String| blake3::hash(key.as_bytes()).as_bytes().first_chunk().copied();
        let key = self.key.and_then(hash).map(u128::from_le_bytes);
        let count: u64 = pages.iter().map(Items::count).sum();
        let (first, repeated) =
            add(&cx.batches(), id, key.unwrap_or_else(|| SystemEntropy::new().bits128()), pages).await?;
        // Without a key, a repetition is this request's own retry.
        let already_added = if key.is_some() { repeated } else { 0 };
        Ok(AddedItems { name: spec.name, first: first + 1, added: count - already_added, already_added })
    }
}
