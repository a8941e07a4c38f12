//! Finds out which items of a batch have cached results.
//!
//! The client submits a temporary batch whose scheduler cancels every miss, so steps receive their items as in a real
//! run. Input files are hashed, and not sent.

use std::time::Duration;

use phalanx::{BatchError, BatchErrorKind, BatchState, Batches};
use phalanx_batch::internal::{DryRun, Request, Status};
use phalanx_jobs::items::BatchId;

use super::error::invalid;
use super::part::Part;

/// How long the temporary batch may be stalled, for example by a missing secret.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks a batch or the steps of a pipeline, and turns them into a temporary one. Returns its ID and its name.
pub async fn make_temporary(batches: &Batches, parts: &mut [Part]) -> Result<(BatchId, String), BatchError> {
    let id = parts[0].spec.step.as_ref().map_or(parts[0].id, |step| step.pipeline_id);
    let name = format!("dry-run-{id}");
    for Part { spec, uploads, .. } in parts {
        batches.call(Request::Check(Box::new(spec.clone()))).await?;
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
        let status = *batches.wait_status(id, STALL_TIMEOUT).await?;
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::BoxFuture;
    use phalanx::SystemEntropy;
    use phalanx_batch::internal::{Backend, Response};
    use tokio::time::Instant;

    use super::*;
    use crate::calls::CurrentRuntime;

    struct Outage;

    impl Backend for Outage {
        fn call(&self, _: Request) -> BoxFuture<'_, Result<Response, BatchError>> {
            Box::pin(async { Err(BatchError::new(BatchErrorKind::Unavailable, "no quorum")) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_retries_an_outage_for_five_minutes() {
        let batches =
            Batches::new(Arc::new(Outage), Arc::new(SystemEntropy::new()), Arc::new(CurrentRuntime));
        let start = Instant::now();
        assert_eq!(finished(&batches, BatchId(1)).await.unwrap_err().kind(), BatchErrorKind::Unavailable);
        assert_eq!((Instant::now() - start).as_secs() / 60, 5);
    }
}
