//! Operations that read the recorded attempts of a batch.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx::Batches;
use phalanx::OperatorRole::Logs;
use phalanx_base::sorted::SharedSort;
use phalanx_batch::internal::{ALL_ITEMS, Filter, ItemResult, ResultPage, ResultReader, Status, TAIL_BYTES};
use phalanx_commands::results::{check_not_pipeline, expiry_warning};
use phalanx_jobs::items::{ChunkStore, Content};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::find;
use super::views::{AttemptView, ItemView};
use crate::api::{ApiOperation, Context, Method, Notice, Spec};
use crate::forms::{ApiError, Code};

/// The size of the largest log that is read to find its end.
const SCAN_BYTES_MAX: u64 = 16 << 20;

/// The size of the trees of files after which a page of results ends early.
const TREES_BYTES_MAX: u64 = 4 << 20;

/// Returns the latest recorded attempts of the item with this number, oldest first.
///
/// # Errors
/// Fails if the batch has no such item, the caller may not run its class, or the node is unreachable.
pub async fn attempts(batches: &Batches, batch: &Status, number: u64) -> Result<Vec<ItemResult>, ApiError> {
    Ok(batches.attempts(batch, item_index(batch, number)?).await?)
}

/// Returns the index of the item with this number.
///
/// # Errors
/// Fails if the batch has no such item, or is a pipeline.
pub fn item_index(batch: &Status, number: u64) -> Result<u64, ApiError> {
    check_not_pipeline(batch)?;
    if !(1..=batch.items).contains(&number) {
        let (name, count) = (&batch.spec.name, batch.items);
        let message = format!("batch {name} has no item {number}: it has {count}, which are numbered from 1");
        return Err(ApiError::new(Code::NotFound, message));
    }
    Ok(number - 1)
}

/// An item's standard output, standard error or file, of any size.
pub struct OutputReader {
    content: Content,
    store: Arc<dyn ChunkStore>,
}

phalanx_base::opaque_debug!(OutputReader);

impl OutputReader {
    /// Opens the collected `file` of an item's latest attempt, or else its log if `is_log`, or else its output.
    /// The file of a failed attempt needs `is_partial`.
    ///
    /// # Errors
    /// Like [`attempts`], and if no attempt is recorded or the file does not exist.
    pub async fn open(
        cx: &Context,
        name: &str,
        number: u64,
        (file, is_partial): (Option<&str>, bool),
        is_log: bool,
    ) -> Result<Self, ApiError> {
        let (batches, batch) = (cx.batches(), find(cx, name).await?);
        let missing =
            |what| ApiError::new(Code::NotFound, format!("item {number} of batch {name} has {what}"));
        let mut end =
            attempts(&batches, &batch, number).await?.pop().ok_or_else(|| missing("no result yet"))?.end;
        if is_partial {
            end.load_partial_files(&*batches.chunks(batch.id)).await.map_err(ApiError::failed)?;
        }
        let content = match file {
            Some(path) => {
                let store = batches.chunks(batch.id);
                let mut files = end
                    .read_files(&*store)
                    .try_filter(|it| ready(String::from_utf8_lossy(&it.0.path) == path));
                let file = files.try_next().await.map_err(ApiError::failed)?;
                file.ok_or_else(|| missing("no such file: its result lists the files"))?.0.content
            }
            None if is_log => end.log,
            None => end.output,
        };
        Ok(Self { content, store: batches.chunks(batch.id) })
    }

    /// Returns the size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.content.size()
    }

    /// Returns a text that differs for different bytes.
    #[must_use]
    pub fn version(&self) -> String {
        match &self.content {
            Content::Inline(bytes) => blake3::hash(bytes).to_string(),
            Content::Stored { len, hash } => format!("{}-{len}", blake3::Hash::from(*hash)),
        }
    }

    /// Streams the verified bytes at these offsets. The bytes before them are read and discarded.
    pub fn read(self, range: Range<u64>) -> BoxStream<'static, Result<Bytes, ApiError>> {
        let (sender, mut receiver) = mpsc::channel(1);
        // The task owns the store that the stream borrows, and ends once the receiver is dropped.
        drop(tokio::spawn(async move {
            let (mut pieces, mut offset) = (self.content.stream(&*self.store), 0);
            while offset < range.end && !sender.is_closed() {
                let short = || ApiError::failed("the stored output is shorter than its recorded size");
                let piece = pieces.next().await.ok_or_else(short).and_then(|it| it.map_err(ApiError::failed));
                let Ok(piece) = piece else { return drop(sender.send(piece).await) };
                let within = |at: u64| at.saturating_sub(offset).min(piece.len() as u64) as usize;
                let wanted = piece.slice(within(range.start)..within(range.end));
                offset += piece.len() as u64;
                if !wanted.is_empty() && sender.send(Ok(wanted)).await.is_err() {
                    return;
                }
            }
        }));
        stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed()
    }
}

