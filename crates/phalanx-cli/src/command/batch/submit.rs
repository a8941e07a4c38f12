//! Submits a batch or a pipeline, while it shows the progress and handles signals.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use phalanx::{BatchError, BatchErrorKind, Batches};
use phalanx_batch::internal::{Request, Response, Start, StorageRequest};
use phalanx_jobs::items::{BatchId, ChunkStore};
use phalanx_operator::staging::part::Part;
use phalanx_operator::staging::submission::{CLEANUP_TIMEOUT, Submission, Uplink, withdraw};
use tokio::time::timeout;

use super::connection::Connection;
use super::mistakes::file_hint;
use super::progress::Progress;
use super::warnings;
use crate::command::interrupts::{Interrupts, signalled};
use crate::exit::Failure;
use crate::output::{Format, plural};

/// Stores the batch or pipeline `id`, applies `start`, and returns the number of items. No item runs unless all
/// of them are stored. After a failure or a signal, removes what was submitted.
pub(super) async fn submit(
    connection: &Connection,
    (id, name): (BatchId, &str),
    (parts, start): (Vec<Part>, Option<Start>),
    format: Format,
    interrupts: &mut Interrupts,
) -> Result<u64, Failure> {
    let (progress, warnings) = (Progress::new(format), warnings::sink());
    let uplink = MeteredUplink { connection, progress: &progress };
    let mut submission = Submission::new(&uplink, &warnings, id);
    let hint = file_hint(&parts, false).filter(|_| connection.local_files.is_none());
    let explain = |error: BatchError| {
        let hint = hint.as_deref().filter(|_| error.kind() == BatchErrorKind::Unschedulable);
        Failure::from(error).with_optional_hint(hint)
    };
    let send = Box::pin(submission.send_all(parts, start));
    let (sent, is_interrupted) = tokio::select! {
        biased;
        sent = progress.transfer("uploaded", send) => (sent.map_err(explain), false),
        signal = interrupts.next() => (Err(signalled(signal, "the submission was interrupted")), true),
    };
    let Submission { items, is_created, .. } = submission;
    drop(progress);
    match sent {
        Ok(()) => Ok(items),
        Err(failure) if !is_created || connection.is_local => Err(failure),
        Err(failure) if is_interrupted && abandon(connection, id).await => Err(failure),
        Err(failure) if withdraw(&connection.batches, id).await => Err(failure),
        Err(failure) => Err(failure
            .with_hint(&format!("the batch may still exist: check with `phalanx batch describe {name}`"))),
    }
}

/// Removes an incomplete submission, but keeps its files for a repetition. Returns whether that is confirmed.
async fn abandon(connection: &Connection, id: BatchId) -> bool {
    let request = Request::Storage(StorageRequest::Abandon(id));
    matches!(timeout(CLEANUP_TIMEOUT / 2, connection.call(request)).await, Ok(Ok(_)))
}

/// An uplink that outlasts outages, and shows its progress.
pub(super) struct MeteredUplink<'a> {
    pub(super) connection: &'a Connection,
    pub(super) progress: &'a Progress,
}

impl Uplink for MeteredUplink<'_> {
    fn batches(&self) -> &Batches {
        &self.connection.batches
    }

    fn persist(&self, request: Request) -> LocalBoxFuture<'_, Result<Response, BatchError>> {
        Box::pin(self.connection.persist(request))
    }

    fn store(&self, id: BatchId) -> Arc<dyn ChunkStore + '_> {
        Arc::new(self.connection.chunks(id).linked().counted(&self.progress.meter))
    }

    fn expect(&self, bytes: u64, directory: Option<&Path>) {
        self.progress.meter.counts().total += bytes;
        self.progress.expect_directory(directory);
    }

    fn note_items(&self, count: u64) {
        if self.progress.meter.counts().total == 0 {
            self.progress.note(&format!("submitted {}", plural(count, "item")));
        }
    }
}
