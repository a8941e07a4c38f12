//! Lists a batch's items by number, in bounded memory.
//!
//! Results are recorded in any order. So the list is read in windows, each of which is one pass over the pages.

use phalanx::{BatchErrorKind, Batches};
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::{Filter, ItemResult, Request, RunningItem, Status};
use phalanx_jobs::items::Content;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::find;
use super::results::{check_not_pipeline, expiry_warning, items, page};
use super::running::{running_items, stopped_attempts};
use super::views::AttemptView;
use crate::api::{ApiOperation, Context, Notice, Spec};
use crate::forms::{ApiError, Code};

/// The states of an item.
pub const ITEM_STATES: [&str; 7] =
    ["waiting", "running", "succeeded", "failed", "cancelled", "unfinished", "unknown"];

/// The limits on the items with attempts in a window, and on the rows of a page.
const WINDOW_MAX: usize = 32 << 10;
const PAGE_MAX: usize = 1_000;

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

    fn running(item: &RunningItem, now_ms: u64) -> Self {
        let state = if item.is_unreachable { "unknown" } else { "running" };
        Self {
            worker: Some(item.worker.to_string()),
            ..Self::new(item.index, state, AttemptView::running(item, now_ms))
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
    fn wants(&self, state: &str) -> bool {
        self.state.is_empty() || self.state.iter().any(|wanted| wanted == state)
    }

    fn matches(&self, row: &ItemRow) -> bool {
        let wider = match row.state.as_str() {
            "cancelled" => "failed",
            "unknown" if row.worker.is_some() => "running",
            same => same,
        };
        (self.wants(&row.state) || self.wants(wider)) && (self.worker.is_none() || self.worker == row.worker)
    }

    fn wants_only(&self, states: &[&str]) -> bool {
        ITEM_STATES.iter().all(|state| states.contains(state) || !self.wants(state))
    }
}

impl ApiOperation for ListBatchItems {
    const SPEC: Spec = Spec::get("list_batch_items", "batch/items").in_caller();
    type Response = Vec<ItemRow>;

    async fn run(self, cx: &Context) -> Result<Vec<ItemRow>, ApiError> {
        let mut lister = ItemLister::open(cx, self).await?;
        let rows = lister.next_page().await?;
        if rows.is_empty() {
            lister.check_complete()?;
        } else if let Err(error) = lister.check_complete() {
            cx.warn(error.message);
        }
        cx.notify(Notice::Page {
            total: None,
            next: (lister.next < lister.batch.items).then(|| lister.next.to_string()),
        });
        Ok(rows)
    }
}

/// A reader of the rows that a [`ListBatchItems`] selects.
pub struct ItemLister {
    pub batch: Status,
    batches: Batches,
    query: ListBatchItems,
    /// Whether the items are commands whose output the caller may read.
    has_text: bool,
    /// The index of the next row, and the end of the window.
    next: u64,
    end: u64,
    /// The items of the window that have attempts, and the state of the others.
    window: SortedMap<u64, ItemRow>,
    idle_state: &'static str,
    is_complete: bool,
}

impl ItemLister {
    /// Finds the batch.
    ///
    /// # Errors
    /// Fails if a state is invalid, the batch does not exist or is a pipeline, or the node is unreachable.
    pub async fn open(cx: &Context, query: ListBatchItems) -> Result<Self, ApiError> {
        if query.state.iter().any(|state| !ITEM_STATES.contains(&state.as_str())) {
            return Err(ApiError::usage(format!("state: expected one of {}", ITEM_STATES.join(", "))));
        }
        let batch = find(cx, &query.name).await?;
        let skips_expired = query.after.unwrap_or(0) < batch.totals.expired().intact_from;
        let lister = Self::new(cx.batches(), batch, query).await?;
        expiry_warning(&lister.batch).filter(|_| skips_expired).into_iter().for_each(|text| cx.warn(text));
        Ok(lister)
    }

    /// Lists the items of `batch`, whatever name the query has.
    pub(crate) async fn new(
        batches: Batches,
        batch: Status,
        query: ListBatchItems,
    ) -> Result<Self, ApiError> {
        check_not_pipeline(&batch)?;
        let next = query.after.unwrap_or(0).max(batch.totals.expired().items);
        let has_text = match batches.call(Request::Items(batch.id, Vec::new())).await {
            Err(error) if error.kind() == BatchErrorKind::Denied => false,
            response => response.map(|_| matches!(&*batch.spec.class.name, "process" | "docker"))?,
        };
        let window = SortedMap::new();
        Ok(Self {
            batch,
            batches,
            query,
            has_text,
            next,
            end: next,
            window,
            idle_state: "",
            is_complete: true,
        })
    }

    /// Checks that the filter has not hidden items because their state is unknown.
    ///
    /// # Errors
    /// Fails if the rows so far may be incomplete.
    pub fn check_complete(&self) -> Result<(), ApiError> {
        let message = "some running items may be unknown: the batch's scheduler does not respond, still waits for \
                       workers, or is too old to list them";
        if self.is_complete { Ok(()) } else { Err(ApiError::new(Code::Unreachable, message)) }
    }

    /// Returns the next rows, or none at the end.
    ///
    /// # Errors
    /// Fails if the batch was removed, or the node is unreachable or too old.
    pub async fn next_page(&mut self) -> Result<Vec<ItemRow>, ApiError> {
        let (mut rows, count) = (Vec::new(), self.query.limit.unwrap_or(PAGE_MAX).min(PAGE_MAX));
        while rows.len() < count && self.next < self.batch.items {
            if self.next == self.end {
                self.load_window().await?;
            }
            let idle = || ItemRow::new(self.next, self.idle_state, None);
            let (has_attempt, row) =
                self.window.remove(&self.next).map_or_else(|| (false, idle()), |row| (true, row));
            self.next += 1;
            if self.query.matches(&row) {
                rows.push(row);
            } else if !has_attempt {
                self.next = self.window.keys().next().copied().unwrap_or(self.end);
            }
        }
        self.query.limit = self.query.limit.map(|limit| limit - rows.len());
        let indexes: Vec<u64> = rows.iter().filter(|_| self.has_text).map(|row| row.item - 1).collect();
        for (row, item) in rows.iter_mut().zip(items(&self.batches, self.batch.id, &indexes).await?) {
            row.values =
                item.values.iter().map(|value| String::from_utf8_lossy(value).into_owned()).collect();
        }
        Ok(rows)
    }

    async fn load_window(&mut self) -> Result<(), ApiError> {
        let (id, first, query) = (self.batch.id, self.next, &self.query);
        let (only_running, only_failed) =
            (query.wants_only(&["running"]), query.wants_only(&["failed", "cancelled"]));
        let is_dense = query.state.is_empty() && query.worker.is_none();
        let size = query.limit.filter(|_| is_dense).unwrap_or(WINDOW_MAX).min(WINDOW_MAX);
        self.end = if is_dense { self.batch.items.min(first + size as u64) } else { self.batch.items };
        let expired = self.batch.totals.expired();
        // Below that index, an item without a retained attempt may have had a result.
        let is_doubtful = first < expired.intact_from;
        self.end = if is_doubtful { self.end.min(expired.intact_from) } else { self.end };
        // The results are read last, so that an item that ends meanwhile is not taken for waiting.
        let running = running_items(&self.batches, id, first..self.end).await?;
        self.is_complete &=
            running.is_known || is_dense || !(query.wants("running") || query.wants("waiting"));
        self.idle_state = match (self.batch.state.is_finished(), running.is_known) {
            _ if is_doubtful => "unknown",
            (true, _) => "unfinished",
            (false, true) => "waiting",
            (false, false) => "unknown",
        };
        self.window =
            running.items.iter().map(|it| (it.index, ItemRow::running(it, running.now_ms))).collect();
        let mut next = (!only_running).then_some(expired.pages);
        while let Some(cursor) = next {
            let filter = Filter::Summaries { first, end: self.end, only_failed };
            let (results, after) = page(&self.batches, id, cursor, filter).await?;
            results.iter().for_each(|result| self.add(result));
            while self.window.len() > size
                && let Some((index, _)) = self.window.pop_last()
            {
                self.end = index;
            }
            next = after;
        }
        if !only_running && self.batch.state.is_finished() {
            stopped_attempts(&self.batches, id, first..self.end).await?.iter().for_each(|it| self.add(it));
        }
        Ok(())
    }

    fn add(&mut self, result: &ItemResult) {
        let is_superseded = |row: &ItemRow| row.state != self.idle_state;
        let state = match (&result.end.failure, result.is_final) {
            (_, false) if self.window.get(&result.index).is_some_and(is_superseded) => return,
            (None, _) => "succeeded",
            _ if result.is_cancelled() => "cancelled",
            (_, true) => "failed",
            (_, false) => self.idle_state,
        };
        let has_run = result.duration_us > 0;
        let mut row = ItemRow::new(result.index, state, (result.attempt > 0).then(|| result.into()));
        if let (Content::Inline(output), true) = (&result.end.output, self.has_text && has_run) {
            row.output = String::from_utf8(output.to_vec()).ok();
        }
        row.settings = result.settings().map(Into::into);
        self.window.insert(result.index, row);
    }
}
