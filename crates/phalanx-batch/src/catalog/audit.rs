//! Checks that the chunks to which a batch or pipeline refers still exist.
//!
//! An audit is split into parts, each of which is short enough for one request. A *holder* is the unit to which stored chunks
//! belong, such as a batch, a pipeline or an artifact.

use std::time::Duration;

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{BatchId, ChunkHash, Content};
use tokio::time::{Instant, timeout, timeout_at};

use super::archive::Series;
use super::references::References;
use super::tree_store::TreeStore;
use super::{Catalog, Group};
use crate::model::BatchState;
use crate::model::artifact::{self, HASHES_MAX, StoredArtifact};
use crate::model::backup::{Audit, AuditCursor};
use crate::model::entry::Phase;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::removal::FileLosses;
use crate::model::storage::{FileFindings, StoredFiles};
use crate::reuse::DryRun;

/// The time and the number of chunks at which an audit request stops listing chunks, and checks those that it has listed.
const REQUEST_MAX: (Duration, usize) = (Duration::from_secs(2), 2_048);

/// Like `REQUEST_MAX`, for one step of the background audit.
const BRIEF_MAX: (Duration, usize) = (Duration::from_millis(100), HASHES_MAX);

/// How long the description of a batch may spend on listing the chunks that the batch refers to.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a query may spend on checking whether recorded losses have been made good.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for one part of an audit. A client gives up on a node that takes much longer than this to respond.
const TIMEOUT: Duration = Duration::from_secs(25);

impl Group {
    /// Returns whether the batch may refer to files that its client has not sent.
    fn may_lack_files(&self) -> bool {
        let header = &self.first().header;
        header.phase == Phase::Submitting
            || self.is_abandoned()
            || header.spec.lease.is_some()
            || header.spec.has::<DryRun>()
    }
}

impl Catalog {
    /// Audits all batches, pipelines, schedule templates and artifacts. Skips those whose files are stored in a data set.
    pub(crate) async fn find_losses(&self) -> Result<FileLosses, BatchError> {
        self.catch_up().await?;
        let mut losses = FileLosses::default();

        let groups = self.all_groups(|entry| entry.header.spec.data_set.is_none());
        let batches = groups.iter().map(|group| (group.id, group.name().to_owned()));
        let artifacts =
            self.artifacts().into_iter().map(|(hash, it)| (it.id, format!("artifact {hash:.12}")));

        for (holder, name) in Vec::from_iter(batches.chain(artifacts)) {
            match self.audit_whole(holder).await? {
                Audit::Complete => {}
                Audit::Missing => losses.lost.push(name),
                Audit::Continue(_) | Audit::Unknown => losses.unconfirmed.push(name),
            }
        }
        Ok(losses)
    }

    async fn audit_whole(&self, holder: BatchId) -> Result<Audit, BatchError> {
        let mut outcome = Audit::Continue(AuditCursor::default());
        while let Audit::Continue(cursor) = outcome {
            outcome = self.audit_briefly(holder, cursor).await?;
        }
        Ok(outcome)
    }

    /// Returns the findings of the background audit for one holder or for all, without waiting for its pending work.
    pub(crate) async fn current_findings(&self, only: Option<BatchId>) -> FileFindings<BatchId> {
        let mut findings = self.0.files.current_findings().await;
        for holders in [&mut findings.lost, &mut findings.unavailable, &mut findings.short] {
            holders.retain(|holder| only.is_none_or(|only| only == *holder));
        }

        // While a node is down, every new batch lacks copies, and a brief one ends before the audit has counted them.
        if let Some(holder) = only
            && self.0.files.has_unreachable_node()
            && self.describe_files(holder).await.is_ok_and(|files| files.is_short)
        {
            findings.short.push(holder);
        }

        // The audit notices only after a while that a retry has made the files again.
        let deadline = Instant::now() + RECHECK_TIMEOUT;
        for holder in std::mem::take(&mut findings.lost) {
            if timeout_at(deadline, self.audit_whole(holder)).await != Ok(Ok(Audit::Complete)) {
                findings.lost.push(holder);
            }
        }
        findings
    }

