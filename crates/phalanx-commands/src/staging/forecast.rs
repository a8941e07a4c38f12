//! Finds out which items of a batch have cached results.
//!
//! The client submits a temporary batch whose scheduler cancels every miss, so steps receive their items as in a real
//! run. Input files are hashed, and not sent.

use std::time::Duration;

use phalanx_batch::internal::{DryRun, Status};
use phalanx_batch::{BatchError, BatchErrorKind, BatchState, Batches};
use phalanx_jobs::items::BatchId;

use super::part::Part;
use super::s3::listing_failure;
use crate::error::invalid;

/// How long the temporary batch may be stalled, for example by a missing secret.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks a batch or the steps of a pipeline, and turns them into a temporary one. Returns its ID and its name.
pub async fn make_temporary(batches: &Batches, parts: &mut [Part]) -> Result<(BatchId, String), BatchError> {
    let id = parts[0].spec.step.as_ref().map_or(parts[0].id, |step| step.pipeline_id);
    let name = format!("dry-run-{id}");
    for Part { spec, uploads, .. } in parts {
        batches.check(spec.clone()).await?;
        spec.fields.set(&DryRun).map_err(invalid)?;
        (spec.name, spec.max_failures) = (name.clone(), None);
        if let Some(step) = &mut spec.step {
            (step.pipeline, spec.name) = (name.clone(), format!("{name}:{}", step.name));
        }
        uploads.omit_files();
    }
    Ok((id, name))
}

/// Waits for the temporary batch, in whose status the misses count as failed.
pub async fn finished(batches: &Batches, id: BatchId) -> Result<Status, BatchError> {
    let mut last = None;
    loop {
        let status = batches.persistent().status(id, STALL_TIMEOUT).await?;
        if let Some(failure) = status.parts().iter().find_map(listing_failure) {
            return Err(invalid(failure));
        }
        if status.state.is_finished() {
            return Ok(status);
        }
        let fault = status.activity.into_iter().flat_map(|it| it.waiting).find(|reason| reason.is_stalled);
        let current = fault.map(|reason| (reason.text, status.totals));
        if let Some((reason, _)) = current.as_ref().filter(|_| current == last) {
            return Err(BatchError::new(
                BatchErrorKind::Failed,
                format!("cannot look up the items in the cache: {reason}"),
            ));
        }
        last = current;
    }
}

/// Returns whether all items of a batch or step were looked up. Otherwise some depend on results that do not exist yet.
pub fn is_complete(step: &Status) -> bool {
    !step.is_open && step.state != BatchState::UpstreamFailed
}
