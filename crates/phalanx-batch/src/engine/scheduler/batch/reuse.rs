//! Looks up items in the result cache before they are granted, and selects the results to cache.
//!
//! A result is cached only if this scheduler has granted its attempt since the item's lookup, so its key has the spec
//! and the secrets that the attempt used. None of this state is recorded: a new scheduler looks the items up again.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_base::NodeId;
use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{BatchId, ItemEnd, Pool, WarningKind};

use super::{Batch, Now, Post};
use crate::engine::protocol::{Ticket, encode};
use crate::engine::ranges::{Ranges, single};
use crate::engine::scheduler::{BACKLOG_BYTES, Scheduler};
use crate::entry::Header;
use crate::model::ItemResult;
use crate::reuse::{CacheEntry, DryRun, Found, Hit, Recipe, ResultKey};

/// The limit on the items of one lookup.
const LOOKUP_ITEMS: u64 = 1_024;

/// The number of waiting misses at which lookups stop running ahead of the grants.
const MISSES_MAX: usize = 32_768;

/// A request to look up items. The driver returns it with the outcome.
pub(in crate::engine) struct Lookup {
    pub(in crate::engine) header: Arc<Header>,
    pub(in crate::engine) secrets: SecretValues,
    /// The items in ascending order. There is at least one.
    pub(in crate::engine) indexes: Vec<u64>,
    /// The driver computes a recipe that is missing.
    pub(in crate::engine) recipe: Option<Recipe>,
}

#[derive(Default)]
pub(super) struct Reuse {
    /// The index from which items await their lookup.
    pub(super) frontier: u64,
    is_looking_up: bool,
    recipe: Option<Recipe>,
    /// The key of each miss, and the MAC of its last grant.
    misses: BTreeMap<u64, (ResultKey, Option<[u8; 16]>)>,
    /// The entries to save before the next commit.
    unsaved: Vec<(ResultKey, CacheEntry)>,
    /// The framing of the pooled processes, and the key of the approval that their results need.
    pool: Option<(Pool, ResultKey)>,
    /// Whether a pooled process has misbehaved, or has ended without a check.
    is_doubted: bool,
}

impl Reuse {
    pub(super) fn new(id: BatchId, epoch: u64, header: &Header) -> Option<Self> {
        (header.spec.is_cached() || header.spec.has::<DryRun>()).then(|| {
            let approval = blake3::derive_key("phalanx pool approval", &encode(&(id, epoch, header.key)));
            let pool = header.spec.command().and_then(|command| Some((command.pool?, approval)));
            Self { pool, ..Self::default() }
        })
    }

    /// Discards all keys, because the secrets have changed.
    pub(super) fn restart(&mut self) {
        (self.frontier, self.recipe, self.misses) = Default::default();
    }

    pub(super) fn note_grant(&mut self, ticket: &Ticket) {
        self.misses.range_mut(ticket.indexes.clone()).for_each(|(_, (_, mac))| *mac = Some(ticket.mac));
    }

    /// Notes the outcome of any attempt, even one that is not recorded.
    pub(super) fn note_attempt(&mut self, end: &ItemEnd) {
        let has_lines = matches!(self.pool, Some((Pool::Lines, _)));
        self.is_doubted |= end.warning().is_some() || (has_lines && end.failure.is_some());
    }

    pub(super) fn note_loss(&mut self, post: &Post) {
        self.is_doubted |= post.pool_check.is_some();
    }

    /// Notes an item's final result.
    pub(super) fn note_result(&mut self, index: u64, ticket: &Ticket, end: &ItemEnd) {
        // The other warnings are about the worker or a pooled process, so a new attempt may do better.
        let is_repeatable = end.warning().is_none_or(|warning| {
            matches!(
                warning.kind,
                WarningKind::NoFile | WarningKind::DiscardedFile | WarningKind::KilledProcess
            )
        });
        if let Some((key, mac)) = self.misses.remove(&index)
            && mac == Some(ticket.mac)
            && end.failure.is_none()
            && is_repeatable
        {
            self.unsaved.push((key, CacheEntry { end: end.clone(), approval: self.pool.map(|it| it.1) }));
        }
    }
}