    /// Returns the findings of the background audit, by the names of the holders. A holder with several problems is listed
    /// only under the worst one.
    pub(crate) async fn file_findings(&self) -> FileFindings<String> {
        let FileFindings { lost, unavailable, short, is_complete } = self.0.files.findings().await;

        let mut names = SortedMap::new();
        for group in self.all_groups(|_| true) {
            let prefix = if group.first().is_template() && !group.is_abandoned() { "schedule " } else { "" };
            names.insert(group.id, format!("{prefix}{}", group.name()));
        }
        names.extend(self.artifacts().into_iter().map(|(hash, it)| (it.id, format!("artifact {hash:.12}"))));
        names.extend(
            self.0.files.cache_owners().into_iter().map(|(id, owner)| (id, format!("the cache of {owner}"))),
        );

        // A new cluster has no cluster state yet, and so no audit coordinator that could report complete findings. If there
        // are no holders, there is nothing to audit.
        let is_complete = is_complete || (names.is_empty() && self.catch_up().await.is_ok());
        let mut take_names = |holders: Vec<BatchId>| {
            SortedSet::from_iter(holders.iter().filter_map(|holder| names.remove(holder)))
                .into_iter()
                .collect()
        };
        FileFindings {
            lost: take_names(lost),
            unavailable: take_names(unavailable),
            short: take_names(short),
            is_complete,
        }
    }

    /// Returns the storage use of a batch or pipeline, and checks up to `HASHES_MAX` of its chunks. The background audit
    /// checks the remaining chunks.
    pub(crate) async fn describe_files(&self, id: BatchId) -> Result<StoredFiles, BatchError> {
        let group = self.group(self.group(id)?.first().header.spec.group_id(id))?;
        let files = &self.0.files;
        let is_known_lost = files.has_losses(group.id);
        if group.first().header.spec.data_set.is_some() {
            return Ok(StoredFiles { is_lost: is_known_lost, ..StoredFiles::default() });
        }

        let mut chunks = SortedSet::new();
        let listing = Box::pin(self.list_part(
            &group,
            AuditCursor::default(),
            (DESCRIPTION_TIMEOUT / 2, HASHES_MAX),
            &mut chunks,
        ));
        let listed = outcome(timeout(DESCRIPTION_TIMEOUT, listing).await.unwrap_or(Ok(Audit::Unknown)));
        let is_whole = listed == Audit::Complete && chunks.len() <= HASHES_MAX;

        let mut stored = files.describe(group.id, chunks.into_iter().take(HASHES_MAX).collect()).await;
        stored.is_lost |= listed == Audit::Missing || (is_known_lost && (!is_whole || stored.is_unavailable));

        // The other views show what the audit has found.
        if stored.is_lost || stored.is_unavailable {
            files.suspect(group.id);
        }
        if stored.is_short {
            files.recount(group.id);
        }
        Ok(stored)
    }

    /// Returns the hash and the record of each artifact. Skips the records that this version cannot decode.
    fn artifacts(&self) -> Vec<(String, StoredArtifact)> {
        let records = self.0.records.list(artifact::TABLE).into_iter();
        records.filter_map(|(hash, record)| Some((hash, StoredArtifact::decode(&record.value)?))).collect()
    }

    /// Audits a small part of a holder, which may also be an artifact. Returns `Audit::Complete` if the holder does not
    /// exist.
    pub(super) async fn audit_briefly(
        &self,
        holder: BatchId,
        cursor: AuditCursor,
    ) -> Result<Audit, BatchError> {
        let attempt = || async {
            match self.audit_part(holder, cursor, BRIEF_MAX).await {
                Err(error) if error.kind() == BatchErrorKind::NotFound => {
                    Ok(outcome(self.audit_artifact(holder).await))
                }
                audit => audit,
            }
        };

        // A batch may release files during the check, which then look lost. A failed check is therefore repeated once.
        match attempt().await? {
            Audit::Missing | Audit::Unknown => attempt().await,
            audit => Ok(audit),
        }
    }

