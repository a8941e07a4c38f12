//! The pages of items and results. They are stored in the cluster state while there is space, and then as chunks.

use std::ops::Range;

use bytes::Bytes;
use phalanx_consensus::Transaction;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, Content, ItemEnd, ItemWarning};
use serde::Serialize;

use super::archive::Series;
use super::layout::{
    ADDITION_BYTES, CHECKPOINT, KEY_BYTES, Node, PROGRESS, RESULTS, Recorded, ResultPage, Stored, child_key,
    damaged, decode, encode, numbered_key,
};
use super::{Catalog, Commit};
use crate::model::backend::Filter;
use crate::model::entry::{Header, Progress};
use crate::model::error::BatchError;
use crate::model::feature;
use crate::model::options::{AwaitsClass, FinalCheck};
use crate::model::pipeline::step_id;
use crate::model::{ItemResult, Items, PAGE_BYTES_MAX, encoded_len};

/// The space in the cluster state above which a batch's pages are stored as chunks.
const BATCH_BYTES_MAX: u64 = 16 << 20;

/// The space for pages and a checkpoint in one transaction, which has at most 1 MiB.
const TRANSACTION_BYTES_MAX: u64 = 896 << 10;

/// The size up to which a page takes about as much space as the reference to a chunk.
const TINY_BYTES_MAX: usize = 128;

/// The limits on the number of pages of results that one request visits, and on their size.
const SCAN_MAX: (u64, u64) = (2_048, 4 << 20);

impl Catalog {
    /// Returns the size of the batches in the cluster state, and their limit.
    pub(crate) fn state_usage(&self) -> (u64, u64) {
        let used = self.0.cache.contents.borrow().bytes;
        (used, used + self.free_bytes())
    }

    /// Returns the space that batches may still take in the cluster state. They leave half of the quota to the rest.
    pub(super) fn free_bytes(&self) -> u64 {
        let (used, status) = (self.0.cache.contents.borrow().bytes, self.0.state.local_status());
        (status.quota / 2).saturating_sub(used).min(status.quota.saturating_sub(status.bytes))
    }

    /// Returns the space in the cluster state for further pages of a batch. They leave a quarter of the quota to new batches.
    pub(super) fn page_space(&self, stored: &Stored) -> u64 {
        let free = self.free_bytes().saturating_sub(self.0.state.local_status().quota / 4);

        // Each pushed item has a key until it expires. Those must not push a queue's small pages into chunks, which are slower.
        let keys = match stored.root.spec.has::<AwaitsClass>() {
            true => stored.settings.items.saturating_sub(stored.archive.floors[Series::Items as usize]),
            false => 0,
        };
        let limit = BATCH_BYTES_MAX + keys * ADDITION_BYTES;
        limit.saturating_sub(stored.bytes()).min(free).min(TRANSACTION_BYTES_MAX)
    }

    /// Returns `bytes` inline if they fit into `space`, which shrinks. Otherwise stores them durably as chunks.
    pub(super) async fn place(
        &self,
        id: BatchId,
        stored: &Stored,
        bytes: Bytes,
        space: &mut u64,
    ) -> Result<Content, BatchError> {
        let len = bytes.len() as u64;
        if len + KEY_BYTES <= *space || bytes.len() <= TINY_BYTES_MAX {
            *space = space.saturating_sub(len + KEY_BYTES);
            return Ok(Content::Inline(bytes));
        }
        let (files, set) = (&self.0.files, stored.root.spec.data_set.as_deref());
        let id = stored.root.spec.group_id(id);
        if bytes.len() > CHUNK_BYTES {
            return Content::write(&*files.store(id, set), &bytes).await.map_err(BatchError::unavailable);
        }
        let hash = blake3::hash(&bytes).into();
        files.put(id, set, bytes).await.map(|()| Content::Stored { len, hash })
    }

    pub(super) async fn fetch(&self, id: BatchId, content: Content) -> Result<Bytes, BatchError> {
        let (len, hash) = match content {
            Content::Inline(bytes) => return Ok(bytes),
            Content::Stored { len, hash } => (len, hash),
        };
        let stored = self.get(id)?;
        let (files, set) = (&self.0.files, stored.root.spec.data_set.as_deref());
        let id = stored.root.spec.group_id(id);
        if len > CHUNK_BYTES as u64 {
            return content.read(&*files.store(id, set)).await.map_err(BatchError::unavailable);
        }
        // Unlike a `ChunkStore`, this reports a lost chunk as an error that is not worth retrying.
        let chunk = files.get(id, set, hash).await?;
        (blake3::hash(&chunk) == hash).then_some(chunk).ok_or_else(damaged)
    }

