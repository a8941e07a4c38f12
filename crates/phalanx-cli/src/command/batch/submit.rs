//! Submits a batch or a pipeline, while it shows the progress and handles signals.

use phalanx::{BatchError, BatchErrorKind};
use phalanx_batch::internal::{CLEANUP_TIMEOUT, Start, StorageRequest};
use phalanx_commands::staging::part::Part;
use phalanx_commands::staging::submission::Submission;
use phalanx_jobs::items::BatchId;
use tokio::time::timeout;

use super::connection::Connection;
use super::mistakes::file_hint;
use super::progress::Progress;
use super::warnings;
use crate::command::interrupts::{Interrupts, signalled};
use crate::exit::Failure;
use crate::output::Format;

/// Stores the batch or pipeline `id`, applies `start`, and returns the number of items. No item runs unless all
/// of them are stored. After a failure or a signal, removes what was submitted.
pub(super) async fn submit(
    connection: &Connection,
    (id, name): (BatchId, &str),
    (parts, start): (Vec<Part>, Option<Start>),
    format: Format,
    interrupts: &mut Interrupts,
) -> Result<u64, Failure> {
    let progress = Progress::new(format);
    let warnings = warnings::sink();
    let mut submission = Submission::new(connection.uplink(&progress), &warnings, id, start);
    let hint = file_hint(&parts, false).filter(|_| connection.local_files.is_none());
    let explain = |error: BatchError| {
        let hint = hint.as_deref().filter(|_| error.kind() == BatchErrorKind::Unschedulable);
        Failure::from(error).with_optional_hint(hint)
    };

    let send = Box::pin(submission.send_all(parts));
    let (sent, is_interrupted) = tokio::select! {
        biased;
        sent = progress.transfer("uploaded", send) => (sent.map_err(explain), false),
        signal = interrupts.next() => (Err(signalled(signal, "the submission was interrupted")), true),
    };
    let is_created = submission.writer.may_have_created();
    drop(submission);
    drop(progress);

    match sent {
        Ok(items) => Ok(items),
        Err(failure) if !is_created || connection.is_local() => Err(failure),
        Err(failure) if is_interrupted && abandon(connection, id).await => Err(failure),
        Err(failure) if connection.batches.withdraw(id).await => Err(failure),
        Err(failure) => Err(failure
            .with_hint(&format!("the batch may still exist: check with `phalanx batch describe {name}`"))),
    }
}

/// Removes an incomplete submission, but keeps its files for a repetition. Returns whether that is confirmed.
async fn abandon(connection: &Connection, id: BatchId) -> bool {
    let request = connection.batches.storage(StorageRequest::Abandon(id));
    matches!(timeout(CLEANUP_TIMEOUT / 2, request).await, Ok(Ok(_)))
}
