//! Shares chunks between the holders on one node.
//!
//! A *link* names the holder that has a chunk's bytes, its *target*. The target syncs a *backlink* before the link is
//! written. Before a target is deleted, each linked chunk moves to one of the holders that link to it, and the others
//! link to that one. So there are no reference counts and no chains of links.

use std::collections::BTreeSet;

use bytes::Bytes;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash};

use super::disk::Disk;
use super::holder::{Holder, Link, Record};

/// The amount that a removal moves in one step, and so the most free space that it needs.
const STEP_BYTES: usize = if cfg!(test) { 100_000 } else { 8 << 20 };

/// The number of hashes that are read at once to build a filter.
const PAGE_HASHES: usize = 1 << 14;

/// The number of filters that one search may build, during which the disk does nothing else.
const LOADS_MAX: usize = 128;

/// The holders that may link to each chunk of a target. The key begins with the chunk's end in the pack.
type Moves = SortedMap<(u64, ChunkHash), Vec<BatchId>>;

/// The seconds and nanoseconds of a file's last change.
type ChangeTime = (i64, i64);

/// The state in memory, all of which can be rebuilt.
#[derive(Default)]
pub(super) struct Links {
    /// The prefixes of each source's hashes, so that a search opens only the holders that are likely to match.
    pub(super) filters: SortedMap<BatchId, SortedSet<u32>>,
    /// The prefixes of the hashes that links have verified in each target, and the change time of its pack before that.
    verified: SortedMap<BatchId, (ChangeTime, SortedSet<u32>)>,
    /// The remaining work of the current removal.
    removal: Option<(BatchId, Moves)>,
    /// The holders whose removal has begun. Their indexes may list chunks that are gone.
    pub(super) doomed: BTreeSet<BatchId>,
    /// The damaged holders whose links and backlinks have been restored.
    pub(super) restored: BTreeSet<BatchId>,
}

fn prefix(hash: &ChunkHash) -> u32 {
    u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]])
}

impl Links {
    /// Must be called when a holder gains chunks or backlinks.
    pub(super) fn changed<'a>(&mut self, holder: BatchId, added: impl IntoIterator<Item = &'a ChunkHash>) {
        self.removal.take_if(|(target, _)| *target == holder);
        if let Some(filter) = self.filters.get_mut(&holder) {
            filter.extend(added.into_iter().map(prefix));
        }
    }
}

