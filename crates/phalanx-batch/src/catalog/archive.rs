//! Merges a batch's old pages into two trees of chunks, one of results and one of items.
//!
//! A page keeps its number and its bounds, so cursors and tickets stay valid. Each node has the range of its items, and
//! a reader descends only into the nodes that can match. The cluster state holds only the nodes without a parent, whose
//! number is logarithmic. Chunks are written once, and never replaced.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use phalanx_consensus::{StateEntry, Transaction};
use phalanx_jobs::items::{BatchId, Content};

use super::layout::{
    ARCHIVE, Archive, ITEMS, ItemPage, KEY_BYTES, Node, RESULTS, ResultPage, child_key, damaged, decode,
    encode, numbered_key, root_key,
};
use super::pages::paginate;
use super::{Catalog, Stored};
use crate::model::PAGE_BYTES_MAX;
use crate::model::error::BatchError;

/// The number of pages in one merge. Twice as many recent pages of results stay in the cluster state.
pub(super) const MERGED_PAGES: u64 = 128;

/// The number of nodes of one level that get a parent.
const FAN_OUT: usize = 16;

/// The number of nodes whose children a control node caches.
const CACHED_MAX: usize = 16;

/// The children of some nodes, from the most recently used on.
pub(super) type NodeCache = VecDeque<(Content, Arc<[Node]>)>;

/// The pages of results, whose *positions* are their numbers, or the pages of items, whose positions are indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Series {
    Results,
    Items,
}

impl Series {
    pub(super) const ALL: [Self; 2] = [Self::Results, Self::Items];

    pub(super) fn kind(self) -> char {
        [RESULTS, ITEMS][self as usize]
    }

    fn page(self, entry: &StateEntry) -> Result<Node, BatchError> {
        let last = number_of(entry)?;
        let (first, indexes, has_failures, content) = match self {
            Self::Results => {
                decode(&entry.value).map(|it: ResultPage| (last, it.indexes, it.has_failures, it.results))?
            }
            Self::Items => {
                decode(&entry.value).map(|it: ItemPage| (it.first, (it.first, last), false, it.items))?
            }
        };
        Ok(Node { level: 0, positions: first..last + 1, indexes, has_failures, content })
    }
}

/// Returns the number at the end of a key.
pub(super) fn number_of(entry: &StateEntry) -> Result<u64, BatchError> {
    let digits = entry.key.get(entry.key.len().saturating_sub(16)..);
    digits.and_then(|it| u64::from_str_radix(it, 16).ok()).ok_or_else(damaged)
}

impl Stored {
    /// Returns whether `count` pages are old enough to merge. A batch with a lease has a size limit instead.
    pub(super) fn can_merge(&self, count: u64) -> bool {
        let Archive { roots: [results, _], floors: [floor, _], .. } = &self.archive;
        let merged = results.last().map_or(*floor, |node| node.positions.end);
        self.entry.progress.pages >= merged + 3 * count && self.root.spec.lease.is_none()
    }
}

impl Catalog {
    /// Returns at least one of the consecutive pages at `positions`, starting with the first. Instead of its pages,
    /// returns the highest node that `descends` rejects.
    pub(super) async fn pages(
        &self,
        id: BatchId,
        series: Series,
        positions: Range<u64>,
        mut descends: impl FnMut(&Node) -> bool,
    ) -> Result<Vec<Node>, BatchError> {
        let recent = self.recent_pages(id, series, positions.clone()).await?;
        if !recent.is_empty() {
            return Ok(recent);
        }
        // Pages only move into the archive, so it is read second.
        let archive: Archive = self.value(child_key(id, ARCHIVE)).await?.unwrap_or_default();
        let mut nodes = Arc::<[Node]>::from(&archive.roots[series as usize][..]);
        while positions.start >= archive.floors[series as usize]
            && let Some(at) = nodes.iter().position(|node| node.positions.contains(&positions.start))
        {
            if nodes[at].level == 0 {
                return Ok(nodes[at..]
                    .iter()
                    .take_while(|it| it.positions.start < positions.end)
                    .cloned()
                    .collect());
            } else if !descends(&nodes[at]) {
                return Ok(vec![nodes[at].clone()]);
            }
            nodes = self.children(id, &nodes[at].content).await?;
        }
        if positions.start < archive.starts()[series as usize] {
            return Err(self.get(id)?.expiry_error("the requested results"));
        }
        self.catch_up().await.and_then(|()| self.get(id))?;
        Err(BatchError::unavailable("this node lacks a page of the batch; retry"))
    }

    /// Returns the first of these pages if the cluster state has it, and further ones while they are small.
    async fn recent_pages(
        &self,
        id: BatchId,
        series: Series,
        mut rest: Range<u64>,
    ) -> Result<Vec<Node>, BatchError> {
        let pages = self.view(move |view| {
            let (mut pages, mut bytes, kind) = (Vec::new(), 0, series.kind());
            while !rest.is_empty()
                && bytes < PAGE_BYTES_MAX
                && let Some(entry) = view.seek(&child_key(id, kind), &numbered_key(id, kind, rest.start))?
            {
                let page = series.page(&entry);
                rest.start = match &page {
                    Ok(page) if page.positions.start > rest.start => break,
                    Ok(page) => page.positions.end,
                    Err(_) => rest.end,
                };
                bytes += entry.value.len();
                pages.push(page);
            }
            Ok(pages)
        });
        pages.await?.into_iter().collect()
    }

