//! Expires the results of an open queue, together with their items and idempotency keys.
//!
//! No wall clock takes part. Each *tick* adds the time that a node has measured to the archive's clock, and notes the
//! number of pages. Pages expire at one tick, and are deleted at the next.

use std::time::Duration;

use phalanx_consensus::Transaction;
use phalanx_jobs::items::BatchId;

use super::archive::number_of;
use super::layout::{
    ADDED, ADDITION_BYTES, Archive, ITEMS, KEY_BYTES, RESULTS, SETTINGS, STOPPED, child_key, decode,
};
use super::losses::disputed_additions;
use super::{Catalog, Group, Stored};
use crate::engine::Ranges;
use crate::model::BatchState;
use crate::model::backend::Filter;
use crate::model::error::BatchError;

/// The number of ticks in a retention period.
pub(super) const TICKS: u32 = 8;

/// The number of keys that one transaction deletes.
const KEYS_MAX: u64 = 2_048;

/// The size above which the checkpoint of the expired pages is stored as chunks.
const INLINE_BYTES_MAX: u64 = 4 << 10;

impl Stored {
    pub(super) fn expiry_error(&self, what: &str) -> BatchError {
        let name = &self.root.spec.name;
        BatchError::expired(format!(
            "{what} of batch {name} have expired; read results sooner, or raise the retention"
        ))
    }

    /// Returns whether the batch has results that have yet to be deleted.
    pub(super) fn has_pages(&self) -> bool {
        self.archive.floors[0] < self.entry.progress.pages
    }
}

impl Group {
    /// Returns whether clients can add items.
    pub(super) fn is_queue(&self) -> bool {
        let is_queue =
            |it: &Stored| it.settings.is_open && !it.root.spec.is_fed() && !it.entry.state().is_finished();
        self.members.iter().any(|(_, it)| is_queue(it))
    }

    /// Returns the number of a step's pages that no other step will read.
    fn consumed(&self, id: BatchId) -> u64 {
        // A new publisher reads all results again.
        if self.first().header.spec.has_destination() && self.state() != BatchState::Succeeded {
            return 0;
        }

        let cursor = |stored: &Stored| {
            let step = stored.root.spec.step.as_ref()?;
            let is_awaited = step.after.iter().any(|name| step.id_of(name) == id);
            let is_source = step.each.iter().any(|name| step.id_of(name) == id);
            if is_awaited { Some(0) } else { is_source.then_some(stored.fed.cursor) }
        };
        self.members.iter().filter_map(|(_, it)| cursor(it)).min().unwrap_or(u64::MAX)
    }
}

impl Catalog {
    /// Skips the expired pages in a search for one item, or fails if they had its result.
    pub(crate) async fn first_page(
        &self,
        id: BatchId,
        stored: &Stored,
        cursor: u64,
        filter: Filter,
    ) -> Result<u64, BatchError> {
        let header = &stored.entry.header;
        let (Filter::Item(index), true) = (filter, cursor < header.expired.pages) else { return Ok(cursor) };
        match self.expired_items(id, stored).await?.contains(index) {
            true => Err(stored.expiry_error(&format!("the results of item {}", index + 1))),
            false => Ok(header.expired.pages),
        }
    }

    /// Returns the items whose results have expired.
    pub(crate) async fn expired_items(&self, id: BatchId, stored: &Stored) -> Result<Ranges, BatchError> {
        Ok(self.expired_checkpoint(id, stored).await?.tally.in_round(&stored.entry.header).into_done())
    }

    /// Returns the expired items that no retry can run again, and whose inputs are therefore unused.
    pub(super) async fn spent_items(&self, id: BatchId, stored: &Stored) -> Result<Ranges, BatchError> {
        Ok(self.expired_checkpoint(id, stored).await?.tally.in_round(&stored.entry.header).into_settled())
    }

