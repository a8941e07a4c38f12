//! Lists and describes batches of any class.

use super::{BatchProgress, Batches};
use crate::model::Status;
use crate::model::error::BatchError;

/// A snapshot of a batch, a pipeline or a step, which every operator may read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchSummary {
    /// The name. A step is named `PIPELINE:STEP`.
    pub name: String,
    /// The submitter.
    pub owner: String,
    /// The state and the counts. Those of a pipeline are summed over its steps.
    pub progress: BatchProgress,
    /// The reasons why items wait, as sentences. They are unknown if [`BatchProgress::running`] is `None`.
    pub wait_reasons: Vec<String>,
    /// The steps of a pipeline. Empty for a batch.
    pub steps: Vec<Self>,
}

impl BatchSummary {
    pub(super) fn new(status: Status) -> Self {
        let Status { spec, owner, state, items, totals, activity, is_stale, steps, .. } = status;
        let running = activity.as_ref().map(|it| it.running.values().copied().map(u64::from).sum());
        let running = running.or(state.is_finished().then_some(0));
        let (succeeded, failed) = (totals.succeeded, totals.failed);
        Self {
            name: spec.name,
            owner,
            progress: BatchProgress { state, items, succeeded, failed, running, is_stale },
            wait_reasons: activity.into_iter().flat_map(|it| it.waiting).map(|reason| reason.text).collect(),
            steps: steps.into_iter().map(Self::new).collect(),
        }
    }
}

impl Batches {
    /// Returns the batches and pipelines of all users, sorted by name.
    pub async fn list(&self) -> Result<Vec<BatchSummary>, BatchError> {
        let mut all = Vec::<BatchSummary>::new();
        loop {
            let after = all.last().map(|last| last.name.clone()).unwrap_or_default();
            let page = self.list_after(after).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page.into_iter().map(BatchSummary::new));
        }
    }

    /// Returns the progress of the batch, pipeline or step with this name, and the reasons why its items wait.
    pub async fn describe(&self, name: &str) -> Result<BatchSummary, BatchError> {
        self.find(name).await.map(BatchSummary::new)
    }
}