    async fn audit_artifact(&self, holder: BatchId) -> Result<Audit, BatchError> {
        // No job refers to an artifact whose upload is incomplete.
        let artifact = self.artifacts().into_iter().find(|(_, artifact)| artifact.id == holder);
        let Some((hash, StoredArtifact { len: Some(len), .. })) = artifact else {
            return Ok(Audit::Complete);
        };
        let hash = blake3::Hash::from_hex(hash).map_err(BatchError::invalid)?.into();

        let store = TreeStore::of_artifact(&self.0.files, holder);
        let chunks = Content::Stored { len, hash }.chunks(&store).await.map_err(|it| store.explain(it))?;
        self.0.files.check_stored(holder, None, chunks.into_iter().collect()).await?;
        Ok(Audit::Complete)
    }

    pub(crate) async fn audit(&self, holder: BatchId, cursor: AuditCursor) -> Result<Audit, BatchError> {
        self.audit_part(holder, cursor, REQUEST_MAX).await
    }

    async fn audit_part(
        &self,
        holder: BatchId,
        cursor: AuditCursor,
        limits: (Duration, usize),
    ) -> Result<Audit, BatchError> {
        self.catch_up().await?;
        let group = self.group(holder)?;

        let check = async {
            let mut chunks = SortedSet::new();
            let audit = self.list_part(&group, cursor, limits, &mut chunks).await?;
            self.0.files.check_stored(holder, group.first().header.spec.data_set.as_deref(), chunks).await?;
            Ok(audit)
        };
        Ok(timeout(TIMEOUT, Box::pin(check)).await.map_or(Audit::Unknown, outcome))
    }

    /// Adds the hashes of the chunks that the group refers to, starting at `cursor`, to `chunks`. Stops when the time or the
    /// number of chunks in `limits` is reached.
    async fn list_part(
        &self,
        group: &Group,
        mut cursor: AuditCursor,
        limits: (Duration, usize),
        chunks: &mut SortedSet<ChunkHash>,
    ) -> Result<Audit, BatchError> {
        if group.may_lack_files() {
            return Ok(Audit::Complete);
        }

        let started = Instant::now();
        while started.elapsed() < limits.0
            && chunks.len() < limits.1
            && let Some((id, stored)) = group.members.get(cursor.member)
        {
            let mut references = References::new(self, *id, stored, chunks);
            let Some((series, live, with_files)) = references.live_pages(group).get(cursor.series).cloned()
            else {
                references.add_unpaged().await?;
                cursor = AuditCursor { member: cursor.member + 1, ..AuditCursor::default() };
                continue;
            };

            // The input files of a fed step are the results of an earlier step, and a retry of that step may have replaced
            // them. Once the fed step has succeeded, its input files are therefore not checked.
            let is_consumed = stored.root.spec.is_fed() && stored.entry.state() == BatchState::Succeeded;
            let with_files = with_files && !(series == Series::Items && is_consumed);

            let start = cursor.position.max(live.start);
            cursor.position =
                live.end.min(start.saturating_add(if series == Series::Items { 1_024 } else { 16 }));
            references.add_live_pages(series, start..cursor.position, with_files).await?;
            if cursor.position == live.end {
                (cursor.series, cursor.position) = (cursor.series + 1, 0);
            }
        }

        Ok(if cursor.member < group.members.len() { Audit::Continue(cursor) } else { Audit::Complete })
    }
}

fn outcome(check: Result<Audit, BatchError>) -> Audit {
    match check {
        Ok(audit) => audit,
        Err(error) if error.kind() == BatchErrorKind::Storage => Audit::Missing,
        Err(_) => Audit::Unknown,
    }
}