    /// Adds a commit's pages, checkpoint and progress to a transaction. Also returns the new number of pages.
    pub(super) async fn write_results(
        &self,
        id: BatchId,
        stored: &Stored,
        commit: &Commit,
        mut transaction: Transaction,
    ) -> Result<(Transaction, u64), BatchError> {
        let Recorded { progress: Progress { mut pages, .. }, mut bytes, mut checkpoint_bytes } =
            stored.recorded;
        let mut space = self.page_space(stored);
        for results in paginate(&commit.results) {
            let indexes = results.iter().map(|result| result.index);
            let indexes = (indexes.clone().min().unwrap_or(0), indexes.max().unwrap_or(0));
            let has_failures = results.iter().any(|result| result.end.failure.is_some());
            let results = self.place(id, stored, encode(results), &mut space).await?;
            let page = encode(&ResultPage { indexes, has_failures, results });
            bytes += page.len() as u64 + KEY_BYTES;
            transaction = transaction.put(numbered_key(id, RESULTS, pages), page);
            pages += 1;
        }
        if let Some(checkpoint) = commit.checkpoint.clone() {
            let checkpoint = encode(&(self.place(id, stored, checkpoint, &mut space).await?, pages));
            checkpoint_bytes = checkpoint.len() as u64 + KEY_BYTES;
            transaction = transaction.put(child_key(id, CHECKPOINT), checkpoint);
        }
        let updated_ms = match commit.results.is_empty() {
            true => stored.entry.progress.updated_ms,
            false => self.0.clock.unix_ms(),
        };
        let mut progress = Progress { pages, updated_ms, ..commit.progress.clone() };
        // A node of 0.1.13 would consider the batch finished, and never run the check that the others wait for.
        if progress.totals.final_check() == Some(FinalCheck::Pending)
            && !self.0.releases.is_in_use(&feature::FINAL_CHECKS)
        {
            progress.totals.set_final_check(FinalCheck::Passed);
        }
        let recorded = encode(&Recorded { progress, bytes, checkpoint_bytes });
        Ok((transaction.put(child_key(id, PROGRESS), recorded), pages))
    }

    /// Returns the stored run of items that contains `index`, and the index of its first item.
    pub(crate) async fn items(&self, id: BatchId, index: u64) -> Result<(u64, Items), BatchError> {
        let root = self.get(id)?.root.clone();
        let id = match (root.template, &root.spec.step) {
            (Some(template), None) if !root.spec.receives_items() => template,
            (Some(template), Some(step)) if !root.spec.receives_items() => step_id(template, &step.name),
            _ => id,
        };
        let page = self.pages(id, Series::Items, index..index + 1, |_| true).await?.swap_remove(0);
        let (first, items): (_, Items) =
            (page.positions.start, decode(&self.fetch(id, page.content).await?)?);
        match index.checked_sub(first) {
            Some(offset) if offset < items.count() => Ok((first, items)),
            _ => Err(damaged()),
        }
    }

    /// Returns one page of results.
    pub(crate) async fn results(&self, id: BatchId, page: u64) -> Result<Vec<ItemResult>, BatchError> {
        let page = self.pages(id, Series::Results, page..page + 1, |_| true).await?.swap_remove(0);
        decode(&self.fetch(id, page.content).await?)
    }

    /// Returns the selected attempts of the pages from `cursor` on, as many as fit a response, and the next cursor.
    pub(crate) async fn scan(
        &self,
        id: BatchId,
        stored: &Stored,
        cursor: u64,
        filter: Filter,
    ) -> Result<(Vec<ItemResult>, u64), BatchError> {
        self.scan_pages(id, stored, cursor..stored.entry.progress.pages, filter).await
    }

    /// Like [`scan`](Self::scan), but reads only the pages at these `positions`.
    pub(crate) async fn scan_pages(
        &self,
        id: BatchId,
        stored: &Stored,
        positions: Range<u64>,
        filter: Filter,
    ) -> Result<(Vec<ItemResult>, u64), BatchError> {
        self.scan_with(id, positions, filter, &|result| filter.apply(result, &stored.entry.header)).await
    }

