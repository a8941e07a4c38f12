//! The size and the condition of a batch's stored files.

use std::collections::BTreeMap;

use phalanx_batch::internal::{Status, StorageRequest, StorageResponse};
use phalanx_jobs::items::BatchId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::BatchView;
use crate::api::Context;

/// The stored files of a batch, or of all steps of a pipeline.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StorageView {
    /// The size of all replicas, including files that other batches share.
    pub bytes: u64,
    /// The number of nodes that have replicas.
    pub nodes: u32,
    /// The number of nodes that may have replicas, and have not answered.
    pub unanswered: u32,
    pub under_replicated: bool,
    /// Whether a file has no reachable replica, but may have others.
    pub unavailable: bool,
    pub lost: bool,
}

impl StorageView {
    pub(super) fn problem(&self) -> Option<FileProblem> {
        if self.lost {
            Some(FileProblem::Lost)
        } else if self.unavailable {
            Some(FileProblem::Unavailable)
        } else {
            self.under_replicated.then_some(FileProblem::UnderReplicated)
        }
    }
}

/// The worst problem of the stored files of a batch or pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FileProblem {
    UnderReplicated,
    Unavailable,
    Lost,
}

impl FileProblem {
    /// Returns the problem that the cluster knows of, for a batch or for the pipeline of a step.
    pub async fn of(cx: &Context, batch: &Status) -> Option<Self> {
        let holder = holder_of(batch);
        known_problems(cx, Some(holder)).await.remove(&holder)
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::UnderReplicated => "under-replicated",
            Self::Unavailable => "unavailable",
            Self::Lost => "lost",
        }
    }

    /// Describes the problem, and what to do.
    #[must_use]
    pub fn describe(self) -> String {
        let remedy = match self {
            Self::Lost => {
                "`phalanx batch retry` makes results again, and `phalanx doctor` has other remedies"
            }
            Self::UnderReplicated | Self::Unavailable => "see `phalanx doctor`",
        };
        format!("files are {}: {remedy}", self.name())
    }
}

impl BatchView {
    /// Sets the problem of the stored files, which all steps of a pipeline share.
    #[must_use]
    pub fn with_file_problem(mut self, problem: Option<FileProblem>) -> Self {
        self.file_problem = problem;
        for step in &mut self.steps {
            step.file_problem = problem;
        }
        self
    }
}

/// Returns the ID under which the files of a batch, pipeline or step are stored.
pub(super) fn holder_of(batch: &Status) -> BatchId {
    batch.spec.step.as_ref().map_or(batch.id, |step| step.pipeline_id)
}

/// Returns the problems of one holder or of all, as `doctor` reports them. A node before 0.1.16 names none.
pub(super) async fn known_problems(cx: &Context, only: Option<BatchId>) -> BTreeMap<BatchId, FileProblem> {
    let response = cx.batches().storage(StorageRequest::CurrentFindings(only)).await;
    let Ok(Some(StorageResponse::CurrentFindings(findings))) = response else { return BTreeMap::new() };

    // A worse problem replaces a milder one.
    let mut problems = BTreeMap::new();
    problems.extend(findings.short.into_iter().map(|holder| (holder, FileProblem::UnderReplicated)));
    problems.extend(findings.unavailable.into_iter().map(|holder| (holder, FileProblem::Unavailable)));
    problems.extend(findings.lost.into_iter().map(|holder| (holder, FileProblem::Lost)));
    problems
}

/// Returns `None` if the batch has no stored files, or the control node cannot say.
pub(super) async fn describe(cx: &Context, id: BatchId) -> Option<StorageView> {
    let response = cx.batches().storage(StorageRequest::Describe(id)).await;
    let Ok(Some(StorageResponse::Files(files))) = response else { return None };
    (files.bytes > 0 || files.is_short || files.is_unavailable || files.is_lost).then_some(StorageView {
        bytes: files.bytes,
        nodes: files.nodes,
        unanswered: files.unanswered,
        under_replicated: files.is_short,
        unavailable: files.is_unavailable,
        lost: files.is_lost,
    })
}