    /// Counts the time that has `elapsed` since the archive's clock showed `clock_ms`.
    pub(super) async fn tick(&self, id: BatchId, clock_ms: u64, elapsed: Duration) -> Result<(), BatchError> {
        let before = self.get(id)?;
        let floors @ [pages, items] = before.archive.starts();
        if floors != before.archive.floors {
            for (kind, end) in [(ADDED, items), (STOPPED, items), (ITEMS, items), (RESULTS, pages)] {
                self.delete_keys(id, kind, end).await?;
            }
        }
        let stored = self.get(id)?;
        let retention = stored.entry.header.spec.retention();
        let Some(retention) = retention.filter(|_| stored.archive.clock_ms == clock_ms) else {
            return Ok(());
        };
        let (now, retention) = (clock_ms + elapsed.as_millis() as u64, retention.as_millis() as u64);
        let mut archive = Archive { floors, clock_ms: now, ..stored.archive.clone() };
        for (roots, floor) in archive.roots.iter_mut().zip(floors) {
            roots.retain(|node| node.positions.end > floor);
        }
        if archive.marks.last().is_none_or(|(at, _)| at + retention / u64::from(TICKS) <= now) {
            archive.marks.push((now, before.entry.progress.pages));
        }
        if let Some(last) = archive.marks.iter().rposition(|(at, _)| at + retention <= now) {
            archive.marks.drain(..last);
            let end = archive.marks[0].1.min(self.group(stored.root.spec.group_id(id))?.consumed(id));
            self.expire_pages(id, &stored, &mut archive, end).await?;
        }
        let write = self.write_archive(Transaction::new(), id, &stored, &archive).await?;
        // A retry may have reopened items that are about to expire.
        let prepare = || async {
            let current = self.get(id)?;
            let basis =
                |it: &Stored| (it.settings.round, it.archive_revision, it.entry.header.spec.retention());
            let write = write.clone().if_revision(child_key(id, SETTINGS), current.settings_revision);
            Ok(((basis(&current) == basis(&stored)).then_some(write), ()))
        };
        self.edit(id, prepare).await?;
        self.update().await
    }

    async fn expire_pages(
        &self,
        id: BatchId,
        stored: &Stored,
        archive: &mut Archive,
        end: u64,
    ) -> Result<(), BatchError> {
        if end > archive.expired.pages {
            let checkpoint = self.expired_checkpoint(id, stored).await?;
            let mut checkpoint =
                self.replay(id, &stored.entry, checkpoint, archive.expired.pages..end).await?;
            archive.expired = checkpoint.tally.expire_pages(&stored.entry.header, end);
            checkpoint.is_compact = true;
            archive.checkpoint =
                Some(self.place(id, stored, checkpoint.encode(), &mut { INLINE_BYTES_MAX }).await?);
        }
        Ok(())
    }

    /// Deletes the keys of one kind whose positions are below `end`.
    async fn delete_keys(&self, id: BatchId, kind: char, end: u64) -> Result<(), BatchError> {
        let mut next = Some(String::new());
        let disputed =
            self.0.state.local_view(move |view| disputed_additions(view, id)).await?.unwrap_or_default();
        while let Some(start) = next {
            let (stored, entries) = (self.get(id)?, self.keys(id, kind, start, KEYS_MAX).await?);
            next = entries.get(KEYS_MAX as usize - 1).map(|last| format!("{}\0", last.key));
            let (mut archive, mut transaction) = (stored.archive.clone(), None::<Transaction>);
            for entry in entries {
                let (position, bytes) = match kind {
                    ADDED => (decode::<(u64, [u8; 32])>(&entry.value)?.0, ADDITION_BYTES),
                    STOPPED => (number_of(&entry)?, 0),
                    _ => (number_of(&entry)?, entry.value.len() as u64 + KEY_BYTES),
                };
                if position < end && !disputed.contains(&entry.key) {
                    archive.freed_bytes += bytes;
                    // A push may reuse the key of an expired item meanwhile.
                    let guarded = transaction.unwrap_or_default().if_revision(&entry.key, entry.revision);
                    transaction = Some(guarded.delete(entry.key));
                } else if kind != ADDED {
                    next = None;
                }
            }
            if let Some(transaction) = transaction {
                self.save_archive(transaction, id, &stored, &archive).await?;
            }
        }
        Ok(())
    }
}
