//! The attempts that a cancellation has stopped. They are not results, and arrive when no scheduler may be left, so
//! each has a key of its own.

use std::ops::Range;

use phalanx_consensus::Transaction;
use phalanx_jobs::items::{BatchId, Cause, Content};

use super::layout::{SETTINGS, STOPPED, child_key, decode, encode, numbered_key};
use super::{Catalog, Stored};
use crate::model::entry::Entry;
use crate::model::error::BatchError;
use crate::model::{ItemResult, PAGE_BYTES_MAX, encoded_len};

/// The size above which an attempt is stored as a chunk.
const INLINE_BYTES_MAX: u64 = 1 << 10;

impl Entry {
    /// Returns a value that changes whenever running items may have been stopped, or `None` if none were.
    pub(crate) fn cancellations(&self) -> Option<(u32, u64)> {
        let group = self.progress.totals.failures.iter().find(|group| group.cause == Cause::Cancelled);
        let is_cut_short = self.ending().is_some() && self.unfinished() > 0;
        let count = group.map_or(0, |group| group.count) + u64::from(is_cut_short);
        (count > 0 && self.header.spec.lease.is_none()).then_some((self.progress.round, count))
    }
}

impl Catalog {
    pub(crate) fn unix_ms(&self) -> u64 {
        self.0.clock.unix_ms()
    }

    /// Records a stopped attempt in place of any earlier one of its item. These records are not in a batch's size, so
    /// none is written once half of the cluster state's quota is in use.
    pub(crate) async fn record_stopped(&self, id: BatchId, attempt: &ItemResult) -> Result<(), BatchError> {
        let (stored, key) = (self.get(id)?, numbered_key(id, STOPPED, attempt.index));
        let order = (attempt.round, attempt.attempt);
        let state = self.0.state.local_status();
        if state.bytes > state.quota / 2
            || self.value::<Record>(key.clone()).await?.is_some_and(|known| known.1 >= order)
        {
            return Ok(());
        }
        let mut space = self.page_space(&stored).min(INLINE_BYTES_MAX);
        let record: Record =
            (attempt.index, order, self.place(id, &stored, encode(attempt), &mut space).await?);
        let transaction = Transaction::new().if_revision(child_key(id, SETTINGS), stored.settings_revision);
        Ok(self.0.state.commit(transaction.put(key, encode(&record))).await.map(drop)?)
    }

    /// Returns the first stopped attempts among `indexes` that no retry has superseded, as many as fit a response.
    pub(crate) async fn stopped(
        &self,
        id: BatchId,
        stored: &Stored,
        indexes: Range<u64>,
    ) -> Result<Vec<ItemResult>, BatchError> {
        let (mut attempts, mut bytes, mut next) = (Vec::new(), 0, indexes.start);
        while bytes < PAGE_BYTES_MAX as u64 {
            let seek =
                self.view(move |view| view.seek(&child_key(id, STOPPED), &numbered_key(id, STOPPED, next)));
            let found = seek.await?.map(|found| decode::<Record>(&found.value)).transpose()?;
            let Some((index, (round, _), content)) = found.filter(|it| it.0 < indexes.end) else { break };
            if round >= stored.entry.header.first_round(index) {
                bytes += content.size();
                attempts.push(decode(&self.fetch(id, content).await?)?);
            }
            next = index + 1;
        }
        Ok(attempts)
    }

    /// Gives the results of cancelled items the times and the output of their attempts, as far as a response has space.
    pub(crate) async fn complete_cancelled(&self, id: BatchId, stored: &Stored, results: &mut [ItemResult]) {
        let mut bytes = 0;
        for result in results.iter_mut().filter(|it| it.is_cancelled() && it.attempt > 0) {
            let rounds = stored.entry.header.first_round(result.index).min(result.round)..=result.round;
            // The result is valid without its attempt, so an error does not fail the request.
            if let Ok(Some((_, (round, attempt), content))) =
                self.value::<Record>(numbered_key(id, STOPPED, result.index)).await
                && rounds.contains(&round)
                && attempt == result.attempt
                && bytes + content.size() as usize <= PAGE_BYTES_MAX * 7 / 8
                && let Ok(stopped) = self.fetch(id, content).await.and_then(|it| decode::<ItemResult>(&it))
            {
                bytes += encoded_len(&stopped);
                *result = ItemResult { round: result.round, is_final: true, ..stopped };
            }
        }
    }
}

/// An item's index, the round and the number of its attempt, and the encoded [`ItemResult`].
pub(super) type Record = (u64, (u32, u32), Content);
