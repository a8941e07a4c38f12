//! Serves the requests about stored files and storage workers.

use std::time::Duration;

use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, ChunkHash, Content};
use tokio::time::timeout;

use super::session::{Parts, Session};
use crate::artifact_model::HASHES_MAX;
use crate::backend::Response;
use crate::catalog::Stored;
use crate::entry::Entry;
use crate::error::{BatchError, BatchErrorKind};
use crate::feature::Feature;
use crate::files::link_sources;
use crate::model::{BatchState, Items};
use crate::storage_model::{StorageRequest, StorageResponse, StoredFiles};

/// How long a description reads items and results.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of large files of a batch whose parts a description checks.
const ROOTS_MAX: usize = 32;

impl Session {
    /// Gives a batch the chunks that the principal's own batches have. The caller has authorized a put.
    pub(super) async fn link(
        &self,
        id: BatchId,
        stored: &Stored,
        hashes: Vec<ChunkHash>,
    ) -> Result<Response, BatchError> {
        if hashes.len() > HASHES_MAX {
            return Err(BatchError::invalid(format!("a request may have at most {HASHES_MAX} hashes")));
        }
        let is_eligible = |Entry { header, .. }: &Entry| {
            header.owner == self.principal.name()
                && header.spec.data_set.is_none()
                && self.may_read_output(&header.spec).is_ok()
        };
        let holder = stored.entry.header.spec.group_id(id);
        let spec = &stored.entry.header.spec;
        // The client of a leased batch waits, so it searches only its own class.
        let is_source = |entry: &Entry| {
            let other = &entry.header.spec;
            is_eligible(entry) && (spec.lease.is_none() || other.class == spec.class)
        };
        let sources = link_sources(&self.parts.catalog.entries().borrow(), is_source);
        let is_first = sources == [holder] && !stored.entry.header.is_open;
        if is_first
            || sources.is_empty()
            || !is_eligible(&stored.entry)
            || !self.parts.features.is_committed(Feature::CHUNKS_2)
        {
            return Ok(Response::Done);
        }
        Ok(Response::Hashes(self.parts.files.link(holder, sources, hashes).await))
    }

    /// Checks that a new batch does not inherit chunks through the ID that its client has chosen.
    pub(super) async fn check_holder(&self, holder: BatchId) -> Result<(), BatchError> {
        let is_own =
            || self.parts.catalog.group(holder).map(|it| it.first().header.owner == self.principal.name());
        let is_allowed = match is_own() {
            Ok(is_own) => is_own,
            // Another step of the same pipeline may be created meanwhile.
            Err(_) => !self.parts.files.was_used(holder).await || is_own() == Ok(true),
        };
        let error =
            || BatchError::conflict(format!("the ID {holder} has been used before; submit the batch again"));
        is_allowed.then_some(()).ok_or_else(error)
    }

    pub(super) async fn storage(&self, request: StorageRequest) -> Result<Response, BatchError> {
        let Parts { catalog, files, .. } = &self.parts;
        Ok(Response::Storage(match request {
            StorageRequest::Describe(id) => StorageResponse::Files(self.describe_files(id).await?),
            StorageRequest::Abandon(id) => {
                catalog.catch_up().await?;
                catalog.group(id)?.members.iter().try_for_each(|(_, stored)| self.may_change(stored))?;
                catalog.abandon(id).await.map(|()| StorageResponse::Done)?
            }
            StorageRequest::Cache { is_for_all, clears } => self.cache(is_for_all, clears).await?,
            StorageRequest::Workers => {
                catalog.refresh().await?;
                StorageResponse::Workers(files.describe_workers().await, !files.storage_workers().is_empty())
            }
            StorageRequest::Backup(request) if self.principal.is_admin() => {
                return files.serve_backup(request).await;
            }
            StorageRequest::Audit(id, cursor) if self.principal.is_admin() => {
                StorageResponse::Audit(catalog.audit(id, cursor).await?)
            }
            StorageRequest::Backup(_) | StorageRequest::Audit(..) => {
                return Err(BatchError::new(
                    BatchErrorKind::Denied,
                    "only an admin may save or restore a backup",
                ));
            }
            StorageRequest::Change(..) if !self.principal.is_admin() => {
                return Err(BatchError::new(
                    BatchErrorKind::Denied,
                    "only an admin may change the storage workers",
                ));
            }
            StorageRequest::Change(node, change) => {
                files.change_worker(&node, change).await.map(|()| StorageResponse::Done)?
            }
        }))
    }