/// List the results of a batch's items, in the order in which they were recorded.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBatchResults {
    /// The name or ID of the batch. A step of a pipeline is named PIPELINE:STEP.
    pub name: String,
    /// Only the items that have failed.
    #[serde(default)]
    pub failed: bool,
    /// The pagination cursor, from the link to the next page.
    pub after: Option<String>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

/// Parses a cursor: a recorded page, and the index and round of the last result that was returned from there on.
fn parse_cursor(text: &str) -> Option<(u64, (u64, u32))> {
    let (page, last) = text.split_once('.')?;
    let (index, round) = last.split_once('.')?;
    Some((page.parse().ok()?, (index.parse().ok()?, round.parse().ok()?)))
}

impl ApiOperation for ListBatchResults {
    const SPEC: Spec = Spec::new("list_batch_results", Method::Get, "batch/results", Logs).in_caller();
    type Response = Vec<ItemView>;

    async fn run(self, cx: &Context) -> Result<Vec<ItemView>, ApiError> {
        let invalid = || ApiError::usage("after: expected the cursor of the previous page");
        let after = self.after.map(|text| parse_cursor(&text).ok_or_else(invalid)).transpose()?;
        let batches = cx.batches();
        let batch = find(cx, &self.name).await?;
        let id = batch.id;
        if after.is_none()
            && let Some(warning) = expiry_warning(&batch)
        {
            cx.warn(warning);
        }

        let filter = if self.failed { Filter::Failed } else { Filter::Final };
        let mut reader = match after {
            Some((cursor, _)) => ResultReader::new(&batches, id, filter, cursor),
            None => ResultReader::retained(&batches, &batch, filter),
        };
        let limit = self.limit.unwrap_or(usize::MAX);
        let mut seen = after.map(|after| after.1);
        let mut rows = Vec::new();
        while rows.len() <= limit
            && let Some(ResultPage { results, cursor, .. }) = reader.next().await?
        {
            // If a retry has superseded the last result, some are repeated, but none is skipped.
            let last =
                seen.take().and_then(|seen| results.iter().position(|it| (it.index, it.round) == seen));
            rows.extend(results.into_iter().skip(last.map_or(0, |last| last + 1)).map(|it| (cursor, it)));
        }

        let mut bytes = 0_u64;
        let full = rows.iter().position(|(_, result)| {
            bytes = bytes.saturating_add(result.end.tree().map_or(0, |tree| tree.size()));
            bytes > TREES_BYTES_MAX && self.limit.is_some()
        });
        let limit = full.map_or(limit, |last| limit.min(last + 1));
        let has_more = rows.len() > limit;
        rows.truncate(limit);
        let last = rows.last().filter(|_| has_more);
        let next = last.map(|(cursor, result)| format!("{cursor}.{}.{}", result.index, result.round));
        cx.notify(Notice::Page { total: None, next });

        let indexes: Vec<u64> = rows.iter().map(|(_, result)| result.index).collect();
        let items = batches.items(id, &indexes).await?;
        let (store, mut views) = (batches.chunks(id), Vec::new());
        for ((_, result), item) in rows.iter().zip(&items) {
            views.push(ItemView::load(result, item, &*store).await.map_err(ApiError::failed)?);
        }
        Ok(views)
    }
}

/// Get the last 20 attempts of an item, each with the last 64 KiB of its standard output and standard error.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetBatchLogs {
    /// The name or ID of the batch. A step of a pipeline is named PIPELINE:STEP.
    pub name: String,
    /// The item's number, counted from 1.
    pub item: u64,
}

