//! Combines the files of `batch retry --upload` with those that the batch already has.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::TryStreamExt;
use phalanx_base::sorted::{SharedSort, SortedSet};
use phalanx_batch::internal::{Amendment, BatchState, Patch, Patterns, Spec, Status, UploadExclusions};
use phalanx_batch::{BatchError, BatchErrorKind};
use phalanx_jobs::items::{
    BatchId, ChunkStore, Command, ContentError, TreeEntry, Uploads, read_tree, tree_order,
};

use super::content::Discard;
use super::uplink::Uplink;
use super::upload_paths::{Root, find};
use super::uploads::{SHARED_AGE_MIN, UploadPlan, as_path, check_reserved, reserved, warn_of_skipped};
use super::warnings::WarningSink;
use crate::error::{invalid, transfer_error};

/// The entries that each slot gets, and the shared ones.
type Trees = [Vec<TreeEntry>; 2];

/// Stores the uploads and the shared files in `paths`, and adds them to an amendment that the caller then sends. The
/// paths are relative to `directory`.
pub async fn replace_uploads(
    uplink: &Uplink<'_>,
    status: &Status,
    amendment: &mut Amendment,
    directory: &Path,
    paths: [&[PathBuf]; 2],
    warnings: &WarningSink,
) -> Result<(), BatchError> {
    let name = &status.spec.name;
    if status.state == BatchState::Succeeded {
        return Err(BatchError::new(
            BatchErrorKind::Conflict,
            format!("batch {name} has succeeded, so no item would run with the new files"),
        ));
    }
    let roots = paths
        .into_iter()
        .zip([false, true])
        .flat_map(|(paths, is_shared)| paths.iter().map(move |path| Root::new(directory, path, is_shared)));
    let roots = roots.collect::<Result<_, _>>().map_err(invalid)?;
    let mut changes = Vec::new();
    for overlay in Overlay::assign(uplink, status, &amendment.targets, roots, warnings).await? {
        let (id, base) = (overlay.id, overlay.revision);
        let (plan, uploads) = overlay.plan(warnings).await?;
        uplink.meter.expect(plan.stored_bytes(), None);
        let store = uplink.linked_store(id);
        plan.send(&store).await.map_err(|error| store.explain(error))?;
        let patch = Patch { uploads: Some(uploads), ..Patch::default() };
        changes.push(Amendment { targets: vec![id], patch, base, retry: None });
    }
    // An amendment holds the uploads of one step. The other steps change first, so the retry starts no old script.
    for change in changes {
        if amendment.targets == change.targets || amendment.patch == Patch::default() {
            (amendment.targets, amendment.base) = (change.targets, change.base);
            amendment.patch.uploads = change.patch.uploads;
        } else {
            warnings.report_all(&uplink.batches.amend(status.id, change).await?);
        }
    }
    Ok(())
}

/// A batch or step with its current uploads.
struct Overlay {
    id: BatchId,
    revision: u32,
    command: Command,
    old: Trees,
    exclusions: UploadExclusions,
    /// The new paths. Each replaces whatever the batch has at or below its name.
    roots: Vec<Root>,
}

impl Overlay {
    /// Assigns each path of `--upload` and `--share` to the unfinished steps that have it. A path that none has goes to
    /// the `targets`, and to the steps that change anyway, whose new scripts may need it. Returns the changed steps.
    async fn assign(
        uplink: &Uplink<'_>,
        status: &Status,
        targets: &[BatchId],
        mut roots: Vec<Root>,
        warnings: &WarningSink,
    ) -> Result<Vec<Self>, BatchError> {
        let steps = status.steps.iter().chain(status.steps.is_empty().then_some(status));
        let mut overlays = Vec::new();
        for &Status { id, .. } in steps.filter(|step| step.state != BatchState::Succeeded) {
            let spec = uplink.batches.find(&id.to_string()).await?.spec;
            let Some(command) = spec.command() else { continue };
            let store = Uplink::new(uplink.batches).store(id);
            let old = read_trees(&spec, command.clone(), &store).await;
            let old = old.map_err(|error| {
                store.explain(transfer_error("cannot read the batch's uploads", &error.0))
            })?;
            let roots = roots.iter().filter(|root| has(&old, root)).cloned().collect();
            let exclusions = spec.fields.get().map_err(invalid)?.unwrap_or_default();
            overlays.push(Self { id, revision: spec.revision(), command, old, exclusions, roots });
        }
        roots.retain(|root| !overlays.iter().any(|it| has(&it.old, root)));
        overlays.retain(|it| !it.roots.is_empty() || !roots.is_empty() && targets.contains(&it.id));
        if overlays.is_empty() {
            let name = &status.spec.name;
            return Err(BatchError::new(
                BatchErrorKind::Conflict,
                format!("batch {name} runs no command, or you may not change it"),
            ));
        }
        for Root { name, .. } in &roots {
            let similar = overlays.iter().flat_map(|it| names(&it.old)).find(|old| name.ends_with(old));
            let hint =
                similar.map(|old| format!(": change the directory so that its path is {}", old.display()));
            let (name, hint) = (name.display(), hint.unwrap_or_default());
            warnings.report(&format!("the batch has no upload named {name}, so nothing is replaced{hint}"));
        }
        for overlay in &mut overlays {
            overlay.roots.extend_from_slice(&roots);
        }
        Ok(overlays)
    }

    /// Hashes the new files, and combines them with the old ones.
    async fn plan(mut self, warnings: &WarningSink) -> Result<(UploadPlan, Uploads), BatchError> {
        let excluded = Arc::new(Patterns::new(&self.exclusions.0).map_err(invalid)?);
        for root in &mut self.roots {
            root.excluded = excluded.clone();
        }

        let found = find(&self.roots, reserved(&self.command)).map_err(invalid)?;
        warn_of_skipped(&found, warnings).map_err(invalid)?;
        let mut plan = UploadPlan::hash(found, None, None).await?;
        check_reserved(&plan.trees[0], &self.command).map_err(invalid)?;
        merge(&mut plan.trees, self.old).map_err(invalid)?;
        let uploads = plan.write_trees(&Discard).await.map_err(|error| invalid(error.0))?;
        Ok((plan, uploads))
    }
}

fn names(trees: &Trees) -> impl Iterator<Item = &Path> {
    trees.iter().flatten().map(|entry| as_path(entry.path()))
}

fn has(trees: &Trees, root: &Root) -> bool {
    names(trees).any(|name| name.starts_with(&root.name))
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
    let replaced: SortedSet<&Path> = new[0].iter().map(|entry| as_path(entry.path())).collect();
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
        new.shared_sort_by(|one, other| tree_order(one.path(), other.path()));
    }
    Ok(())
}

fn ages(trees: &mut Trees) -> impl Iterator<Item = &mut u32> {
    trees
        .iter_mut()
        .flatten()
        .filter_map(|entry| if let TreeEntry::File(_, age) = entry { Some(age) } else { None })
}