    async fn cache(&self, is_for_all: bool, clears: bool) -> Result<StorageResponse, BatchError> {
        if is_for_all && !self.principal.is_admin() {
            return Err(BatchError::new(
                BatchErrorKind::Denied,
                "only an admin may select the caches of all users",
            ));
        }
        self.parts.catalog.catch_up().await?;
        let owner = (!is_for_all).then(|| self.principal.name());
        let usage = self.parts.files.cache_usage(owner).await;
        if clears {
            self.parts.files.clear_cache(owner).await?;
        }
        Ok(StorageResponse::Cache(usage))
    }

    async fn describe_files(&self, id: BatchId) -> Result<StoredFiles, BatchError> {
        let group = self.parts.catalog.group(id)?;
        let spec = &group.first().header.spec;
        if spec.data_set.is_some() {
            return Ok(StoredFiles::default());
        }
        let mut sample = SortedSet::new();
        let read = async {
            for (id, stored) in &group.members {
                self.sample(*id, &stored.entry, &mut sample).await?;
            }
            Ok::<_, BatchError>(())
        };
        let lacks_page = matches!(timeout(SAMPLE_TIMEOUT, read).await, Ok(Err(it)) if it.kind() == BatchErrorKind::Storage);
        let files =
            self.parts.files.describe(spec.group_id(id), sample.into_iter().take(HASHES_MAX).collect()).await;
        Ok(StoredFiles { is_lost: files.is_lost || lacks_page, ..files })
    }

    /// Adds the root chunks of the uploads, and the upper chunks of the files in the first, middle and last pages of items and results.
    async fn sample(
        &self,
        id: BatchId,
        entry: &Entry,
        sample: &mut SortedSet<ChunkHash>,
    ) -> Result<(), BatchError> {
        let spread = |first: u64, end: u64| {
            SortedSet::from_iter(
                (first < end).then(|| [first, first.midpoint(end), end - 1]).into_iter().flatten(),
            )
        };
        let (catalog, expired) = (&self.parts.catalog, entry.header.expired);
        let group = catalog.group(entry.header.spec.group_id(id))?;
        let has_inputs = entry.template.is_none() && !group.has_released_input(&*catalog.get(id)?);
        let (spec, mut large) = (&entry.header.spec, Vec::new());
        let mut add = |content: &Content| {
            if let Content::Stored { len, hash } = *content
                && sample.insert(hash)
                && len > CHUNK_BYTES as u64
            {
                large.push(hash);
            }
        };
        if let Some(uploads) = spec.uploads()
            && entry.template.is_none()
            && entry.state() != BatchState::Submitting
        {
            uploads.shared.iter().chain([&uploads.tree]).for_each(&mut add);
        }
        // The inputs of a schedule's run belong to its template.
        for index in spread(expired.items, if has_inputs { entry.header.items } else { 0 }) {
            if let (_, Items::List(items)) = self.parts.catalog.items(id, index).await? {
                items.iter().flat_map(|item| spec.layout().contents(item)).for_each(|file| add(&file));
            }
        }
        for page in spread(expired.pages, if group.is_released(id) { 0 } else { entry.progress.pages }) {
            for result in self.parts.catalog.results(id, page).await? {
                add(&result.end.output);
                result.end.files.iter().for_each(|file| add(&file.content));
            }
        }
        for root in large.into_iter().take(ROOTS_MAX) {
            let parts = self.parts.files.get(spec.group_id(id), None, root).await?;
            sample.extend(parts.as_chunks::<32>().0);
        }
        Ok(())
    }
}
