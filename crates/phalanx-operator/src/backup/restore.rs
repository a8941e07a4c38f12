//! Restores a backup. The state comes last, so that nothing runs before its files are durable.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;

use crate::api::Context;
use crate::api::state::snapshots;
use crate::api::vault::ListSecrets;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use phalanx::SetName;
use phalanx_base::sorted::SharedSort;
use phalanx_batch::internal::{BackupRequest, FileHolder};
use phalanx_jobs::items::{BatchId, ChunkHash};

use super::manifest::{Backup, References, SavedHolder, list_names};
use super::repository::Repository;
use super::session::{CHUNKS_IN_FLIGHT, Session};
use super::{Backups, Messages};
use crate::forms::ApiError;

/// The number of holders in which the nodes search for a chunk, and the number of chunks that they verify at once.
const SOURCES_MAX: usize = 1_024;
const LINKS_MAX: usize = 256;

/// The number of concurrent reads. Each takes a thread, for which the allocator keeps megabytes.
const READS_IN_FLIGHT: usize = 4;

struct Uploader<'a> {
    repository: &'a Repository,
    session: &'a Session,
    options: &'a Backups,
    /// The names of the holders whose damaged chunks were skipped.
    skipped: RefCell<BTreeSet<String>>,
}

pub(super) async fn restore(
    cx: &Context,
    repository: &Repository,
    number: u64,
    options: &Backups,
) -> Result<Backup, ApiError> {
    let loaded = repository.run(move |it| it.load(number)).await;
    let (mut manifest, references) =
        loaded.map_err(|it| it.with_hint("choose another backup with --backup"))?;
    let (mut summary, cluster) = (manifest.summary(number), &manifest.snapshot.cluster);
    if !options.is_forced && cx.client().await?.status().await?.cluster != *cluster {
        return Err(ApiError::failed(format!(
            "the backup comes from another cluster, {cluster:?}; pass --force to restore it into this one"
        )));
    }
    snapshots::check_supported(cx, references.requirement.as_ref()).await?;

    let holders = &mut manifest.holders;
    holders.retain(|saved| saved.chunks > 0);
    // Large holders come first, because they are the most valuable sources of links.
    holders
        .shared_sort_by_cached_key(|it| (it.holder.owner.clone(), std::cmp::Reverse(it.bytes), it.holder.id));
    let session = Session::begin(
        cx.batches(),
        options.messages.clone(),
        Some(holders.iter().map(|it| it.holder.id).collect()),
    )
    .await?;
    let uploader = Uploader { repository, session: &session, options, skipped: RefCell::default() };
    let upload = Box::pin(async {
        create_data_sets(cx, &references, holders).await?;
        uploader.upload(holders).await
    });
    let restore = async {
        let uploaded = session.run(upload).await;
        uploaded.map_err(|it| it.with_hint("the state was not restored; repeat the command to continue"))?;
        let file = File::open(repository.snapshot(number)).map_err(ApiError::failed)?;
        snapshots::restore_backup(&cx.after_failover().await, options.is_forced, file).await
    };
    if let Err(error) = restore.await {
        session.end().await;
        return Err(error);
    }
    references.report_omissions(&options.messages);
    summary.incomplete.extend(uploader.skipped.take());
    Ok(Backup { transferred_bytes: Some(session.transferred_bytes.get()), ..summary })
}

pub(super) async fn warn_of_wrong_secret(cx: &Context, messages: &Messages) {
    match cx.invoke(ListSecrets {}).await {
        Ok(secrets) if secrets.iter().all(|it| it.readable) => {}
        Ok(secrets) => messages.send(format_args!(
            "warning: the cluster's secret cannot decrypt these values in the vault: {}; add the secret from the \
             time of the backup as the second line of the secret file",
            list_names(secrets.iter().filter(|it| !it.readable).map(|it| &it.name))
        )),
        Err(error) => messages.send(format_args!("warning: cannot check whether the vault is readable: {error}")),
    }
}

/// Creates the missing data sets that store files. They keep their new replica sets when the state is restored.
async fn create_data_sets(
    cx: &Context,
    references: &References,
    holders: &[SavedHolder],
) -> Result<(), ApiError> {
    for (name, policy) in &references.data_sets {
        if holders.iter().all(|saved| saved.holder.data_set.as_ref() != Some(name)) {
            continue;
        }
        let (calls, set) = (cx.calls().await?, SetName::new(name).map_err(ApiError::failed)?);
        if calls.data_sets().await?.iter().any(|(existing, policy)| *existing == set && !policy.is_removed) {
            continue;
        }
        if calls.orphaned_data_sets().await?.iter().any(|orphan| orphan.set == set) {
            return Err(ApiError::failed(format!(
                "workers still have the data set {set}; run `phalanx data adopt {set}`"
            )));
        }
        calls.create_data_set(set, policy.clone(), false).await?;
    }
    Ok(())
}

impl Uploader<'_> {
    async fn upload(&self, holders: &[SavedHolder]) -> Result<(), ApiError> {
        self.session.progress.set((0, holders.len()));
        // Only the batches of one user share chunks.
        for own in holders.chunk_by(|a, b| a.holder.owner.is_some() && a.holder.owner == b.holder.owner) {
            let mut sources = Vec::new();
            for SavedHolder { holder, pages, .. } in own {
                for page in pages {
                    self.upload_page(holder, &sources, *page).await.map_err(|error| {
                        error.wrap(|error| format!("cannot restore the files of {}: {error}", holder.name))
                    })?;
                }
                sources
                    .extend((holder.data_set.is_none() && sources.len() < SOURCES_MAX).then_some(holder.id));
                self.session.progress.update(|(done, all)| (done + 1, all));
            }
        }
        Ok(())
    }

    async fn upload_page(
        &self,
        holder: &FileHolder,
        sources: &[BatchId],
        page: ChunkHash,
    ) -> Result<(), ApiError> {
        let put = |chunk: Option<Vec<u8>>| async move {
            let Some(chunk) = chunk else { return Ok(()) };
            let size = chunk.len() as u64;
            self.session.call(BackupRequest::Put(holder.clone(), chunk.into())).await?;
            self.session.transferred_bytes.update(|bytes| bytes + size);
            Ok::<_, ApiError>(())
        };
        for hashes in self.read(holder, page).await?.unwrap_or_default().as_chunks().0.chunks(LINKS_MAX) {
            let mut missing = hashes.to_vec();
            if holder.data_set.is_none() {
                let link = BackupRequest::Link(holder.id, sources.to_vec(), missing);
                missing = self.session.hashes(link).await?;
            }
            let chunks = stream::iter(missing).map(|hash| self.read(holder, hash)).buffered(READS_IN_FLIGHT);
            chunks.try_for_each_concurrent(CHUNKS_IN_FLIGHT, put).await?;
        }
        Ok(())
    }

    /// Returns a chunk of the backup, or `None` if it is skipped.
    async fn read(&self, holder: &FileHolder, hash: ChunkHash) -> Result<Option<Vec<u8>>, ApiError> {
        match self.repository.run(move |it| it.get(hash)).await {
            Ok(chunk) => Ok(Some(chunk)),
            Err(_) if self.options.skips_damaged => {
                self.skipped.borrow_mut().insert(holder.name.clone());
                Ok(None)
            }
            Err(error) => {
                Err(error.wrap(|error| format!("{error}; choose another --backup, or pass --skip-damaged")))
            }
        }
    }
}
