//! Operations that submit a batch or pipeline of programs or containers, and add items to a batch.

use phalanx::OperatorRole::Run;
use phalanx::{Batches, Entropy, SystemEntropy};
use phalanx_batch::internal::{
    self as batch, Change, Items, Request, Response, Start, StepPlan, plan_pipeline,
};
use phalanx_jobs::items::{BatchId, Item};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::form::{BatchForm, FormError, ItemValues, pages};
use super::{check_names, find, naming_step, unexpected};
use crate::api::{ApiOperation, Context, Spec};
use crate::forms::ApiError;
use crate::forms::batch::range_warning;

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

/// Returns the spec and the pages of items of a batch or step. Without a source, there is one item without values.
fn prepare(
    form: &BatchForm,
    name: String,
    earlier: &[StepPlan],
) -> Result<(batch::Spec, Vec<Items>), FormError> {
    let (mut pages, width) = pages(form.range.as_deref(), form.items.as_deref().unwrap_or_default())?;
    let upstream = earlier.iter().find(|step| form.each.as_ref() == Some(&step.name));
    let (fed_width, fed_columns) = form.fed_values(upstream.map(|step| &step.spec)).unzip();
    let count = match width.or(fed_width) {
        Some(width) => width,
        None if form.open => form.columns.len().max(1),
        None => {
            pages.push(Items::List(vec![Item::default()]));
            0
        }
    };
    if !form.columns.is_empty() && form.columns.len() != count {
        return Err(FormError::new("columns", format!("give one name for each of the {count} values")));
    }
    let columns = fed_columns.as_ref().filter(|_| form.columns.is_empty()).unwrap_or(&form.columns);
    let values = form.values(count, columns, false);
    let words: Vec<&[u8]> = form.command.iter().map(String::as_bytes).collect();
    Ok((form.spec(name, &form.template(&words, values)?, values)?, pages))
}

/// A batch or pipeline that is ready to be sent.
pub(in crate::api) struct Submission {
    id: BatchId,
    /// The batch, or the steps of the pipeline, each with its pages of items.
    parts: Vec<((BatchId, batch::Spec), Vec<Items>)>,
    warnings: Vec<String>,
}

impl Submission {
    /// Validates a form, as far as that is possible without the cluster.
    pub(in crate::api) fn new(form: &BatchForm, id: BatchId, name: &str) -> Result<Self, ApiError> {
        let (mut steps, mut pages, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        for (step, form) in form.plan()? {
            let (spec, items) =
                prepare(&form, name.to_owned(), &steps).map_err(|error| error.in_step(&step))?;
            let range = form.range.as_deref().and_then(range_warning);
            for (key, warning) in [("range", range), ("script", form.script_warning(&spec.columns))] {
                match warning {
                    Some(warning) if form.strict => {
                        return Err(FormError::new(key, warning).in_step(&step).into());
                    }
                    warning => warnings.extend(warning),
                }
            }
            steps.push(StepPlan { name: step, after: form.after, each: form.each, spec });
            pages.push(items);
        }
        let specs: Vec<_> = match form.steps.is_empty() {
            true => steps.into_iter().map(|step| (id, step.spec)).collect(),
            false => plan_pipeline(name, id, steps).map_err(ApiError::usage)?,
        };
        let linked: Vec<_> = specs.iter().map(|(_, spec)| spec).collect();
        for (at, source) in (0..linked.len()).filter_map(|at| Some((at, naming_step(&linked, at)?))) {
            check_names(linked[at], &pages[source], |index| format!("item {}", index + 1))?;
        }
        Ok(Self { id, parts: specs.into_iter().zip(pages).collect(), warnings })
    }

    /// Stores all items, and then applies `start`. Returns the warnings. A dry run only checks the specs.
    pub(in crate::api) async fn send(
        self,
        batches: &Batches,
        mut start: Option<Start>,
        is_dry_run: bool,
    ) -> Result<Vec<String>, ApiError> {
        let (group, mut warnings, mut is_created) = (self.id, self.warnings, false);
        let stored = async {
            for ((id, spec), mut pages) in self.parts {
                let items = if pages.is_empty() { Items::List(Vec::new()) } else { pages.remove(0) };
                let (is_whole, spec) = (id == group && pages.is_empty(), Box::new(spec));
                let request = match is_dry_run {
                    true => Request::Check(spec),
                    false => Request::Create { id, spec, items, start: start.take_if(|_| is_whole) },
                };
                let Response::Warnings(mut new) = batches.call(request).await? else {
                    return Err(unexpected());
                };
                new.retain(|warning| !warnings.contains(warning));
                warnings.append(&mut new);
                is_created = !is_dry_run;
                if is_created && !pages.is_empty() {
                    add(batches, id, 0, pages).await?;
                }
            }
            Ok(())
        };
        if let Err(error) = stored.await {
            if is_created {
                discard(batches, group).await;
            }
            return Err(error);
        }
        if let Some(start) = start.filter(|_| is_created) {
            batches.call(Request::Change(group, Change::Start(start))).await?;
        }
        Ok(warnings)
    }
}

/// Removes a batch or pipeline that has not started. If that fails, it stays `submitting` until it expires.
pub(in crate::api) async fn discard(batches: &Batches, id: BatchId) {
    let _ = batches.call(Request::Change(id, Change::Remove)).await;
}

/// Submit a batch that runs a command once for each item, or a pipeline of such steps. Responds when it is durable.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct SubmitBatch(pub BatchForm);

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
        let id = BatchId(SystemEntropy::new().bits64());
        let name = form.name.clone().unwrap_or_else(|| format!("batch-{:08x}", id.0 >> 32));
        let submission = Submission::new(&form, id, &name)?;
        let counts = submission.parts.iter().flat_map(|(_, pages)| pages).map(Items::count);
        let (items, start) = (counts.fold(0, u64::saturating_add), Start { is_open: form.open });
        let warnings = submission.send(&cx.batches(), Some(start), form.dry_run).await?;
        Ok(SubmittedBatch { name, id: (!form.dry_run).then(|| id.to_string()), items, warnings })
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
        let (pages, values) = pages(self.range.as_deref(), &self.items)?;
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
