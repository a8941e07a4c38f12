//! Looks up items in the result cache before they are granted, and selects the results to cache.
//!
//! A result is cached only if this scheduler has granted its attempt since the item's lookup, so its key has the spec
//! and the secrets that the attempt used. None of this state is recorded: a new scheduler looks the items up again.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{BatchId, ItemEnd, Pool, WarningKind};

use super::workers::{Worker, Workers};
use crate::engine::protocol::{Ticket, encode};
use crate::engine::ranges::Ranges;
use crate::model::Totals;
use crate::model::entry::Header;
use crate::model::in_place::ChangedInput;
use crate::reuse::{CacheEntry, DryRun, Execution, Found, Recipe, ResultKey};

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
    /// The batch's ID if it is a step, whose cached results name their execution.
    step: Option<BatchId>,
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
            Self { pool, step: header.spec.step.is_some().then_some(id), ..Self::default() }
        })
    }

    /// Discards all keys, because the secrets have changed.
    pub(super) fn restart(&mut self) {
        self.frontier = 0;
        self.recipe = None;
        self.misses.clear();
    }

    pub(super) fn note_grant(&mut self, ticket: &Ticket) {
        self.misses.range_mut(ticket.indexes.clone()).for_each(|(_, (_, mac))| *mac = Some(ticket.mac));
    }

    /// Notes the outcome of any attempt, even one that is not recorded.
    pub(super) fn note_attempt(&mut self, end: &ItemEnd) {
        let has_lines = matches!(self.pool, Some((Pool::Lines, _)));
        self.is_doubted |= end.warning().is_some() || (has_lines && end.failure.is_some());
    }

    pub(super) fn note_loss(&mut self, worker: &Worker) {
        self.is_doubted |= worker.reported.pool_check.is_some();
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
            && !matches!(end.fields.get(), Ok(Some(ChangedInput)))
        {
            let mut end = end.clone();
            if let Some(id) = self.step {
                // Without the field, the steps after this one merely run once more.
                let _ = end.fields.set(&Execution::of_item(id, index));
            }
            self.unsaved.push((key, CacheEntry { end, approval: self.pool.map(|it| it.1) }));
        }
    }

    /// Starts the next lookup, if one is needed. `next_grant` is the first item that waits for a worker.
    pub(super) fn begin_lookup(
        &mut self,
        header: &Arc<Header>,
        secrets: &SecretValues,
        done: &Ranges,
        next_grant: Option<u64>,
    ) -> Option<Box<Lookup>> {
        let is_ahead = next_grant.is_some_and(|next| next + LOOKUP_ITEMS < self.frontier);
        if self.is_looking_up || (is_ahead && self.misses.len() >= MISSES_MAX) {
            return None;
        }

        let open = Ranges::from_iter(Some(self.frontier..header.items)).difference(done);
        let indexes: Vec<_> = open.iter().flatten().take(LOOKUP_ITEMS as usize).collect();
        if indexes.is_empty() {
            return None;
        }

        self.is_looking_up = true;
        Some(Box::new(Lookup {
            header: header.clone(),
            secrets: secrets.clone(),
            indexes,
            recipe: self.recipe.take(),
        }))
    }

    /// Ends a lookup, given the current `secrets`. Returns the `fresh` items that must not run, each with its cached
    /// result. In a dry run, that includes the misses.
    pub(super) fn end_lookup(
        &mut self,
        lookup: Lookup,
        found: Vec<Found>,
        secrets: Option<&SecretValues>,
        fresh: &Ranges,
    ) -> Vec<(u64, Option<ItemEnd>)> {
        self.is_looking_up = false;
        if secrets != Some(&lookup.secrets) {
            return Vec::new();
        }
        self.recipe = lookup.recipe;

        let is_dry_run = lookup.header.spec.has::<DryRun>();
        let mut decided = Vec::new();
        for Found { index, key, hit } in found {
            self.frontier = index + 1;
            // An item that a worker holds, or that has already failed, is left to its attempts.
            if fresh.contains(index) && (hit.is_some() || is_dry_run) {
                decided.push((index, hit));
            } else if let Some(key) = key {
                self.misses.insert(index, (key, None));
            }
        }
        decided
    }

    /// Makes the cached results of the pooled processes usable, if every process has passed its final check.
    pub(super) fn approve_pool(&mut self, workers: &Workers, totals: &Totals) {
        let is_clean =
            workers.all().all(|worker| worker.reported.pool_check.is_none()) && totals.warnings().is_empty();
        if let Some((_, approval)) = self.pool
            && is_clean
            && !self.is_doubted
        {
            self.unsaved.push((approval, CacheEntry::default()));
        }
    }

    pub(super) fn take_unsaved(&mut self) -> Vec<(ResultKey, CacheEntry)> {
        std::mem::take(&mut self.unsaved)
    }
}
