//! Sorts results by item for `--keep-order`, in bounded memory.
//!
//! A slow item holds back every later result. When too many are held, those of the last items are dropped,
//! and read from the cluster again when their turn comes.

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_batch::internal::ItemResult;
use phalanx_jobs::items::Content;

/// The limit on the estimated size of the held results.
pub(super) const HELD_BYTES_MAX: usize = 64 << 20;

/// The results that wait for those of earlier items.
#[derive(Default)]
pub(super) struct ReorderBuffer {
    bytes_max: usize,
    bytes: usize,
    /// The index of the first item that has not been released.
    pub(super) next: u64,
    /// Each result, and the cursor from which it was read.
    held: SortedMap<u64, (u64, ItemResult)>,
    /// The lowest index and the lowest cursor of the dropped results.
    dropped: Option<(u64, u64)>,
    /// The rounds of the released failures, which `batch retry` may supersede.
    failures: SortedMap<u64, u32>,
    /// The index at which the order starts, and the earlier items that have been released.
    start: (u64, SortedSet<u64>),
}

fn size_of(result: &ItemResult) -> usize {
    let inline = |content: &Content| if let Content::Inline(bytes) = content { bytes.len() } else { 0 };
    let files = result.end.files.iter().map(|file| 128 + file.path.len() + inline(&file.content));
    512 + inline(&result.end.output) + inline(&result.end.log) + files.sum::<usize>()
}

impl ReorderBuffer {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Releases the results below `index` as they arrive, because the others may have expired.
    pub(super) fn start_at(&mut self, index: u64) {
        (self.start.0, self.next) = (index, index);
    }

    /// Takes the results that were read from `cursor`, and returns those whose turn has come. If `is_last` is
    /// set, items without a result are skipped. Also returns the cursor from which to read again, if any.
    pub(super) fn push(
        &mut self,
        cursor: u64,
        results: Vec<ItemResult>,
        is_last: bool,
    ) -> (Vec<ItemResult>, Option<u64>) {
        let mut released = Vec::new();
        for result in results {
            if result.index < self.next {
                let is_new = result.index < self.start.0 && self.start.1.insert(result.index);
                if is_new || self.failures.get(&result.index).is_some_and(|round| *round < result.round) {
                    self.release(result, &mut released);
                }
            } else if self.dropped.is_some_and(|(lowest, _)| result.index >= lowest) {
                self.note_dropped(result.index, cursor);
            } else {
                self.bytes += size_of(&result);
                self.bytes -=
                    self.held.insert(result.index, (cursor, result)).map_or(0, |(_, old)| size_of(&old));
            }
        }
        while let Some(first) = self.held.first_entry().filter(|first| is_last || *first.key() == self.next) {
            let (_, result) = first.remove();
            (self.next, self.bytes) = (result.index + 1, self.bytes - size_of(&result));
            self.release(result, &mut released);
        }
        while self.bytes > self.bytes_max
            && self.held.len() > 1
            && let Some((index, (cursor, result))) = self.held.pop_last()
        {
            self.bytes -= size_of(&result);
            self.note_dropped(index, cursor);
        }
        let due = self.dropped.take_if(|(lowest, _)| is_last || *lowest == self.next);
        (released, due.map(|(_, cursor)| cursor))
    }

    fn note_dropped(&mut self, index: u64, cursor: u64) {
        let (lowest, first_cursor) = self.dropped.unwrap_or((index, cursor));
        self.dropped = Some((lowest.min(index), first_cursor.min(cursor)));
    }

    fn release(&mut self, result: ItemResult, released: &mut Vec<ItemResult>) {
        match result.end.failure {
            Some(_) => self.failures.insert(result.index, result.round),
            None => self.failures.remove(&result.index),
        };
        released.push(result);
    }
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::items::{Cause, ItemEnd, ItemFailure};

    use super::*;

    fn result(index: u64) -> ItemResult {
        let (worker, end) = ("w".parse().unwrap(), ItemEnd::default());
        ItemResult { index, attempt: 1, round: 0, is_final: true, worker, started_ms: 0, duration_us: 0, end }
    }

    fn read(pages: &[Vec<ItemResult>], bytes_max: usize) -> Vec<u64> {
        let (mut buffer, mut cursor, mut indexes) = (ReorderBuffer::new(bytes_max), 0, Vec::new());
        while let Some(page) = pages.get(cursor) {
            let (released, again) = buffer.push(cursor as u64, page.clone(), cursor + 1 == pages.len());
            assert!(buffer.bytes <= bytes_max);
            indexes.extend(released.iter().map(|result| result.index));
            cursor = again.map_or(cursor + 1, |cursor| cursor as usize);
        }
        indexes
    }

    #[test]
    fn results_are_sorted_within_any_memory_limit() {
        for (stride, missing) in [(1, None), (37, None), (100, None), (37, Some(0)), (100, Some(50))] {
            let mut indexes: Vec<u64> =
                (1..=101).map(|at| at * stride % 101).filter(|at| Some(*at) != missing).collect();
            let pages: Vec<Vec<_>> =
                indexes.chunks(3).map(|page| page.iter().copied().map(result).collect()).collect();
            indexes.sort_unstable();
            for bytes_max in [512, 4 << 10, HELD_BYTES_MAX] {
                assert_eq!(read(&pages, bytes_max), indexes, "{stride} {missing:?} {bytes_max}");
            }
        }
    }

    #[test]
    fn success_after_a_retry_is_released_late() {
        let failed = ItemResult { end: ItemFailure::new(Cause::Exit(1), "").into(), ..result(0) };
        let pages = [vec![failed, result(1)], vec![ItemResult { round: 1, ..result(0) }]];
        assert_eq!(read(&pages, HELD_BYTES_MAX), [0, 1, 0]);
    }
}
