//! Operations on batches and pipelines.
//!
//! All of them run in the caller, on top of [`Context::batches`]. The node authorizes and audits each request.

mod cache;
mod file;
mod listing;
mod results;
mod running;
mod settings;
mod storage;
mod submit;
mod views;

use std::time::Duration;

use phalanx::OperatorRole::Run;
use phalanx::{BatchError, BatchErrorKind};
use phalanx_batch::internal::{ALL_ITEMS, Change, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use self::cache::{CacheView, ClearBatchCache, ListBatchCache};
pub(super) use self::file::definition;
pub use self::file::{BatchDefinition, ShowBatch};
pub use self::listing::{ItemRow, ListBatchItems};
pub use self::results::{
    GetBatchLogs, GetBatchTimeline, ListBatchResults, OutputReader, attempts, item_index,
};
pub(super) use self::running::worker_items;
pub use self::running::{CancelBatchItems, WorkerItemView};
pub use self::settings::{SettingsForm, SettingsView, amend};
pub use self::storage::{FileProblem, StorageView};
pub use self::submit::{AddBatchItems, AddedItems, SubmitBatch, SubmittedBatch};
pub(super) use self::views::stalled_batches;
pub use self::views::{
    AttemptView, BatchView, FailureView, FileTotals, FileView, ItemView, WarningView, state_name,
};
use super::{ApiOperation, Context, Entry, Method, Notice, Spec, Text};
use crate::forms::{ApiError, Code, TimeSpan};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListBatches>(),
    Entry::of::<DescribeBatch>(),
    Entry::of::<ShowBatch>(),
    Entry::of::<WaitBatch>(),
    Entry::of::<ListBatchItems>(),
    Entry::of::<ListBatchResults>(),
    Entry::of::<GetBatchLogs>(),
    Entry::of::<running::GetBatchLiveOutput>(),
    Entry::of::<GetBatchTimeline>(),
    Entry::of::<SubmitBatch>(),
    Entry::of::<AddBatchItems>(),
    Entry::of::<CloseBatch>(),
    Entry::of::<settings::RetryBatch>(),
    Entry::of::<settings::SetBatch>(),
    Entry::of::<PauseBatch>(),
    Entry::of::<ResumeBatch>(),
    Entry::of::<CancelBatch>(),
    Entry::of::<CancelBatchItems>(),
    Entry::of::<settings::RetryBatchItems>(),
    Entry::of::<RemoveBatch>(),
    Entry::of::<ListBatchCache>(),
    Entry::of::<ClearBatchCache>(),
];

/// The longest wait of one request.
const POLL_MAX: Duration = Duration::from_secs(20);

impl From<BatchError> for ApiError {
    fn from(error: BatchError) -> Self {
        let code = match error.kind() {
            BatchErrorKind::Invalid => Code::Usage,
            BatchErrorKind::NotFound => Code::NotFound,
            BatchErrorKind::Denied => Code::Denied,
            BatchErrorKind::Unavailable => Code::Unreachable,
            _ => Code::Failed,
        };
        Self::new(code, error)
    }
}

/// Returns the batch with this name or ID, after a [`Notice::Stale`] if the node has no quorum.
///
/// # Errors
/// Fails if the batch does not exist, or the node is unreachable.
pub async fn find(cx: &Context, name: &str) -> Result<Status, ApiError> {
    let status = cx.batches().find(name).await.map_err(ApiError::from);
    if status.as_ref().is_err_and(|error| error.code == Code::NotFound)
        && let Ok(schedule) = Box::pin(cx.batches().schedules().describe(name)).await
    {
        let remedy = match schedule.runs.into_iter().filter(|run| run.is_kept).find_map(|run| run.batch) {
            Some(run) => format!("its latest run is the batch {run}"),
            None => format!("start a run with `phalanx schedule run {name}`"),
        };
        return Err(ApiError::new(Code::NotFound, format!("{name} is a schedule, not a batch; {remedy}")));
    }
    let status = status?;
    if status.is_stale {
        cx.notify(Notice::Stale);
    }
    Ok(status)
}

