//! Saves files for the Rust API, which returns one error instead of printing each.

use phalanx_batch::internal::{
    Filter, FindingKind, ItemResult, Outcome, ResultReader, ResultSink, Rules, Status, has_unusable_name,
    read_results,
};
use phalanx_batch::{BatchError, BatchState, Batches};

use crate::error::storage_error;
use crate::results::{Destination, STEP_CONCURRENCY, SaveError, Saver, describe_save_error};
use crate::staging::directory::{Directory, describe_finding, finish_directory};
use crate::staging::uplink::Uplink;

/// The download of one batch or step.
pub(super) struct Download<'a> {
    pub(super) saver: Saver<'a>,
    /// The error of the first file that was skipped, because its name is taken or unusable.
    pub(super) skipped: Option<BatchError>,
}

impl Download<'_> {
    pub(super) async fn save(&mut self, results: &[ItemResult]) -> Result<(), BatchError> {
        let mut on_error = |error: SaveError| {
            if !has_unusable_name(&error.cause) {
                return Err(storage_error(describe_save_error(&error)));
            }
            self.skipped.get_or_insert(storage_error(describe_save_error(&error)));
            Ok(())
        };
        self.saver.save(&self.saver.files(results).await?, &mut on_error).await
    }
}

impl ResultSink for Download<'_> {
    type Error = BatchError;

    async fn consume(&mut self, reader: &mut ResultReader) -> Result<(), BatchError> {
        while let Some(page) = reader.next().await? {
            self.save(&page.results).await?;
        }
        Ok(())
    }
}

/// Returns a batch, or the saved steps of a pipeline, each with the place of its files.
pub(super) fn saved_parts(status: &Status) -> impl Iterator<Item = (&Status, Destination)> {
    let parts =
        status.parts().iter().filter(|part| part.spec.is_saved(status.steps.iter().map(|step| &step.spec)));
    parts.map(|part| match &part.spec.step {
        Some(step) if part.id != status.id => (part, Destination::Step(step.name.clone())),
        _ => (part, Destination::Top),
    })
}

/// Saves the files of the [`saved_parts`] until the batch is finished, and returns its final state.
pub(super) async fn save_all(
    batches: &Batches,
    status: &Status,
    directory: &Directory,
) -> Result<BatchState, BatchError> {
    let mut readers = Vec::new();
    let mut downloads = Vec::new();
    for (part, destination) in saved_parts(status) {
        let saver = Saver::new(Uplink::new(batches), part.id, directory, destination);
        downloads.push(Download { saver: saver.with_step_outputs(&part.spec).await?, skipped: None });
        readers.push(ResultReader::retained(batches, part, Filter::Final));
    }

    let sinks = readers.into_iter().zip(&mut downloads).collect();
    let last = read_results(batches, status, true, STEP_CONCURRENCY, sinks).await?;

    let skipped = downloads.into_iter().find_map(|download| download.skipped);
    let is_complete = last.state == BatchState::Succeeded && skipped.is_none();
    let report = finish_directory(directory, Outcome::of_end(is_complete)).await?;

    let rules = Rules::of(last.parts().iter().map(|part| &part.spec));
    let rules = Rules { is_tracked: directory.is_tracked(), allows_replacing: true, ..rules };
    if is_complete && let Some(kind) = report.failure(rules) {
        let advice = match kind {
            FindingKind::Changed(_) => "save the files again",
            FindingKind::Replaced(_) | FindingKind::Others(_) => {
                "a strict batch needs a directory of its own"
            }
        };
        return Err(storage_error(format!("{}: {advice}", describe_finding(&kind))));
    }
    skipped.map_or(Ok(last.state), Err)
}