impl ApiOperation for GetBatchLogs {
    const SPEC: Spec = Spec::new("get_batch_logs", Method::Get, "batch/logs", Logs).in_caller();
    type Response = Vec<ItemView>;

    async fn run(self, cx: &Context) -> Result<Vec<ItemView>, ApiError> {
        let (batches, batch) = (cx.batches(), find(cx, &self.name).await?);
        let results = attempts(&batches, &batch, self.item).await?;
        let item = batches.items(batch.id, &[self.item - 1]).await?.pop().unwrap_or_default();
        let (store, mut views) = (batches.chunks(batch.id), Vec::new());
        for mut result in results {
            let mut view = ItemView::load(&result, &item, &*store).await.map_err(ApiError::failed)?;
            (view.output_tail, view.log) =
                (tail(&result.end.output, &*store).await?, tail(&result.end.log, &*store).await?);
            if result.end.failure.is_some() {
                result.end.load_partial_files(&*store).await.map_err(ApiError::failed)?;
                view.partial_files =
                    ItemView::load(&result, &item, &*store).await.map_err(ApiError::failed)?.files;
            }
            views.push(view);
        }
        Ok(views)
    }
}

async fn tail(log: &Content, store: &dyn ChunkStore) -> Result<Option<String>, ApiError> {
    if log.size() > SCAN_BYTES_MAX {
        return Ok(None);
    }
    let (mut pieces, mut tail) = (log.stream(store), Vec::new());
    while let Some(piece) = pieces.try_next().await.map_err(ApiError::failed)? {
        tail.extend_from_slice(&piece);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
    }
    Ok(Some(String::from_utf8_lossy(&tail).into_owned()))
}

/// List the latest attempts of a batch or pipeline with their workers and times, oldest first.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetBatchTimeline {
    /// The name or ID of the batch, pipeline or step.
    pub name: String,
    /// The number of attempts. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
    /// Also list up to as many running attempts, with the outcome running.
    #[serde(default)]
    pub running: bool,
}

impl ApiOperation for GetBatchTimeline {
    const SPEC: Spec = Spec::get("get_batch_timeline", "batch/timeline").in_caller();
    type Response = Vec<AttemptView>;

    async fn run(self, cx: &Context) -> Result<Vec<AttemptView>, ApiError> {
        let (batches, batch) = (cx.batches(), find(cx, &self.name).await?);
        let (limit, mut attempts) = (self.limit.unwrap_or(100), Vec::new());
        let mut running = Vec::new();
        for status in batch.parts() {
            let step =
                status.spec.step.as_ref().filter(|_| status.id != batch.id).map(|step| step.name.clone());
            if self.running && status.activity.is_some() {
                let found = batches.running_items(status.id, ALL_ITEMS).await?;
                let views = found.items.iter().filter_map(|item| AttemptView::running(item, found.now_ms));
                running.extend(views.map(|view| AttemptView { step: step.clone(), ..view }));
            }
            attempts.extend(timings(&batches, status, limit).await?.iter().map(|result| {
                let end_ms = result.started_ms.saturating_add(result.duration_us / 1_000);
                (end_ms, AttemptView { step: step.clone(), ..result.into() })
            }));
            attempts.shared_sort_by_key(|(end_ms, _)| *end_ms);
            attempts.drain(..attempts.len().saturating_sub(limit));
        }
        Ok(attempts.into_iter().map(|(_, attempt)| attempt).chain(running.into_iter().take(limit)).collect())
    }
}

/// Returns the last `limit` attempts of a batch, without their contents.
async fn timings(batches: &Batches, batch: &Status, limit: usize) -> Result<Vec<ItemResult>, ApiError> {
    // A page holds one attempt or thousands, so look back further until there are enough.
    let (mut pages, oldest) = (4_u64, batch.totals.expired().pages);
    loop {
        let first = batch.pages.saturating_sub(pages).max(oldest);
        let results =
            ResultReader::new(batches, batch.id, Filter::Timings, first).latest(batch, limit).await?;
        if first == oldest || results.len() >= limit {
            return Ok(results);
        }
        pages = pages.saturating_mul(4);
    }
}