    async fn children(&self, id: BatchId, list: &Content) -> Result<Arc<[Node]>, BatchError> {
        let cached = self.0.nodes.lock().await.iter().find(|it| it.0 == *list).map(|it| it.1.clone());
        let nodes = match cached {
            Some(nodes) => nodes,
            None => decode::<Vec<Node>>(&self.fetch(id, list.clone()).await?)?.into(),
        };
        let mut cache = self.0.nodes.lock().await;
        cache.retain(|it| it.0 != *list);
        cache.truncate(CACHED_MAX - 1);
        cache.push_front((list.clone(), nodes.clone()));
        Ok(nodes)
    }

    /// Returns up to `count` of a batch's keys of one kind, from `start` on.
    pub(super) async fn keys(
        &self,
        id: BatchId,
        kind: char,
        mut start: String,
        count: u64,
    ) -> Result<Vec<StateEntry>, BatchError> {
        self.view(move |view| {
            let mut entries = Vec::new();
            while (entries.len() as u64) < count
                && let Some(entry) = view.seek(&child_key(id, kind), &start)?
            {
                start = format!("{}\0", entry.key);
                entries.push(entry);
            }
            Ok(entries)
        })
        .await
    }

    /// Merges the old pages of results, `count` at a time, and then the pages of their items.
    pub(super) async fn merge(&self, id: BatchId, count: u64) -> Result<(), BatchError> {
        while self.get(id)?.can_merge(count) && self.merge_once(id, Series::Results, count).await? {
            while self.merge_once(id, Series::Items, count).await? {}
        }
        Ok(())
    }

    async fn merge_once(&self, id: BatchId, series: Series, count: u64) -> Result<bool, BatchError> {
        let stored = self.get(id)?;
        let entries = self.keys(id, series.kind(), String::new(), count).await?;
        let pages = entries.iter().map(|entry| series.page(entry)).collect::<Result<Vec<_>, _>>()?;
        let (mut archive, mut transaction) = (stored.archive.clone(), Transaction::new());
        let highest = archive.roots[Series::Results as usize].iter().map(|node| node.indexes.1).max();
        let is_old = |last: &Node| series == Series::Results || Some(last.indexes.1) <= highest;
        if !pages.get(count as usize - 1).is_some_and(is_old) {
            return Ok(false);
        }
        let roots = &mut archive.roots[series as usize];
        for pages in paginate(&pages) {
            roots.push(self.parent(id, &stored, pages).await?);
            while let Some(siblings) = roots.last_chunk::<FAN_OUT>()
                && siblings[0].level == siblings[FAN_OUT - 1].level
            {
                let parent = self.parent(id, &stored, siblings).await?;
                roots.splice(roots.len() - FAN_OUT.., [parent]);
            }
        }
        for entry in entries {
            archive.freed_bytes += entry.value.len() as u64 + KEY_BYTES;
            transaction = transaction.if_revision(&entry.key, entry.revision).delete(entry.key);
        }
        self.save_archive(transaction, id, &stored, &archive).await.map(|()| true)
    }

    async fn parent(&self, id: BatchId, stored: &Stored, children: &[Node]) -> Result<Node, BatchError> {
        let content = self.place(id, stored, encode(children), &mut 0).await?;
        let mut parent = Node { level: children[0].level + 1, content, ..children[0].clone() };
        for child in children {
            parent.positions.end = child.positions.end;
            parent.indexes = (parent.indexes.0.min(child.indexes.0), parent.indexes.1.max(child.indexes.1));
            parent.has_failures |= child.has_failures;
        }
        Ok(parent)
    }

    /// Adds the write that replaces the archive of `stored`.
    pub(super) async fn write_archive(
        &self,
        transaction: Transaction,
        id: BatchId,
        stored: &Stored,
        archive: &Archive,
    ) -> Result<Transaction, BatchError> {
        let key = child_key(id, ARCHIVE);
        let transaction = match stored.archive_revision {
            Some(revision) => transaction.if_revision(&key, revision),
            None => {
                let root = self.0.state.local_entry(root_key(id)).await?;
                transaction.if_absent(&key).if_revision(root_key(id), root.ok_or_else(damaged)?.revision)
            }
        };
        Ok(transaction.put(key, encode(archive)))
    }

    pub(super) async fn save_archive(
        &self,
        transaction: Transaction,
        id: BatchId,
        stored: &Stored,
        archive: &Archive,
    ) -> Result<(), BatchError> {
        self.0.state.commit(self.write_archive(transaction, id, stored, archive).await?).await?;
        self.update().await
    }
}