/// List the batches and pipelines, sorted by name.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBatches {
    /// Only batches whose names start with this text.
    pub prefix: Option<String>,
    /// Only batches of this user.
    pub owner: Option<String>,
    /// Only batches that have not finished.
    #[serde(default)]
    pub active: bool,
    /// Only batches that have failed, or have a failed item. With `active`, both kinds.
    #[serde(default)]
    pub failed: bool,
    /// The pagination cursor: only batches whose names sort after this one.
    pub after: Option<String>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

/// Returns the cursor after which the names with this prefix begin.
fn cursor_before(prefix: &str) -> String {
    let mut letters = prefix.chars();
    let previous = letters.next_back().and_then(|last| ('\0'..last).next_back());
    letters.chain(previous.into_iter().flat_map(|letter| [letter, char::MAX])).collect()
}

impl ApiOperation for ListBatches {
    const SPEC: Spec = Spec::get("list_batches", "batches").in_caller();
    type Response = Vec<BatchView>;

    async fn run(self, cx: &Context) -> Result<Vec<BatchView>, ApiError> {
        let (batches, limit) = (cx.batches(), self.limit.unwrap_or(usize::MAX));
        let prefix = self.prefix.unwrap_or_default();
        let mut after = Some(cursor_before(&prefix).max(self.after.unwrap_or_default()));
        let (mut views, mut is_stale) = (Vec::new(), false);
        let has_prefix = |view: &BatchView| view.name.starts_with(&prefix);
        let has_owner = |view: &BatchView| self.owner.as_ref().is_none_or(|owner| *owner == view.owner);
        let has_state = |view: &BatchView| {
            let is_active = self.active && view.finished.is_none();
            let has_failed = self.failed && (view.state == "failed" || view.failed > 0);
            is_active || has_failed || !(self.active || self.failed)
        };

        let mut problems = None;
        while let Some(cursor) = after.filter(|_| views.len() <= limit) {
            let page = batches.list_after(cursor).await?;
            if problems.is_none() && !page.is_empty() {
                problems = Some(storage::known_problems(cx, None).await);
            }

            let problem_of = |batch| problems.as_ref()?.get(&storage::holder_of(batch)).copied();
            let view = |batch| BatchView::from(batch).with_file_problem(problem_of(batch));
            let page: Vec<_> = page.iter().map(view).collect();
            is_stale |= page.iter().any(|view| view.stale);
            after = page.last().filter(|last| has_prefix(last)).map(|last| last.name.clone());
            views.extend(page.into_iter().filter(has_prefix).filter(has_owner).filter(has_state));
        }
        if is_stale {
            cx.notify(Notice::Stale);
        }
        let has_more = views.len() > limit;
        views.truncate(limit);
        cx.notify(Notice::Page {
            total: None,
            next: views.last().filter(|_| has_more).map(|it| it.name.clone()),
        });
        Ok(views)
    }
}

/// Get a batch's progress, its failures by cause, and the reasons why its items wait.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeBatch {
    /// The name or ID of the batch or pipeline. A step is named PIPELINE:STEP.
    pub name: String,
}

impl ApiOperation for DescribeBatch {
    const SPEC: Spec = Spec::get("describe_batch", "batch").in_caller();
    type Response = BatchView;

    async fn run(self, cx: &Context) -> Result<BatchView, ApiError> {
        let batch = find(cx, &self.name).await?;
        let storage = storage::describe(cx, batch.id).await;
        let mut view =
            BatchView::from(&batch).with_file_problem(storage.as_ref().and_then(StorageView::problem));
        view.storage = storage;

        let views = if view.steps.is_empty() { std::slice::from_mut(&mut view) } else { &mut view.steps[..] };
        for (view, part) in views.iter_mut().zip(batch.parts()).filter(|(view, _)| view.running > Some(0)) {
            view.add_running(&cx.batches().running_items(part.id, ALL_ITEMS).await?);
        }
        Ok(view)
    }
}