    /// Like [`scan_pages`](Self::scan_pages), but `filter` only skips pages, and `select` decides on each attempt.
    pub(super) async fn scan_with(
        &self,
        id: BatchId,
        positions: Range<u64>,
        filter: Filter,
        select: &(dyn Fn(ItemResult) -> Option<ItemResult> + Sync),
    ) -> Result<(Vec<ItemResult>, u64), BatchError> {
        let Range { start: mut cursor, end } = positions;
        let mut visited = 0;
        let (mut selected, mut selected_bytes, mut scanned_bytes) = (Vec::new(), 0, 0);
        while cursor < end {
            for page in self.pages(id, Series::Results, cursor..end, |node| filter.may_match(node)).await? {
                (visited, scanned_bytes) = (visited + 1, scanned_bytes + page.content.size());
                if filter.may_match(&page) {
                    let results: Vec<ItemResult> = decode(&self.fetch(id, page.content).await?)?;
                    let results: Vec<_> = results.into_iter().filter_map(select).collect();
                    selected_bytes += encoded_len(&results);
                    if selected_bytes > PAGE_BYTES_MAX && !selected.is_empty() {
                        return Ok((selected, cursor));
                    }
                    selected.extend(results);
                }
                cursor = page.positions.end.min(end);
                if visited >= SCAN_MAX.0 || scanned_bytes > SCAN_MAX.1 {
                    return Ok((selected, cursor));
                }
            }
        }
        Ok((selected, cursor))
    }
}

/// Splits results or items into pages of at most [`PAGE_BYTES_MAX`].
pub(super) fn paginate<T: Serialize>(mut results: &[T]) -> Vec<&[T]> {
    let mut pages = Vec::new();
    while !results.is_empty() {
        let mut bytes = 0;
        let fits = |result: &&T| {
            bytes += encoded_len(result);
            bytes <= PAGE_BYTES_MAX
        };
        let (page, rest) = results.split_at(results.iter().take_while(fits).count().max(1));
        pages.push(page);
        results = rest;
    }
    pages
}

impl Filter {
    fn may_match(self, Node { indexes: (least, greatest), has_failures, .. }: &Node) -> bool {
        match self {
            Self::Failed => *has_failures,
            Self::Item(index) => (*least..=*greatest).contains(&index),
            Self::Summaries { first, end, only_failed } => {
                first <= *greatest && *least < end && (*has_failures || !only_failed)
            }
            Self::Final | Self::Timings | Self::Attempts => true,
        }
    }

    /// Returns what the filter selects of an attempt.
    fn apply(self, mut result: ItemResult, header: &Header) -> Option<ItemResult> {
        header.reruns.revoke(&mut result);
        let has_failed = result.end.failure.is_some();
        let is_current = !has_failed || result.round >= header.first_round(result.index);
        let is_selected = match self {
            Self::Final => is_current && result.is_final,
            Self::Failed => is_current && result.is_final && has_failed,
            Self::Attempts => is_current,
            Self::Item(index) => result.index == index,
            Self::Timings => {
                result.redact();
                true
            }
            Self::Summaries { first, end, only_failed } => {
                (result.end.log, result.end.files) = Default::default();
                is_current
                    && (first..end).contains(&result.index)
                    && (!only_failed || (result.is_final && has_failed))
            }
        };
        is_selected.then_some(result)
    }
}

impl ItemResult {
    /// Removes everything that comes from the item's program.
    pub(crate) fn redact(&mut self) {
        let is_cached = self.is_cached();
        let (warning, usage) = (self.end.warning(), self.end.usage());
        let settings = self.settings();
        self.end = ItemEnd { failure: self.end.failure.take(), ..ItemEnd::default() };
        self.end.failure.iter_mut().for_each(|failure| failure.message.clear());
        self.end.set_usage(usage);
        _ = is_cached.then(|| self.end.fields.set(&crate::reuse::Hit));
        _ = settings.map(|settings| self.end.fields.set(&settings));
        if let Some(warning) = warning {
            self.end.set_warning(&ItemWarning::new(warning.kind, ""));
        }
    }
}
