//! Verifies and prunes a directory of backups, without a cluster.

use std::fmt;
use std::ops::RangeInclusive;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::ChunkHash;
use serde::Serialize;

use super::Messages;
use super::manifest::{Manifest, list_names};
use super::repository::Repository;
use crate::forms::{ApiError, Size, plural};

/// The number of hashes in memory, above which the chunks are processed in several passes.
const PASS_HASHES: u64 = 1 << 20;

/// The number of damaged chunks whose errors are reported.
const ERRORS_MAX: usize = 10;

/// The distinct pages of some backups, each with the approximate number of its hashes.
#[derive(Default)]
struct Pages(SortedMap<ChunkHash, u64>);

impl Pages {
    fn add(&mut self, manifest: &Manifest) {
        for saved in &manifest.holders {
            self.0.extend(saved.pages.iter().map(|page| (*page, saved.chunks / saved.pages.len() as u64)));
        }
    }

    /// Returns the first bytes of the hashes in each pass.
    fn passes(&self) -> Vec<RangeInclusive<u8>> {
        let width = 256 / self.0.values().sum::<u64>().div_ceil(PASS_HASHES).clamp(1, 256);
        (0..=u8::MAX)
            .step_by(width as usize)
            .map(|first| first..=first.saturating_add((width - 1) as u8))
            .collect()
    }

    /// Reads each chunk once, and returns the pages that are damaged or list a damaged chunk.
    fn damaged(&self, repository: &Repository, messages: &Messages) -> SortedSet<ChunkHash> {
        let (mut damaged, mut errors) = (SortedSet::new(), 0);
        let mut report = |error: ApiError| {
            errors += 1;
            if errors <= ERRORS_MAX {
                messages.send(error);
            }
        };
        for pass in self.passes() {
            let mut is_intact = SortedMap::new();
            for &page in self.0.keys() {
                let hashes = repository.page(page).unwrap_or_default();
                for hash in hashes.iter().copied().chain([page]).filter(|hash| pass.contains(&hash[0])) {
                    let check = || repository.get(hash).map_err(&mut report).is_ok();
                    damaged.extend((!*is_intact.entry(hash).or_insert_with(check)).then_some(page));
                }
                damaged.extend(hashes.is_empty().then_some(page));
            }
        }
        damaged
    }
}

/// The outcome of verifying one backup.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct BackupVerdict {
    /// The backup's number.
    pub backup: u64,
    /// Why the backup cannot be restored completely, or `None` if it can.
    pub problem: Option<String>,
}

pub(super) fn verify(repository: &Repository, numbers: &[u64], messages: &Messages) -> Vec<BackupVerdict> {
    let mut pages = Pages::default();
    numbers.iter().flat_map(|number| repository.manifest(*number)).for_each(|it| pages.add(&it));
    let damaged = pages.damaged(repository, messages);
    let check = |number| {
        let (manifest, _) = repository.load(number).map_err(|error| error.to_string())?;
        let is_bad = |page| damaged.contains(page) || !pages.0.contains_key(page);
        let affected = manifest.holders.iter().filter(|saved| saved.pages.iter().any(is_bad));
        let names = Vec::from_iter(affected.map(|saved| &saved.holder.name));
        if !names.is_empty() {
            return Err(format!("files of {} are damaged or missing", list_names(names)));
        }
        match manifest.summary(number).incomplete {
            names if names.is_empty() => Ok(()),
            names => Err(format!("the cluster had already lost files of {}", list_names(&names))),
        }
    };
    numbers.iter().map(|&backup| BackupVerdict { backup, problem: check(backup).err() }).collect()
}

/// The outcome of pruning a directory of backups. It displays as a sentence.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct PrunedBackups {
    /// The numbers of the removed backups.
    pub removed: Vec<u64>,
    /// The size of the deleted files.
    pub freed_bytes: u64,
}

impl fmt::Display for PrunedBackups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "removed {} and {} of files",
            plural(self.removed.len(), "old backup"),
            Size(self.freed_bytes)
        )
    }
}

/// Keeps the newest `keep` backups and the newest complete one, and deletes everything that those do not need.
///
/// A backup counts as complete only if it passes [`verify`], or has just been `saved` without losses.
pub(super) fn prune(
    repository: &Repository,
    keep: usize,
    saved: Option<u64>,
    messages: &Messages,
) -> Result<PrunedBackups, ApiError> {
    let mut pruned = PrunedBackups::default();
    let mut pages = Pages::default();
    let mut has_complete = false;
    let unknown = |error: ApiError| {
        error.with_hint(
            "old backups were not pruned; delete those that `phalanx backup verify` reports as damaged",
        )
    };
    for (age, number) in repository.numbers()?.into_iter().rev().enumerate() {
        if age < keep || !has_complete {
            let manifest = repository.manifest(number).map_err(unknown)?;
            let is_complete = manifest.summary(number).incomplete.is_empty()
                && (has_complete
                    || saved == Some(number)
                    || verify(repository, &[number], messages)[0].problem.is_none());
            // Without an intact backup, a damaged one may be the only one that has some file.
            if age < keep || manifest.summary(number).incomplete.is_empty() {
                has_complete |= is_complete;
                pages.add(&manifest);
                continue;
            }
        }
        pruned.removed.insert(0, number);
    }
    pages.0.keys().try_for_each(|page| repository.page(*page).map(drop)).map_err(unknown)?;
    pruned.removed.iter().try_for_each(|number| repository.remove(*number))?;
    repository.clean()?;
    for pass in pages.passes() {
        let mut used = SortedSet::new();
        for &page in pages.0.keys() {
            used.extend(
                repository.page(page)?.into_iter().chain([page]).filter(|hash| pass.contains(&hash[0])),
            );
        }
        for first_byte in pass {
            pruned.freed_bytes += repository.sweep(first_byte, |hash| used.contains(hash))?;
        }
    }
    Ok(pruned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_cover_every_hash_once() {
        for count in [0, 1, 2, 3, 100, 256, 1_000] {
            let passes = Pages([([0; 32], count * PASS_HASHES)].into()).passes();
            assert!(passes.len() as u64 >= count.min(256) && passes.into_iter().flatten().eq(0..=u8::MAX));
        }
    }
}
