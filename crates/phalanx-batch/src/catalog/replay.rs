//! Derives the state of a batch's items from a checkpoint and the later pages of results.

use std::ops::Range;

use bytes::Bytes;
use phalanx_jobs::items::{BatchId, Content};

use super::archive::Series;
use super::layout::{CHECKPOINT, child_key, damaged, decode};
use super::{Catalog, Stored};
use crate::engine::Checkpoint;
use crate::model::ItemResult;
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;

impl Catalog {
    /// Returns the scheduler's checkpoint unless it is lost, and the first page that it does not cover.
    pub(super) async fn checkpoint(&self, id: BatchId) -> Result<Option<(Bytes, u64)>, BatchError> {
        let Some((content, page)) = self.value::<(Content, u64)>(child_key(id, CHECKPOINT)).await? else {
            return Ok(None);
        };
        match self.fetch(id, content).await {
            Err(error) if error.kind() == BatchErrorKind::Storage => Ok(None),
            bytes => Ok(Some((bytes?, page))),
        }
    }

    /// Returns the checkpoint that covers all pages of `entry`. The pages alone yield the same tally, so an unreadable
    /// checkpoint costs only time and repeated attempts.
    pub(crate) async fn restore(
        &self,
        id: BatchId,
        entry: &Entry,
        saved: Option<&(Bytes, u64)>,
    ) -> Result<Checkpoint, BatchError> {
        let decoded = saved.and_then(|(bytes, page)| Some((Checkpoint::decode(bytes)?, *page)));
        let ((mut checkpoint, mut page), stored) = (decoded.unwrap_or_default(), self.get(id)?);
        if page < stored.archive.expired.pages {
            (checkpoint.tally, page) =
                (self.expired_checkpoint(id, &stored).await?.tally, stored.archive.expired.pages);
        }
        checkpoint.is_compact = self.0.releases.is_in_use(&feature::COMPACTION);
        self.replay(id, entry, checkpoint, page..entry.progress.pages).await
    }

    pub(super) async fn expired_checkpoint(
        &self,
        id: BatchId,
        stored: &Stored,
    ) -> Result<Checkpoint, BatchError> {
        let Some(content) = stored.archive.checkpoint.clone() else { return Ok(Checkpoint::default()) };
        Checkpoint::decode(&self.fetch(id, content).await?).ok_or_else(damaged)
    }

    pub(super) async fn replay(
        &self,
        id: BatchId,
        entry: &Entry,
        mut checkpoint: Checkpoint,
        mut pages: Range<u64>,
    ) -> Result<Checkpoint, BatchError> {
        checkpoint.tally.follow(&entry.header);
        checkpoint.tally.expire(entry.header.expired.items);
        while !pages.is_empty() {
            for page in self.pages(id, Series::Results, pages.clone(), |_| true).await? {
                let results: Vec<ItemResult> = decode(&self.fetch(id, page.content).await?)?;
                results.iter().for_each(|result| checkpoint.tally.apply(result));
                pages.start = page.positions.end;
            }
        }
        Ok(checkpoint)
    }
}