/// Wait until a batch has finished or the timeout has expired, and get its progress.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitBatch {
    /// The name or ID of the batch or pipeline. A step is named PIPELINE:STEP.
    pub name: String,
    /// The longest wait, such as 5m. Defaults to 20s. Check `state` in the response.
    pub timeout: Option<Text<TimeSpan>>,
}

impl ApiOperation for WaitBatch {
    const SPEC: Spec = Spec::get("wait_batch", "batch/wait").in_caller();
    type Response = BatchView;

    async fn run(self, cx: &Context) -> Result<BatchView, ApiError> {
        let (start, timeout) = (Instant::now(), self.timeout.map_or(POLL_MAX, |Text(span)| span.0));
        let (batches, mut batch) = (cx.batches(), find(cx, &self.name).await?);
        while !batch.is_settled() && start.elapsed() < timeout {
            let wait = timeout.saturating_sub(start.elapsed()).min(POLL_MAX);
            batch = batches.status(batch.id, wait).await?;
        }
        Ok(BatchView::from(&batch).with_file_problem(FileProblem::of(cx, &batch).await))
    }
}

/// Changes a batch, and returns its state afterwards.
async fn apply(cx: &Context, name: &str, change: Change) -> Result<BatchView, ApiError> {
    let batch = find(cx, name).await?;
    let batches = cx.batches();
    let changing = batches.change(batch.id, change);
    match change {
        Change::Cancel => running::cancel(cx, &batch, None, Box::pin(changing)).await?,
        _ => changing.await?,
    }
    current(cx, &batch).await
}

async fn current(cx: &Context, batch: &Status) -> Result<BatchView, ApiError> {
    Ok(BatchView::from(&cx.batches().status(batch.id, Duration::ZERO).await?))
}

/// Declares an operation that applies a [`Change`] to a batch.
macro_rules! change {
    ($(#[$doc:meta])* $operation:ident, $name:literal, $path:literal, $change:expr) => {
        $(#[$doc])*
        #[derive(Debug, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $operation {
            /// The name or ID of the batch or pipeline. A step is named PIPELINE:STEP.
            pub name: String,
        }

        impl ApiOperation for $operation {
            const SPEC: Spec = Spec::post($name, $path, Run).in_caller();
            type Response = BatchView;

            async fn run(self, cx: &Context) -> Result<BatchView, ApiError> {
                apply(cx, &self.name, $change).await
            }
        }
    };
}

change! {
    /// Close an open batch to further items, so that it can finish.
    CloseBatch, "close_batch", "batch/close", Change::Close
}

change! {
    /// Start no further items of a batch. Running items finish.
    PauseBatch, "pause_batch", "batch/pause", Change::Pause
}

change! {
    /// Resume a paused batch.
    ResumeBatch, "resume_batch", "batch/resume", Change::Resume
}

change! {
    /// Stop a batch's running items, and start no further ones. Its results are kept.
    CancelBatch, "cancel_batch", "batch/cancel", Change::Cancel
}

/// Remove a finished batch, with its results and files.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBatch {
    /// The name or ID of the batch or pipeline. A step is named PIPELINE:STEP.
    pub name: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedBatch {
    pub name: String,
    pub removed: bool,
}

impl ApiOperation for RemoveBatch {
    const SPEC: Spec = Spec::new("remove_batch", Method::Delete, "batch", Run).in_caller();
    type Response = RemovedBatch;

    async fn run(self, cx: &Context) -> Result<RemovedBatch, ApiError> {
        let batch = find(cx, &self.name).await?;
        cx.batches().change(batch.id, Change::Remove).await?;
        Ok(RemovedBatch { name: batch.spec.name, removed: true })
    }
}
