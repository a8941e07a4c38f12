//! Deletes single chunks of a holder, and shrinks its pack.
//!
//! A node deletes only under a *watch*, and spares the chunks that were written since the watch began. A restart ends
//! the watch. The pack is compacted in place, by moving its last chunks into the gaps, so that needs no free space.

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};

use super::disk::{Disk, DiskHandle, Failure};
use super::holder::Holder;
use super::pack::{Extent, HEADER_BYTES, Move};
use super::server::Reply;

/// The amount that is moved between other operations.
const STEP_BYTES: usize = if cfg!(test) { 100_000 } else { 8 << 20 };

#[derive(Default)]
pub(super) struct Watch {
    token: u64,
    pub(super) written: SortedSet<ChunkHash>,
    /// The remaining moves of a compaction, from the last to the first.
    moves: Vec<Move>,
}

impl DiskHandle {
    pub(super) async fn release(
        &self,
        holder: BatchId,
        token: u64,
        mut hashes: Vec<ChunkHash>,
    ) -> Result<(), Failure> {
        while !hashes.is_empty() {
            hashes = self.run(move |disk| disk.release(holder, token, hashes)).await?;
        }
        Ok(())
    }
}

impl Disk {
    pub(super) fn watch(&mut self, holder: BatchId, token: u64) -> Result<(), String> {
        if self.batches()?.contains_key(&holder) && self.watched(holder, token).is_none() {
            self.watches.insert(holder, Watch { token, ..Watch::default() });
        }
        Ok(())
    }

    pub(super) fn keep(&mut self, holder: BatchId, hashes: Vec<ChunkHash>) -> Result<Reply, String> {
        self.watches.entry(holder).and_modify(|watch| watch.written.extend(&hashes));
        self.missing(holder, hashes).map(Reply::Missing)
    }

    fn watched(&mut self, holder: BatchId, token: u64) -> Option<&mut Watch> {
        self.watches.get_mut(&holder).filter(|watch| watch.token == token)
    }

    /// Deletes some chunks, after moving the linked ones to the holders that link to them. Returns the others.
    pub(super) fn release(
        &mut self,
        holder: BatchId,
        token: u64,
        mut hashes: Vec<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, String> {
        let Some(watch) = self.watched(holder, token) else { return Ok(Vec::new()) };
        hashes.retain(|hash| !watch.written.contains(hash));
        let (mut deleted, mut linked, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < STEP_BYTES
            && let Some(hash) = hashes.pop()
        {
            let others = self.unless_ruined(holder, |it| it.linkers(&hash))?;
            if !others.is_empty()
                && let Some(chunk) = self.unless_ruined(holder, |it| it.read(&hash))?
            {
                bytes += chunk.len();
                linked.push((hash, chunk, others));
            }
            deleted.push(hash);
        }
        self.move_chunks(holder, &linked)?;
        // A database that has turned out to be damaged may have hidden some links.
        if self.restore_links()? {
            return Ok([hashes, deleted].concat());
        }
        self.shrunk(holder);
        self.with_existing(holder, |it| it.remove(&deleted)).map(|_| hashes)
    }

    /// Does one step of a compaction. The last one truncates the pack, ends the watch, and returns true.
    pub(super) fn compact(&mut self, holder: BatchId, token: u64) -> Result<bool, String> {
        let Some(watch) = self.watched(holder, token) else { return Ok(true) };
        let mut moves = std::mem::take(&mut watch.moves);
        // Chunks that are appended between two steps need another plan.
        let is_current = moves.is_empty();
        if is_current {
            moves = plan(&self.unless_ruined(holder, Holder::extents)?);
        }
        let (mut step, mut bytes) = (Vec::new(), 0);
        while bytes < STEP_BYTES
            && let Some(next) = moves.pop()
        {
            bytes += next.1.1 as usize;
            step.push(next);
        }
        self.shrunk(holder);
        // After a salvage the work would be repeated, although the gaps may have changed.
        let step = std::cell::Cell::new(step);
        self.with_existing(holder, |it| it.relocate(&step.take()))?;
        if !(is_current && moves.is_empty()) {
            self.watched(holder, token)
                .into_iter()
                .for_each(|watch| watch.moves = std::mem::take(&mut moves));
            return Ok(false);
        }
        self.watches.remove(&holder);
        let truncated = self.with_existing(holder, Holder::truncate_pack);
        self.sizes.remove(&holder);
        truncated.map(|_| true)
    }
}

/// Moves the last chunks into the smallest gaps that fit them, until one fits none.
fn plan(extents: &SortedMap<Extent, ChunkHash>) -> Vec<Move> {
    let (mut gaps, mut end, mut moves) = (SortedSet::new(), 0, Vec::new());
    for (offset, len) in extents.keys() {
        gaps.extend(
            offset.checked_sub(end + HEADER_BYTES as u64).filter(|size| *size > 0).map(|size| (size, end)),
        );
        end = end.max(offset + u64::from(*len));
    }
    for (&(offset, len), hash) in extents.iter().rev() {
        let needed = HEADER_BYTES as u64 + u64::from(len);
        loop {
            let Some(&(size, start)) = gaps.range((needed, 0)..).next() else {
                moves.reverse();
                return moves;
            };
            gaps.remove(&(size, start));
            if start < offset {
                gaps.insert((size - needed, start + needed));
                moves.push((*hash, (offset, len), start));
                break;
            }
        }
    }
    moves.reverse();
    moves
}
