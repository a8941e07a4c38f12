//! Combines the files of `batch retry --upload` with those that the batch already has.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures_util::TryStreamExt;
use phalanx_batch::internal::Spec;
use phalanx_jobs::items::{ChunkStore, Command, ContentError, TreeEntry, Uploads, read_tree, tree_order};

use super::content::Discard;
use super::upload_paths::{Root, find};
use super::uploads::{SHARED_AGE_MIN, UploadPlan, as_path, check_reserved, reserved, warn_of_skipped};
use super::warnings::{self, Warnings};
use crate::compat::remote_failure;
use crate::exit::Failure;

/// The entries that each slot gets, and the shared ones.
type Trees = [Vec<TreeEntry>; 2];

impl UploadPlan {
    /// Hashes the paths of `--upload` and `--share`. Each replaces whatever the batch has at or below its name.
    pub(super) async fn overlay(
        spec: &Spec,
        paths: [&[PathBuf]; 2],
        store: &dyn ChunkStore,
    ) -> Result<(Self, Uploads), Failure> {
        let Some(command) = spec.command() else {
            return Err(Failure::failed(format!(
                "batch {} runs no command, or you may not change it",
                spec.name
            )));
        };
        let roots = paths.into_iter().zip([false, true]).flat_map(|(paths, is_shared)| {
            paths.iter().map(move |path| Root::new(Path::new(""), path, is_shared))
        });
        let roots: Vec<_> = roots.collect::<Result<_, _>>().map_err(Failure::usage)?;
        let found = find(&roots, reserved(&command)).map_err(Failure::usage)?;
        warn_of_skipped(&found, Warnings { strict: false }).map_err(Failure::usage)?;
        let mut plan = Self::hash(found, &Discard).await?;
        check_reserved(&plan.trees[0], &command).map_err(Failure::usage)?;
        let old = read_trees(spec, command, store).await;
        let old = old.map_err(|error| remote_failure("cannot read the batch's uploads", &error.0))?;
        for Root { name, .. } in &roots {
            if !old.iter().flatten().any(|entry| as_path(entry.path()).starts_with(name)) {
                warnings::print(&format!(
                    "the batch has no upload named {}, so nothing is replaced",
                    name.display()
                ));
            }
        }
        merge(&mut plan.trees, old).map_err(Failure::usage)?;
        let uploads = plan.write_trees(&Discard).await.map_err(|error| Failure::usage(error.0))?;
        Ok((plan, uploads))
    }
}

async fn read_trees(spec: &Spec, command: Command, store: &dyn ChunkStore) -> Result<Trees, ContentError> {
    let Some(Uploads { tree, shared, .. }) = spec.uploads() else {
        return Ok([command.uploads.into_iter().map(|file| TreeEntry::File(file, 0)).collect(), Vec::new()]);
    };
    let read = |tree| read_tree(&tree, store).try_collect();
    Ok([read(tree).await?, read(shared.unwrap_or_default()).await?])
}

/// Adds the old entries that no new one replaces, as older files. The shared tree stays the same unless it has new files.
fn merge(new: &mut Trees, mut old: Trees) -> Result<(), String> {
    let replaced: BTreeSet<&Path> = new[0].iter().map(|entry| as_path(entry.path())).collect();
    for tree in &mut old {
        tree.retain(|entry| !as_path(entry.path()).ancestors().any(|path| replaced.contains(path)));
    }
    for share in old[0].iter().filter(|it| matches!(it, TreeEntry::Shared(_))).map(|it| as_path(it.path())) {
        let mut inside = new[0].extract_if(.., |entry| as_path(entry.path()).starts_with(share));
        if inside.any(|entry| !matches!(entry, TreeEntry::Shared(_))) {
            return Err(format!("{} is shared: replace its files with --share", share.display()));
        }
    }
    let shift = ages(new).map(|age| *age + 1).max().unwrap_or(0);
    let limit = if new[1].is_empty() { SHARED_AGE_MIN } else { u32::MAX };
    ages(&mut old).filter(|age| **age < limit).for_each(|age| *age = age.saturating_add(shift).min(limit));
    for (new, old) in new.iter_mut().zip(old) {
        new.extend(old);
        new.sort_by(|one, other| tree_order(one.path(), other.path()));
    }
    Ok(())
}

fn ages(trees: &mut Trees) -> impl Iterator<Item = &mut u32> {
    trees
        .iter_mut()
        .flatten()
        .filter_map(|entry| if let TreeEntry::File(_, age) = entry { Some(age) } else { None })
}