impl Batch {
    pub(in crate::engine::scheduler) fn next_lookup(&mut self) -> Option<Box<Lookup>> {
        let Reuse { frontier, misses, .. } = self.reuse.as_ref().filter(|it| !it.is_looking_up)?;
        let has_supply = self.next_regular().is_some_and(|next| next.start + LOOKUP_ITEMS < *frontier);
        if !self.is_active()
            || self.journal.bytes > BACKLOG_BYTES
            || (has_supply && misses.len() >= MISSES_MAX)
        {
            return None;
        }
        let open = Ranges::from_iter(Some(*frontier..self.header.items)).difference(&self.journal.live.done);
        let indexes: Vec<_> = open.iter().flatten().take(LOOKUP_ITEMS as usize).collect();
        let reuse = self.reuse.as_mut().filter(|_| !indexes.is_empty())?;
        let secrets = self.secrets.clone().ok()?;
        reuse.is_looking_up = true;
        Some(Box::new(Lookup { header: self.header.clone(), secrets, indexes, recipe: reuse.recipe.take() }))
    }

    fn end_lookup(&mut self, now: Now, me: &NodeId, lookup: Lookup, found: Vec<Found>) {
        let Some(mut reuse) = self.reuse.take() else { return };
        reuse.is_looking_up = false;
        if self.secrets.as_ref() == Ok(&lookup.secrets) {
            reuse.recipe = lookup.recipe;
            let is_dry_run = self.header.spec.has::<DryRun>();
            for Found { index, key, hit } in found {
                reuse.frontier = index + 1;
                // An item that a worker holds, or that has already failed, is left to its attempts.
                match (self.pool.fresh.contains(index), hit) {
                    (true, Some(end)) => self.record_hit(now, me, index, end),
                    (true, None) if is_dry_run => self.record_cancellation(now, me, index, 0),
                    _ => reuse.misses.extend(key.map(|key| (index, (key, None)))),
                }
            }
        }
        self.reuse = Some(reuse);
    }

    fn record_hit(&mut self, now: Now, me: &NodeId, index: u64, mut end: ItemEnd) {
        self.pool.take(single(index), &mut Ranges::default());
        // Without its marker, the result is still right.
        let _ = end.fields.set(&Hit);
        self.journal.push(ItemResult {
            index,
            attempt: 1,
            round: self.journal.live.round,
            is_final: true,
            worker: me.clone(),
            started_ms: now.unix_ms,
            duration_us: 0,
            end,
        });
    }

    /// Makes the cached results of the pooled processes usable, if every process has passed its final check.
    pub(super) fn approve_pool(&mut self) {
        let is_clean = self.posts.values().all(|post| post.pool_check.is_none())
            && self.journal.progress.totals.warnings().is_empty();
        if let Some(reuse) = self.reuse.as_mut().filter(|reuse| is_clean && !reuse.is_doubted) {
            reuse.unsaved.extend(reuse.pool.map(|(_, approval)| (approval, CacheEntry::default())));
        }
    }
}

impl Scheduler {
    /// Processes the outcome for the first items of a lookup, or the reason why they cannot be read.
    pub(in crate::engine) fn handle_lookup(
        &mut self,
        now: Now,
        id: BatchId,
        me: &NodeId,
        lookup: Lookup,
        found: Result<Vec<Found>, String>,
    ) {
        let Some(batch) = self.batches.get_mut(&id) else { return };
        batch.load_error = found.as_ref().err().cloned();
        batch.end_lookup(now, me, lookup, found.unwrap_or_default());
        self.stirred.insert(id);
    }

    /// Returns the new entries of the cache. Save them before the next commit, so that a finished batch has all.
    pub(in crate::engine) fn take_unsaved(&mut self, id: BatchId) -> Vec<(ResultKey, CacheEntry)> {
        let reuse = self.batches.get_mut(&id).and_then(|batch| batch.reuse.as_mut());
        reuse.map(|reuse| std::mem::take(&mut reuse.unsaved)).unwrap_or_default()
    }
}
