//! Saves files for the Rust API, which returns one error instead of printing each.

use phalanx_batch::internal::{
    Filter, ItemResult, ResultReader, ResultSink, Status, Strict, has_unusable_name, read_results,
};
use phalanx_batch::{BatchError, BatchState, Batches};

use crate::error::storage_error;
use crate::results::{Destination, STEP_CONCURRENCY, SaveError, Saver, describe_save_error};
use crate::staging::directory::{Directory, describe_changed_results, describe_other_files, other_files};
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
    if is_complete {
        directory.retire_obsolete()?;
    }
    directory.sync().await?;

    let is_strict = last.parts().iter().any(|part| part.spec.has::<Strict>());
    if is_complete
        && is_strict
        && directory.is_tracked()
        && let Some(text) = other_files(directory).as_ref().map(describe_other_files)
    {
        return Err(storage_error(format!("{text}: a strict batch needs a directory of its own")));
    }
    if is_complete
        && is_strict
        && let Some(text) = directory.changed_results().as_ref().map(describe_changed_results)
    {
        return Err(storage_error(format!("{text}: save the files again")));
    }
    skipped.map_or(Ok(last.state), Err)
}
