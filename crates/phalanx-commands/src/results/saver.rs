//! Saves the files of results in a [`Directory`].

use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use phalanx_batch::BatchError;
use phalanx_batch::internal::{
    Destination, Directory, ItemResult, Listed, Output, SaveError, SaveTime, Spec, list_outputs,
};
use phalanx_jobs::items::{BatchId, Content, ItemLayout, NamedFile, transfer_files};

use crate::staging::uplink::{Store, Uplink};
use crate::text::escape;

/// The number of a pipeline's steps that are followed at once.
pub const STEP_CONCURRENCY: usize = 8;

/// Returns the message for a file that could not be saved.
pub fn describe_save_error(SaveError { item, path, cause, kept_as }: &SaveError) -> String {
    let kept = kept_as.as_ref().map(|path| escape::bytes(path.as_os_str().as_encoded_bytes()));
    let kept = kept.map(|path| format!("; the file is kept as {path}")).unwrap_or_default();
    format!("cannot save {} of item {item}: {cause}{kept}", escape::bytes(path))
}

/// The files of some results.
pub struct FileSet<'r> {
    results: &'r [ItemResult],
    /// The standard outputs that count as files.
    outputs: Vec<(u64, NamedFile)>,
}

/// The saver of one batch or step.
pub struct Saver<'a> {
    uplink: Uplink<'a>,
    id: BatchId,
    directory: &'a Directory,
    destination: Destination,
    /// The stores for the lists of files and for their contents. The meter counts only the contents.
    lists: Store<'a>,
    contents: Store<'a>,
    /// The layout of a step that writes no files, so that its standard output is its file.
    output_layout: Option<ItemLayout>,
}

fn stored_size((_, file): &Listed) -> u64 {
    if let Ok(Output::File { file: NamedFile { content: Content::Stored { len, .. }, .. }, .. }) = file {
        *len
    } else {
        0
    }
}

impl<'a> Saver<'a> {
    /// Creates a saver of the files that items have written.
    pub fn new(uplink: Uplink<'a>, id: BatchId, directory: &'a Directory, destination: Destination) -> Self {
        let lists = Uplink { meter: &(), ..uplink.clone() }.store(id);
        Self { contents: uplink.store(id), lists, uplink, id, directory, destination, output_layout: None }
    }

    /// Also saves the standard outputs, if `spec` is that of a step which writes no files.
    pub async fn with_step_outputs(mut self, spec: &Spec) -> Result<Self, BatchError> {
        if spec.step.is_none() {
            return Ok(self);
        }

        // The status of a pipeline omits the commands of its steps.
        let spec = self.uplink.batches.persistent().status(self.id, Duration::ZERO).await?.spec;
        if spec.passes_on_output() {
            self.output_layout = Some(spec.layout());
        }
        Ok(self)
    }

    pub async fn files<'r>(&self, results: &'r [ItemResult]) -> Result<FileSet<'r>, BatchError> {
        let Some(layout) = &self.output_layout else { return Ok(FileSet { results, outputs: Vec::new() }) };
        let printed =
            results.iter().filter(|result| result.end.failure.is_none() && result.end.files.is_empty());
        let indexes: Vec<u64> = printed.clone().map(|result| result.index).collect();
        let items = self.uplink.batches.persistent().items(self.id, &indexes).await?;

        // Each output gets the name that a later step would see.
        let outputs = printed.zip(items).map(|(ItemResult { index, end, .. }, item)| {
            (
                *index,
                NamedFile {
                    path: item.name(*index, layout),
                    is_executable: false,
                    content: end.output.clone(),
                },
            )
        });
        Ok(FileSet { results, outputs: outputs.collect() })
    }

    fn list<'s>(&'s self, files: &'s FileSet<'_>) -> impl Stream<Item = Listed> + 's {
        let outputs = stream::iter(&files.outputs).map(|(index, file)| {
            (*index, Ok(Output::File { file: file.clone(), age: None, is_private: false }))
        });
        stream::iter(files.results).flat_map(|it| list_outputs(it.index, &it.end, &self.lists)).chain(outputs)
    }

    /// Returns the bytes that saving the files will report to the meter.
    pub async fn size(&self, files: &FileSet<'_>) -> u64 {
        self.list(files).fold(0, async |sum, file| stored_size(&file).saturating_add(sum)).await
    }

    /// Saves the files. `on_error` decides whether the others are still saved if one fails. An outage ends all transfers.
    pub async fn save(
        &self,
        files: &FileSet<'_>,
        on_error: &mut dyn FnMut(SaveError) -> Result<(), BatchError>,
    ) -> Result<(), BatchError> {
        let time = SaveTime::default();
        let mut outcomes =
            transfer_files(self.list(files).map(|file| (stored_size(&file), self.save_file(file, &time))));
        while let Some(outcome) = outcomes.next().await {
            tokio::task::consume_budget().await;
            if let Err(error) = outcome {
                self.lists.check().and(self.contents.check())?;
                on_error(error)?;
            }
        }
        Ok(())
    }

    async fn save_file(&self, listed: Listed, time: &SaveTime) -> Result<(), SaveError> {
        let size = stored_size(&listed);
        let was_present = self.directory.save_output(&self.destination, listed, time, &self.contents).await?;
        if was_present || self.uplink.local_files.is_some() {
            self.uplink.meter.add_bytes(size);
        }
        Ok(())
    }
}
