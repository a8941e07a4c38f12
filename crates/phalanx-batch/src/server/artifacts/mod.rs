//! The artifacts of jobs, whose chunks are stored like those of a batch.
//!
//! Each artifact has a record under its hash, with the random ID under which its chunks are stored. A second upload
//! after a deletion therefore shares nothing with the first. `collector` deletes unused records, after which the nodes
//! delete the chunks. `delivery` serves the requests of workers.
//!
//! An upload rewrites the record, and so does the transaction in which a job first refers to it. A deletion is
//! conditional on a revision that has been unused for an hour, so it never wins against either.

mod collector;
mod delivery;

use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, NodeId};
use phalanx_jobs::items::artifact::Artifact;
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::internal::{ControlContext, RecordError, RecordTable, Records, Write};

use crate::catalog::Catalog;
use crate::model::artifact::{ArtifactRequest, HASHES_MAX, StoredArtifact, TABLE, record_name};
use crate::model::backend::Response;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::quota::JobReservations;
use crate::store::Files;

/// The limit on a cluster's artifacts, each of which has a database on three control nodes.
const ARTIFACTS_MAX: usize = 10_000;

/// The records of jobs, which a higher crate defines.
#[derive(Clone, Copy)]
pub struct JobTables {
    /// The tables whose values contain jobs' bodies. A record's name begins with that of its job, up to a space.
    pub specs: [RecordTable; 3],
    /// Returns the worker and the record's revision for each live instance of a job.
    pub placements: fn(&Records, &str) -> Vec<(NodeId, u64)>,
    /// Returns the resources of the jobs that have an owner.
    pub reservations: JobReservations,
}

phalanx_base::opaque_debug!(JobTables);

impl JobTables {
    /// Returns the artifacts of all versions of each job that has any.
    fn references(&self, records: &Records) -> SortedMap<String, Vec<ChunkHash>> {
        let mut references = SortedMap::<String, Vec<ChunkHash>>::new();
        for (name, record) in self.specs.iter().flat_map(|table| records.list(*table)) {
            for artifact in Artifact::find_all(&record.value) {
                let job = name.split(' ').next().unwrap_or_default();
                references.entry(job.to_owned()).or_default().push(artifact.hash);
            }
        }
        references
    }
}

/// Extends the `write` that replaces a job's body `previous` with `body`, so that it commits only if the new
/// artifacts exist, and keeps them from being deleted.
///
/// # Errors
/// Returns a message if an artifact has not been uploaded.
pub fn retain_artifacts(
    records: &Records,
    previous: &[u8],
    body: &[u8],
    mut write: Write,
) -> Result<Write, String> {
    let known = Artifact::find_all(previous);
    for artifact in Artifact::find_all(body).into_iter().filter(|artifact| !known.contains(artifact)) {
        let name = record_name(&artifact.hash);
        let record = records.get(TABLE, &name).filter(|record| {
            StoredArtifact::decode(&record.value).is_some_and(|stored| stored.len == Some(artifact.len))
        });
        let Some(record) = record else {
            return Err(format!(
                "the cluster does not have the artifact {:?}: name its local path in the job file, and upload it \
                 with `phalanx job apply`",
                artifact.name
            ));
        };
        write = write.if_revision(TABLE, &name, Some(record.revision)).put(TABLE, &name, record.value);
    }
    Ok(write)
}

/// A control node's handle to the artifacts. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Artifacts {
    records: Records,
    catalog: Catalog,
    files: Files,
    entropy: Arc<dyn Entropy>,
}

fn unavailable(error: RecordError) -> BatchError {
    match error {
        RecordError::State(error) => error.into(),
        error => BatchError::unavailable(error),
    }
}

impl Artifacts {
    /// Starts serving artifacts to the node's workers, and deleting unused ones.
    pub(crate) fn start(cx: &mut ControlContext, catalog: Catalog, files: Files, jobs: JobTables) -> Self {
        cx.record_table(TABLE);
        let records = cx.control.records.clone();
        cx.spawn(collector::run(records.clone(), jobs));
        cx.spawn(delivery::run(records.clone(), jobs, cx.control.service.clone(), files.clone()));
        Self { records, catalog, files, entropy: cx.node.environment.entropy.clone() }
    }

    /// Serves an authorized request.
    pub(crate) async fn serve(
        &self,
        hash: ChunkHash,
        request: ArtifactRequest,
    ) -> Result<Response, BatchError> {
        let name = record_name(&hash);
        match request {
            ArtifactRequest::Begin => self.rewrite(&name, None).await,
            ArtifactRequest::Finish(len) => self.rewrite(&name, Some(len)).await,
            ArtifactRequest::Missing(hashes) if hashes.len() > HASHES_MAX => {
                Err(BatchError::invalid(format!("a request may have at most {HASHES_MAX} hashes")))
            }
            ArtifactRequest::Missing(hashes) => {
                // A stale copy may have the ID from before a deletion. An upload's last comparison detects that.
                self.records.catch_up().await.map_err(unavailable)?;
                Ok(Response::Hashes(self.files.missing(self.storage(&name).await?, hashes).await?))
            }
            ArtifactRequest::Put(chunk) => {
                self.files.put(self.storage(&name).await?, None, chunk).await.map(|()| Response::Done)
            }
        }
    }

    /// Returns the ID of an artifact's chunks.
    async fn storage(&self, name: &str) -> Result<BatchId, BatchError> {
        if self.records.get(TABLE, name).is_none() {
            self.records.catch_up().await.map_err(unavailable)?;
        }
        let stored = self.records.get(TABLE, name).and_then(|record| StoredArtifact::decode(&record.value));
        stored.map(|stored| stored.id).ok_or_else(expired)
    }

    /// Creates or renews an artifact's record. With `len`, marks its upload as complete instead.
    async fn rewrite(&self, name: &str, len: Option<u64>) -> Result<Response, BatchError> {
        self.catalog.check_supported().await.map_err(|error| match error.kind() {
            kind @ BatchErrorKind::Unsupported => {
                BatchError::new(kind, "artifacts need control nodes of version 0.1.13: upgrade all of them")
            }
            _ => error,
        })?;
        self.catalog.admit_work().await?;

        let record = self.records.get(TABLE, name);
        let stored = match record.as_ref().map(|record| StoredArtifact::decode(&record.value)) {
            Some(Some(stored)) => StoredArtifact { len: len.or(stored.len), ..stored },
            Some(None) => {
                return Err(BatchError::invalid("a newer version stored the artifact: upgrade this node"));
            }
            None if len.is_some() => return Err(expired()),
            None if self.records.list(TABLE).len() >= ARTIFACTS_MAX => {
                let message =
                    format!("the cluster has {ARTIFACTS_MAX} artifacts: remove jobs, and retry in an hour");
                return Err(BatchError::new(BatchErrorKind::Storage, message));
            }
            None => StoredArtifact { id: BatchId(self.entropy.bits64()), len: None },
        };
        let write = Write::new().if_revision(TABLE, name, record.map(|record| record.revision));
        self.records.commit(write.put(TABLE, name, stored.encode())).await.map_err(unavailable)?;
        Ok(Response::Done)
    }
}

fn expired() -> BatchError {
    BatchError::new(BatchErrorKind::NotFound, "the upload of the artifact has expired: apply the job again")
}
