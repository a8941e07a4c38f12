//! Serves the requests about stored files and storage workers.

use phalanx_jobs::items::{BatchId, ChunkHash};

use super::session::{Parts, Session};
use crate::catalog::Stored;
use crate::model::artifact::HASHES_MAX;
use crate::model::backend::Response;
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::feature;
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::store::link_sources;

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
            || !self.parts.releases.is_in_use(&feature::CHUNKS_2)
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
            StorageRequest::Describe(id) => StorageResponse::Files(catalog.describe_files(id).await?),
            StorageRequest::Findings => StorageResponse::Findings(catalog.file_findings().await),
            StorageRequest::CurrentFindings(only) => {
                StorageResponse::CurrentFindings(Box::pin(catalog.current_findings(only)).await)
            }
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
}
