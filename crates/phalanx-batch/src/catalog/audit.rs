//! Checks that the chunks to which a batch or pipeline refers exist, in parts that fit the time of a request.

use std::time::Duration;

use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{BatchId, Content};
use tokio::time::{Instant, timeout};

use super::archive::Series;
use super::references::References;
use super::tree_store::TreeStore;
use super::{Catalog, Group};
use crate::artifact_model::{self, StoredArtifact};
use crate::backup_model::{Audit, AuditCursor};
use crate::entry::Phase;
use crate::error::{BatchError, BatchErrorKind};
use crate::removal_model::FileLosses;

/// The time and the number of chunks after which a request starts no further part.
const REQUEST_MAX: (Duration, usize) = (Duration::from_secs(2), 2_048);

/// The time limit of a request. A client gives up on a node that is silent for much longer.
const TIMEOUT: Duration = Duration::from_secs(25);

/// How often a part is checked before its failure counts, because a batch may release files during an audit.
const ATTEMPTS: u32 = 2;

impl Catalog {
    /// Audits all batches, pipelines, templates of schedules and artifacts, except those in data sets.
    pub(crate) async fn find_losses(&self) -> Result<FileLosses, BatchError> {
        self.catch_up().await?;
        let mut losses = FileLosses::default();

        for group in self.all_groups(|entry| entry.header.spec.data_set.is_none()) {
            match self.audit_to_end(group.id).await? {
                Audit::Complete => {}
                Audit::Missing => losses.lost.push(group.name().to_owned()),
                Audit::Continue(_) | Audit::Unknown => losses.unconfirmed.push(group.name().to_owned()),
            }
        }

        for (hash, record) in self.0.records.list(artifact_model::TABLE) {
            let name = format!("artifact {hash:.12}");
            match self.audit_artifact(&hash, &record.value).await {
                Ok(()) => {}
                Err(error) if error.kind() == BatchErrorKind::Storage => losses.lost.push(name),
                Err(_) => losses.unconfirmed.push(name),
            }
        }
        Ok(losses)
    }

    async fn audit_to_end(&self, holder: BatchId) -> Result<Audit, BatchError> {
        let mut cursor = AuditCursor::default();
        let mut attempt = 1;
        loop {
            match self.audit(holder, cursor).await {
                Ok(Audit::Continue(next)) => {
                    cursor = next;
                    attempt = 1;
                }
                Ok(Audit::Missing | Audit::Unknown) if attempt < ATTEMPTS => attempt += 1,
                Err(error) if error.kind() == BatchErrorKind::NotFound => return Ok(Audit::Complete),
                outcome => return outcome,
            }
        }
    }

    async fn audit_artifact(&self, hash: &str, record: &[u8]) -> Result<(), BatchError> {
        let hash = blake3::Hash::from_hex(hash).map_err(BatchError::invalid)?.into();
        let StoredArtifact { id, len } = StoredArtifact::decode(record)
            .ok_or_else(|| BatchError::invalid("a newer version stored the artifact"))?;
        // No job refers to an artifact whose upload is incomplete.
        let Some(len) = len else { return Ok(()) };

        let store = TreeStore::of_artifact(&self.0.files, id);
        let chunks = Content::Stored { len, hash }.chunks(&store).await.map_err(|it| store.explain(it))?;
        self.0.files.check_stored(id, None, chunks.into_iter().collect()).await
    }

    pub(crate) async fn audit(&self, holder: BatchId, cursor: AuditCursor) -> Result<Audit, BatchError> {
        self.catch_up().await?;
        let group = self.group(holder)?;
        let header = &group.first().header;
        // These batches may refer to files that their clients have not sent.
        if header.phase == Phase::Submitting || group.is_abandoned() || header.spec.lease.is_some() {
            return Ok(Audit::Complete);
        }
        match timeout(TIMEOUT, Box::pin(self.audit_parts(&group, cursor))).await {
            Ok(Err(error)) if error.kind() == BatchErrorKind::Storage => Ok(Audit::Missing),
            Ok(Ok(audit)) => Ok(audit),
            Ok(Err(_)) | Err(_) => Ok(Audit::Unknown),
        }
    }

    async fn audit_parts(&self, group: &Group, mut cursor: AuditCursor) -> Result<Audit, BatchError> {
        let (started, mut chunks) = (Instant::now(), SortedSet::new());
        while started.elapsed() < REQUEST_MAX.0
            && chunks.len() < REQUEST_MAX.1
            && let Some((id, stored)) = group.members.get(cursor.member)
        {
            let mut references = References { catalog: self, id: *id, stored, chunks: &mut chunks };
            let Some((series, live, with_files)) = references.live_pages(group).get(cursor.series).cloned()
            else {
                references.add_unpaged().await?;
                cursor = AuditCursor { member: cursor.member + 1, ..AuditCursor::default() };
                continue;
            };
            let start = cursor.position.max(live.start);
            cursor.position =
                live.end.min(start.saturating_add(if series == Series::Items { 1_024 } else { 16 }));
            references.add_pages(series, start..cursor.position, with_files).await?;
            if cursor.position == live.end {
                (cursor.series, cursor.position) = (cursor.series + 1, 0);
            }
        }
        self.0.files.check_stored(group.id, group.first().header.spec.data_set.as_deref(), chunks).await?;
        Ok(if cursor.member < group.members.len() { Audit::Continue(cursor) } else { Audit::Complete })
    }
}
