//! Operations on the running items of a batch: reading their output, and cancelling them.

use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx::OperatorRole::{Logs, Run};
use phalanx::{BatchError, NodeId};
use phalanx_base::sorted::SortedSet;
use phalanx_batch::internal::{ALL_ITEMS, RunningItem, RunningItems, Status};
use phalanx_jobs::items::STOP_GRACE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::results::item_index;
use super::views::{AttemptView, BatchView, seconds};
use super::{current, find};
use crate::api::{ApiOperation, Context, Method, Spec};
use crate::forms::ApiError;

/// How long a cancellation waits for the output of its attempts, and how often it looks.
const OUTPUT_WAIT: Duration = Duration::from_secs(3);
const OUTPUT_POLL: Duration = Duration::from_millis(50);

/// Sends the `cancellation` of a batch or of the `selected` items. Then waits until the attempts that it stops have exited
/// and their output can be read, so that a retry does not overlap them.
pub(super) async fn cancel<T>(
    cx: &Context,
    batch: &Status,
    selected: Option<&[u64]>,
    cancellation: BoxFuture<'_, Result<T, BatchError>>,
) -> Result<T, ApiError> {
    let batches = cx.batches();
    let is_selected = |index: &u64| selected.is_none_or(|indexes| indexes.contains(index));
    let mut awaited = Vec::new();
    for part in batch.parts().iter().filter(|part| part.spec.lease.is_none() && part.activity.is_some()) {
        let mut running = batches.running_items(part.id, ALL_ITEMS).await?.items;
        running.retain(|item| is_selected(&item.index));
        for worker in SortedSet::from_iter(running.iter().filter(|it| it.live.is_none()).map(|it| &it.worker))
        {
            cx.warn(format!(
                "items may still run on worker {worker}, which does not respond or is too old to confirm"
            ));
        }
        // A short item may finish before the cancellation reaches it.
        let mean_us = part.totals.busy_us.checked_div(part.totals.computed()).unwrap_or(0).min(1_000_000);
        running.retain(|item| item.live.is_some_and(|it| it.sizes.is_some() && it.age_us > mean_us));
        awaited.extend(running.into_iter().map(|item| (part.id, item)));
    }

    let response = cancellation.await?;

    let exited = async {
        let runs =
            SortedSet::from_iter(awaited.iter().filter_map(|(_, it)| Some((&it.worker, it.live?.run))));
        for worker in SortedSet::from_iter(runs.iter().map(|(worker, _)| *worker)) {
            while let Ok(Some(left)) = batches.worker_items(worker.clone()).await
                && left.iter().any(|(.., live)| runs.contains(&(worker, live.run)))
            {
                sleep(OUTPUT_POLL).await;
            }
        }
    };
    let _ = timeout(STOP_GRACE + OUTPUT_WAIT, exited).await;
    let collected = async {
        for (id, RunningItem { index, .. }) in awaited {
            while batches.stopped_attempts(id, index..index + 1).await.is_ok_and(|found| found.is_empty()) {
                sleep(OUTPUT_POLL).await;
            }
        }
    };
    let _ = timeout(OUTPUT_WAIT, collected).await;
    Ok(response)
}

pub(super) fn item_indexes(batch: &Status, numbers: &[u64]) -> Result<Vec<u64>, ApiError> {
    SortedSet::from_iter(numbers).into_iter().map(|number| item_index(batch, *number)).collect()
}

/// Cancel single items of a batch, which then count as failed. Running ones are stopped.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelBatchItems {
    /// The name or ID of the batch. A step of a pipeline is named PIPELINE:STEP.
    pub name: String,
    /// The numbers of the items, counted from 1.
    pub item: Vec<u64>,
}

impl ApiOperation for CancelBatchItems {
    const SPEC: Spec = Spec::post("cancel_batch_items", "batch/items/cancel", Run).in_caller();
    type Response = BatchView;

    async fn run(self, cx: &Context) -> Result<BatchView, ApiError> {
        let batch = find(cx, &self.name).await?;
        let indexes = item_indexes(&batch, &self.item)?;
        let batches = cx.batches();
        let cancellation = batches.cancel_items(batch.id, indexes.clone(), true, 0);
        let cancelled = cancel(cx, &batch, Some(&indexes), Box::pin(cancellation)).await?;

        let missed = indexes.iter().filter(|index| !cancelled.iter().any(|range| range.contains(index)));
        match missed.map(|index| (index + 1).to_string()).collect::<Vec<_>>().join(", ").as_str() {
            "" => current(cx, &batch).await,
            numbers => Err(ApiError::failed(format!(
                "these items of batch {} were not cancelled, because they or the batch had already ended: {numbers}",
                batch.spec.name
            ))),
        }
    }
}

/// Get the running attempt of an item, with the last 64 KiB of its standard output and standard error.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GetBatchLiveOutput {
    /// The name or ID of the batch. A step of a pipeline is named PIPELINE:STEP.
    pub name: String,
    /// The item's number, counted from 1.
    pub item: u64,
}

/// The running attempt of an item. A value is null if the item does not run, or its worker does not report the value.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(super) struct LiveOutputView {
    /// Whether the item runs, or null if that is unknown.
    pub running: Option<bool>,
    pub attempt: Option<AttemptView>,
    pub output: Option<String>,
    pub log: Option<String>,
}

impl ApiOperation for GetBatchLiveOutput {
    const SPEC: Spec = Spec::new("get_batch_live_output", Method::Get, "batch/live", Logs).in_caller();
    type Response = LiveOutputView;

    async fn run(self, cx: &Context) -> Result<LiveOutputView, ApiError> {
        let (batches, batch) = (cx.batches(), find(cx, &self.name).await?);
        let (id, index) = (batch.id, item_index(&batch, self.item)?);
        // This checks the permission even if the item does not run.
        batches.check_readable(id).await?;
        let RunningItems { mut items, is_known, now_ms, .. } =
            batches.running_items(id, index..index + 1).await?;
        let mut view =
            LiveOutputView { running: is_known.then_some(false), attempt: None, output: None, log: None };
        let Some(item) = items.pop() else { return Ok(view) };
        (view.running, view.attempt) =
            ((!item.is_unreachable).then_some(true), AttemptView::running(&item, now_ms));
        if let Some(pieces) = batches.live_tails(id, item).await? {
            [view.output, view.log] = pieces.map(|piece| Some(String::from_utf8_lossy(&piece).into_owned()));
        }
        Ok(view)
    }
}

/// A batch item that a worker runs.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WorkerItemView {
    pub batch: String,
    /// The item's number, counted from 1.
    pub item: u64,
    pub attempt: u32,
    pub seconds: f64,
    pub cpu_seconds: Option<f64>,
    /// The highest measured memory in bytes.
    pub peak_memory: Option<u64>,
}

/// Returns the items that a worker runs, or `None` if they are unknown.
pub(in crate::api) async fn worker_items(cx: &Context, worker: NodeId) -> Option<Vec<WorkerItemView>> {
    let items = cx.batches().worker_items(worker).await.ok()?;
    let views = items?.into_iter().map(|(batch, index, live)| WorkerItemView {
        batch,
        item: index.saturating_add(1),
        attempt: live.attempt,
        seconds: seconds(live.age_us),
        cpu_seconds: live.usage.cpu_us.map(seconds),
        peak_memory: live.usage.peak_memory,
    });
    Some(views.collect())
}
