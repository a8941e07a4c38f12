//! The operation that lists a batch's items by number.

use phalanx_commands::results::{Attempt, ItemLister, ItemQuery, ItemState, ListedItem, expiry_warning};
use phalanx_jobs::items::Content;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::views::AttemptView;
use super::{FileProblem, find};
use crate::api::{ApiOperation, Context, Notice, Spec};
use crate::forms::ApiError;

/// An item and its latest attempt. A value is null if there is no attempt, or the value is unknown.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ItemRow {
    /// The item's number, counted from 1.
    pub item: u64,
    /// One of waiting, running, succeeded, failed, cancelled, unknown, and unfinished if the batch ended first.
    pub state: String,
    /// The item's values, if it is a command and the caller may run it.
    pub values: Vec<String>,
    /// Whether the result comes from the cache, so that the item has no attempt.
    #[serde(default)]
    pub cached: bool,
    pub worker: Option<String>,
    pub attempt: Option<u32>,
    pub started: Option<String>,
    pub seconds: Option<f64>,
    pub cpu_seconds: Option<f64>,
    /// The highest measured memory in bytes.
    pub peak_memory: Option<u64>,
    /// Null unless the attempt has failed, or has succeeded with changed settings or raised memory.
    pub settings: Option<super::SettingsView>,
    /// The category of the attempt's failure.
    pub cause: Option<String>,
    /// The standard output of a command that has ended, if it is text of at most 1 KiB and the caller may read it.
    pub output: Option<String>,
}

impl ItemRow {
    fn new(index: u64, state: &str, attempt: Option<AttemptView>) -> Self {
        let row = Self { item: index + 1, state: state.to_owned(), ..Self::default() };
        if attempt.as_ref().is_some_and(|attempt| attempt.cached) {
            return Self { cached: true, ..row };
        }
        let Some(AttemptView { attempt, cause, worker, started, seconds, cpu_seconds, peak_memory, .. }) =
            attempt
        else {
            return row;
        };
        // The scheduler records a lost or cancelled attempt without its times.
        let (started, seconds) = (seconds > 0.0).then_some((started, seconds)).unzip();
        Self {
            worker: Some(worker),
            attempt: Some(attempt),
            started,
            seconds,
            cpu_seconds,
            peak_memory,
            cause,
            ..row
        }
    }

    /// Returns the rows of a lister's next page, or none at the end.
    ///
    /// # Errors
    /// Fails if the batch was removed, or the node is unreachable or too old.
    pub async fn next_page(lister: &mut ItemLister) -> Result<Vec<Self>, ApiError> {
        let items = lister.next_page().await?;
        Ok(items.into_iter().map(|item| Self::of(item, lister.has_text)).collect())
    }

    fn of(ListedItem { index, state, attempt, values }: ListedItem, has_text: bool) -> Self {
        let row = |attempt| Self { values, ..Self::new(index, state.name(), attempt) };
        match &attempt {
            None => row(None),
            Some(Attempt::Running(item, now_ms)) => {
                Self { worker: Some(item.worker.to_string()), ..row(AttemptView::running(item, *now_ms)) }
            }
            Some(Attempt::Recorded(result)) => {
                let output = match &result.end.output {
                    Content::Inline(output) if has_text && result.duration_us > 0 => {
                        String::from_utf8(output.to_vec()).ok()
                    }
                    _ => None,
                };
                Self {
                    output,
                    settings: result.settings().map(Into::into),
                    ..row((result.attempt > 0).then(|| result.into()))
                }
            }
        }
    }
}

/// List a batch's items by number, with their values, states and latest attempts.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBatchItems {
    /// The name or ID of the batch. A step of a pipeline is named PIPELINE:STEP.
    pub name: String,
    /// Only items in these states. Running includes the items of unreachable workers, and failed the cancelled ones.
    #[serde(default)]
    pub state: Vec<String>,
    /// Only items whose latest attempt is on this worker.
    pub worker: Option<String>,
    /// The pagination cursor: only items with a greater number.
    pub after: Option<u64>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

impl ListBatchItems {
    /// Finds the batch, and returns a lister of the selected items.
    ///
    /// # Errors
    /// Fails if a state is invalid, the batch does not exist or is a pipeline, or the node is unreachable.
    pub async fn open(self, cx: &Context) -> Result<ItemLister, ApiError> {
        let parse = |name: &String| ItemState::ALL.into_iter().find(|state| state.name() == name);
        let Some(states) = self.state.iter().map(parse).collect() else {
            let names = ItemState::ALL.map(ItemState::name).join(", ");
            return Err(ApiError::usage(format!("state: expected one of {names}")));
        };

        let first = self.after.unwrap_or(0);
        let query = ItemQuery { states, worker: self.worker, first, limit: self.limit };
        let lister = ItemLister::new(cx.batches(), find(cx, &self.name).await?, query).await?;
        if first < lister.batch.totals.expired().intact_from
            && let Some(warning) = expiry_warning(&lister.batch)
        {
            cx.warn(warning);
        }
        if let Some(problem) = FileProblem::of(cx, &lister.batch).await {
            cx.warn(format!("batch {}: {}", lister.batch.spec.name, problem.describe()));
        }
        Ok(lister)
    }
}

impl ApiOperation for ListBatchItems {
    const SPEC: Spec = Spec::get("list_batch_items", "batch/items").in_caller();
    type Response = Vec<ItemRow>;

    async fn run(self, cx: &Context) -> Result<Vec<ItemRow>, ApiError> {
        let mut lister = self.open(cx).await?;
        let rows = ItemRow::next_page(&mut lister).await?;
        if rows.is_empty() {
            lister.check_complete()?;
        } else if let Err(error) = lister.check_complete() {
            cx.warn(error.to_string());
        }
        cx.notify(Notice::Page { total: None, next: lister.cursor().map(|index| index.to_string()) });
        Ok(rows)
    }
}
