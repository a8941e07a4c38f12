//! The outputs of results, and the places that they get in an output directory.

use std::cell::OnceCell;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use phalanx_jobs::items::{ChunkStore, ContentError, ItemEnd, NamedFile};
use serde::{Deserialize, Serialize};

use super::{Directory, FileAttributes, has_unusable_name, is_name_taken};

/// An item's index, and one of its outputs.
pub type Listed = (u64, Result<Output, ContentError>);

/// A path that an item has left below its `{outdir}`.
#[derive(Debug, Serialize, Deserialize)]
pub enum Output {
    /// A regular file.
    File {
        /// The path and the content.
        file: NamedFile,
        /// The position in the order of modification times, if the item has several files.
        age: Option<u32>,
        /// Whether only the owner may access the file.
        is_private: bool,
    },
    /// A directory that contains nothing.
    EmptyDirectory(Bytes),
}

/// The place of a batch's files within the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// The directory itself.
    Top,
    /// The subdirectory of a step whose files are among a pipeline's results.
    Step(String),
    /// The subdirectory of any other step. Its items may share names, because the next step can take each item alone.
    EarlierStep(String),
}

impl Destination {
    /// Returns the path in the directory of an item's output.
    pub(crate) fn path_of(&self, output: &[u8]) -> Bytes {
        match self {
            Self::Top => Bytes::copy_from_slice(output),
            Self::Step(step) | Self::EarlierStep(step) => [step.as_bytes(), b"/", output].concat().into(),
        }
    }
}

/// A file that could not be saved.
pub struct SaveError {
    /// The item's number, counted from 1.
    pub item: u64,
    /// The path in the directory.
    pub path: Bytes,
    /// The error.
    pub cause: io::Error,
    /// The path that the file got instead, because its name is taken.
    pub kept_as: Option<PathBuf>,
}

phalanx_base::opaque_debug!(SaveError);

/// The time from which the ages of files count. All files of one item must be saved with the same one.
#[derive(Default)]
pub struct SaveTime(OnceCell<Option<SystemTime>>);

phalanx_base::opaque_debug!(SaveTime);

/// Lists the outputs of the item at `index`.
pub fn list_outputs<'a>(index: u64, end: &'a ItemEnd, store: &'a dyn ChunkStore) -> BoxStream<'a, Listed> {
    let is_timed = end.files.len() > 1 || end.tree().is_some();

    let outputs = end.read_attributes(store).map(move |attributes| {
        // If the attributes are lost, that is reported, and the files are still saved. Any of them may be private.
        let (private_files, rest) = match attributes {
            Ok(it) => (
                Some(it.private_files),
                it.empty_directories.into_iter().map(Output::EmptyDirectory).map(Ok).collect(),
            ),
            Err(error) => (None, vec![Err(error)]),
        };
        let files = end.read_files(store).map_ok(move |(file, age)| {
            let is_private = private_files.as_ref().is_none_or(|paths| paths.contains(&file.path));
            Output::File { file, age: is_timed.then_some(age), is_private }
        });
        files.chain(stream::iter(rest))
    });
    outputs.flatten_stream().map(move |output| (index, output)).boxed()
}

/// Returns the path of an earlier step's file whose name another item has taken.
fn path_apart(step: &str, item: u64, output: &[u8]) -> Bytes {
    [format!("{step}@{item}/").as_bytes(), output].concat().into()
}

impl Directory {
    /// Counts an output that an earlier session has saved as a result, whatever has happened to its file since.
    pub(crate) fn note_delivered(&self, destination: &Destination, index: u64, output: &Output) {
        let path = match output {
            Output::EmptyDirectory(path) => destination.path_of(path),
            Output::File { file, .. } => {
                let path = destination.path_of(&file.path);
                // The earlier session has reported no conflict, or else it has used the other path.
                if self.claim(index, &path).is_err()
                    && let Destination::EarlierStep(step) = destination
                {
                    let _ = self.claim(index, &path_apart(step, index + 1, &file.path));
                }

                self.totals.update(|totals| totals.with_file(file.content.size()));
                path
            }
        };

        if let Some(manifest) = &self.manifest {
            manifest.borrow_mut().note_delivered(&path);
        }
    }

    /// Saves an output of the item at `index`. Returns whether it is a file that was already there.
    pub async fn save_output(
        &self,
        destination: &Destination,
        (index, output): Listed,
        time: &SaveTime,
        store: &dyn ChunkStore,
    ) -> Result<bool, SaveError> {
        let item = index + 1;
        let error = |path, cause| SaveError { item, path, cause, kept_as: None };

        let (file, attributes) = match output {
            Err(cause) => return Err(error("the files".into(), io::Error::other(cause))),
            Ok(Output::File { file, age, is_private }) => {
                let now = || *time.0.get_or_init(|| self.now().ok());
                let modified = age.and_then(|age| now()?.checked_sub(Duration::from_millis(age.into())));
                (file, FileAttributes { modified, is_private })
            }
            Ok(Output::EmptyDirectory(path)) => {
                let path = destination.path_of(&path);
                return self.save_directory(&path).map(|()| false).map_err(|cause| error(path, cause));
            }
        };

        let mut target = NamedFile { path: destination.path_of(&file.path), ..file };
        let mut outcome = self.save(index, &target, attributes, store).await;
        if let Destination::EarlierStep(step) = destination
            && outcome.as_ref().is_err_and(is_name_taken)
        {
            target.path = path_apart(step, item, &file.path);
            outcome = self.save(index, &target, attributes, store).await;
        }

        match outcome {
            Ok(was_present) => Ok(was_present),
            // The item may have moved the user's only copy of the file into its result.
            Err(cause)
                if has_unusable_name(&cause) && !phalanx_base::planted!("colliding-results-vanish") =>
            {
                let kept = Box::pin(self.save_aside(index, &target, attributes, store)).await;
                Err(SaveError { kept_as: kept.ok(), ..error(target.path, cause) })
            }
            Err(cause) => Err(error(target.path, cause)),
        }
    }
}