impl Disk {
    /// Gives `holder` those of `hashes` that one of `sources` has intact, durably. Returns the others.
    pub(super) fn link(
        &mut self,
        (holder, group): (BatchId, Option<u64>),
        sources: &[BatchId],
        mut hashes: Vec<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, String> {
        self.check_space(0)?;
        if !self.may_upgrade() {
            return Ok(hashes);
        }
        let (mut links, count) = (Vec::new(), hashes.len());
        // The holder comes first, because other holders may link to its own chunks, which must not become links.
        let intact = self.intact(holder, &hashes)?;
        hashes.retain(|hash| !intact.contains(hash));
        let filters_max = self.links.filters.len() + LOADS_MAX;
        for &source in sources.iter().filter(|source| **source != holder) {
            if hashes.is_empty() || self.links.filters.len() == filters_max {
                break;
            }
            if self.load_filter(source) != Ok(true) {
                continue;
            }
            hashes.retain(|&hash| {
                let may_match = self.links.filters[&source].contains(&prefix(&hash));
                let link = if may_match { self.find_intact(source, hash).unwrap_or(None) } else { None };
                let link = link.filter(|link| link.other != holder);
                links.extend(link);
                link.is_none()
            });
        }
        if hashes.len() < count {
            self.write_links(holder, &Record { group, ..Record::default() }, links)?;
        }
        Ok(hashes)
    }

    /// Returns a link to a chunk of `source`, if that is intact.
    ///
    /// A rerun links the same chunks again, and reads none of them while their pack is unchanged. The scrub and the readers
    /// find any later decay of the disk.
    fn find_intact(&mut self, source: BatchId, hash: ChunkHash) -> Result<Option<Link>, String> {
        let target = self.unless_ruined(source, |it| it.target(&hash))?.unwrap_or(source);
        let is_doomed = self.links.doomed.contains(&target);
        let changed_at = if is_doomed { None } else { self.pack_change_time(target) };
        if self.links.verified.get(&target).is_some_and(|(at, _)| Some(*at) != changed_at) {
            self.links.verified.remove(&target);
        }

        if self.links.verified.get(&target).is_some_and(|(_, prefixes)| prefixes.contains(&prefix(&hash)))
            && self.missing(target, vec![hash])?.is_empty()
            && let Some((_, len)) = self.unless_ruined(target, |it| it.extent(&hash))?
        {
            return Ok(Some(Link { hash, len, other: target }));
        }

        let Some((other, chunk)) = self.locate(source, hash)? else { return Ok(None) };
        if other == target
            && let Some(at) = changed_at
        {
            self.links.verified.entry(target).or_insert((at, SortedSet::new())).1.insert(prefix(&hash));
        }
        Ok(Some(Link { hash, len: chunk.len() as u32, other }))
    }

    /// Returns whether this node has the source.
    fn load_filter(&mut self, source: BatchId) -> Result<bool, String> {
        let exists = self.batches()?.contains_key(&source);
        if exists && !self.links.filters.contains_key(&source) {
            let (mut filter, mut page) = (SortedSet::new(), self.list(source, None, PAGE_HASHES)?);
            while let Some(&last) = page.last() {
                filter.extend(page.iter().map(prefix));
                page = self.list(source, Some(last), PAGE_HASHES)?;
            }
            self.links.filters.insert(source, filter);
        }
        Ok(exists)
    }

    fn write_links(&mut self, holder: BatchId, initial: &Record, mut links: Vec<Link>) -> Result<(), String> {
        links.shared_sort_by_key(|link| link.other);
        for links in links.chunk_by(|a, b| a.other == b.other) {
            let backlinks: Vec<_> = links.iter().map(|link| Link { other: holder, ..*link }).collect();
            self.links.changed(links[0].other, []);
            self.with_existing(links[0].other, |target| target.add_backlinks(&backlinks))?;
        }
        self.changed(holder, links.iter().map(|link| &link.hash));
        self.with(holder, initial, |it| it.add_links(&links))?;
        self.confirm()
    }

    /// Restores the links and backlinks of damaged databases from their other ends. Returns whether there were any.
    pub(super) fn restore_links(&mut self) -> Result<bool, String> {
        let damaged: BTreeSet<_> = &*self.signals.damaged.borrow() - &self.links.restored;
        if damaged.is_empty() {
            return Ok(false);
        }
        for other in Vec::from_iter(self.batches()?.keys().copied()) {
            let ends = self.unless_ruined(other, |it| Ok([it.links()?, it.backlinks()?]))?;
            for &holder in &damaged {
                let [backlinks, links] = ends.each_ref().map(|links| {
                    Vec::from_iter(
                        links.iter().filter(|it| it.other == holder).map(|it| Link { other, ..*it }),
                    )
                });
                if links.is_empty() && backlinks.is_empty() {
                    continue;
                }
                let hashes: Vec<_> = links.iter().map(|link| link.hash).collect();
                self.changed(holder, &hashes);
                self.unless_ruined(holder, |it| {
                    let missing = SortedSet::from_iter(it.missing(&hashes)?);
                    it.add_backlinks(&backlinks)?;
                    it.add_links(&Vec::from_iter(
                        links.iter().copied().filter(|it| missing.contains(&it.hash)),
                    ))
                })?;
            }
        }
        self.links.restored.extend(damaged);
        Ok(true)
    }

    /// Does one step of a holder's removal, and returns whether the holder is gone. No chunks move to `doomed` holders.
    pub(super) fn remove(&mut self, target: BatchId, doomed: &BTreeSet<BatchId>) -> Result<bool, String> {
        if !self.links.doomed.contains(&target) {
            self.links.doomed.extend(doomed.iter().chain([&target]));
        }

        let mut moves = match self.links.removal.take() {
            Some((id, moves)) if id == target => moves,
            _ => self.plan_moves(target, doomed)?,
        };
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        let end = moves.last_key_value().map(|((end, _), _)| *end);
        while bytes < STEP_BYTES
            && let Some(((_, hash), holders)) = moves.pop_last()
        {
            let chunk = self.unless_ruined(target, |it| it.read(&hash))?;
            bytes += chunk.as_ref().map_or(0, Bytes::len);
            chunks.extend(chunk.map(|chunk| (hash, chunk, holders)));
        }
        // A database that has turned out to be damaged may have hidden some links, so the removal starts again.
        if self.restore_links()? {
            return Ok(false);
        }
        let Some(end) = end.filter(|_| !phalanx_base::planted!("linked-chunks-deleted")) else {
            self.links.filters.remove(&target);
            self.links.verified.remove(&target);
            self.links.restored.remove(&target);
            return self.delete(target).map(|()| true);
        };
        // The pack shrinks as its chunks move, so that a removal also works on a full disk.
        self.unless_ruined(target, |it| it.truncate_pack_at(end))?;
        self.sizes.remove(&target);
        self.move_chunks(target, &chunks)?;
        self.links.removal = (!self.restore_links()?).then_some((target, moves));
        Ok(false)
    }

    fn plan_moves(&mut self, target: BatchId, doomed: &BTreeSet<BatchId>) -> Result<Moves, String> {
        let mut backlinks = self.unless_ruined(target, Holder::backlinks)?;
        let existing = self.batches()?;
        backlinks.retain(|link| existing.contains_key(&link.other) && !doomed.contains(&link.other));
        self.unless_ruined(target, |it| {
            let mut moves = Moves::new();
            for link in &backlinks {
                let end = it.extent(&link.hash)?.map_or(0, |(offset, len)| offset + u64::from(len));
                moves.entry((end, link.hash)).or_default().push(link.other);
            }
            Ok(moves)
        })
    }

    pub(super) fn move_chunks(
        &mut self,
        target: BatchId,
        chunks: &[(ChunkHash, Bytes, Vec<BatchId>)],
    ) -> Result<(), String> {
        let mut moved = SortedMap::<ChunkHash, BatchId>::new();
        for &holder in chunks.iter().flat_map(|it| &it.2).collect::<SortedSet<_>>() {
            let (mut own, mut links) = (Vec::new(), Vec::new());
            for (hash, chunk, _) in chunks {
                if self.unless_ruined(holder, |it| it.target(hash))? != Some(target) {
                    continue;
                }
                match *moved.entry(*hash).or_insert(holder) {
                    other if other == holder => own.push((*hash, &chunk[..])),
                    other => links.push(Link { hash: *hash, len: chunk.len() as u32, other }),
                }
            }
            if !own.is_empty() {
                self.changed(holder, []);
                self.with_existing(holder, |it| it.add_packed(&own, true))?;
            }
            if !links.is_empty() {
                self.write_links(holder, &Record::default(), links)?;
            }
        }
        Ok(())
    }
}
