//! Saves the files of results in a [`Directory`].

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use phalanx_batch::BatchError;
use phalanx_batch::internal::{ItemResult, Spec};
use phalanx_jobs::items::{BatchId, Content, ItemLayout, NamedFile, transfer_files};

use crate::staging::directory::{
    Directory, FileAttributes, Listed, Output, has_unusable_name, is_name_taken,
};
use crate::staging::uplink::{Store, Uplink};
use crate::text::escape;

/// The number of a pipeline's steps that are followed at once.
pub const STEP_CONCURRENCY: usize = 8;

/// The place of a batch's files within the directory.
#[derive(Clone)]
pub enum Destination {
    Top,
    /// The subdirectory of a step whose files are among a pipeline's results.
    Step(String),
    /// The subdirectory of any other step. Its items may share names, because the next step can take each item alone.
    EarlierStep(String),
}

/// A file that could not be saved.
pub struct SaveError {
    /// The item's number, counted from 1.
    pub item: u64,
    path: Bytes,
    pub cause: io::Error,
    /// The path that the file got instead, because its name is taken.
    pub kept_as: Option<PathBuf>,
}

impl fmt::Display for SaveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot save {} of item {}: {}", escape::bytes(&self.path), self.item, self.cause)?;
        let Some(path) = &self.kept_as else { return Ok(()) };
        write!(f, "; the file is kept as {}", escape::bytes(path.as_os_str().as_encoded_bytes()))
    }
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
    if let Ok(Output::File(NamedFile { content: Content::Stored { len, .. }, .. }, _)) = file {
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
        if spec.command().is_some_and(|command| !command.writes_files()) {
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
        let outputs = stream::iter(&files.outputs)
            .map(|(index, file)| (*index, Ok(Output::File(file.clone(), FileAttributes::default()))));
        self.directory.list(files.results, &self.lists).chain(outputs)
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
        let mut outcomes =
            transfer_files(self.list(files).map(|file| (stored_size(&file), self.save_file(file))));
        while let Some(outcome) = outcomes.next().await {
            tokio::task::consume_budget().await;
            if let Err(error) = outcome {
                self.lists.check().and(self.contents.check())?;
                on_error(error)?;
            }
        }
        Ok(())
    }

    async fn save_file(&self, listed: Listed) -> Result<(), SaveError> {
        let size = stored_size(&listed);
        let (index, output) = listed;
        let item = index + 1;
        let error = |path, cause| SaveError { item, path, cause, kept_as: None };
        let below = |prefix: &str, path: &[u8]| Bytes::from([prefix.as_bytes(), path].concat());
        let prefix = match &self.destination {
            Destination::Top => String::new(),
            Destination::Step(step) | Destination::EarlierStep(step) => format!("{step}/"),
        };

        let (file, attributes) = match output {
            Err(cause) => return Err(error("the files".into(), io::Error::other(cause))),
            Ok(Output::File(file, attributes)) => (file, attributes),
            Ok(Output::EmptyDirectory(path)) => {
                let path = below(&prefix, &path);
                return self.directory.save_directory(&path).map_err(|cause| error(path, cause));
            }
        };

        let mut target = NamedFile { path: below(&prefix, &file.path), ..file };
        let mut outcome = self.directory.save(index, &target, attributes, &self.contents).await;
        if let Destination::EarlierStep(step) = &self.destination
            && outcome.as_ref().is_err_and(is_name_taken)
        {
            target.path = below(&format!("{step}@{item}/"), &file.path);
            outcome = self.directory.save(index, &target, attributes, &self.contents).await;
        }

        match outcome {
            Ok(was_present) => {
                if was_present || self.uplink.whole_files.is_some() {
                    self.uplink.meter.add_bytes(size);
                }
                Ok(())
            }
            // The item may have moved the user's only copy of the file into its result.
            Err(cause)
                if has_unusable_name(&cause) && !phalanx_base::planted!("colliding-results-vanish") =>
            {
                let kept =
                    Box::pin(self.directory.save_aside(index, &target, attributes, &self.contents)).await;
                Err(SaveError { kept_as: kept.ok(), ..error(target.path, cause) })
            }
            Err(cause) => Err(error(target.path, cause)),
        }
    }
}
