//! The files and directories that Python calls take and write. They use the transfers of commands.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use phalanx::{BatchError, BatchErrorKind};
use phalanx_base::sorted::{Entry, SortedMap};
use phalanx_batch::internal::{
    Destination, Directory, FileHashes, Output, SaveError, SaveTime, list_outputs,
};
use phalanx_commands::staging::content::{Discard, send_file};
use phalanx_commands::staging::directory::open_directory;
use phalanx_commands::staging::upload_paths::{Kind, Root, find};
use phalanx_jobs::items::{BatchId, Content, ItemEnd, transfer_files};
use rustix::fs::Access;
use serde::Deserialize;
use serde_json::{Value, json};

use super::connection::Connection;

fn as_path(bytes: &[u8]) -> &Path {
    OsStr::from_bytes(bytes).as_ref()
}

fn as_bytes(path: &Path) -> Bytes {
    Bytes::copy_from_slice(path.as_os_str().as_bytes())
}

fn invalid(message: String) -> BatchError {
    BatchError::new(BatchErrorKind::Invalid, message)
}

fn storage(message: String) -> BatchError {
    BatchError::new(BatchErrorKind::Storage, message)
}

/// The hashes of inputs, so that a file which many calls take is read once.
pub(super) struct InputHashes(Arc<FileHashes>);

impl Default for InputHashes {
    fn default() -> Self {
        // Reading a large model for each call would be prohibitive on FUSE, and the table ends with the executor.
        Self(Arc::new(FileHashes::in_memory().trusting_all_file_systems()))
    }
}

impl InputHashes {
    /// Lists a file or directory. Each row has a kind, the executable bit, a file's token, and the sizes of a relative
    /// path and of its data in the pieces.
    pub(super) async fn list(&self, path: &[u8]) -> Result<(Value, Vec<Bytes>), BatchError> {
        let roots = [Root::new(Path::new("/"), as_path(path), false).map_err(invalid)?];
        let mut rows = Vec::new();
        let mut pieces = Vec::new();

        for found in find(&roots, &[]).map_err(invalid)? {
            let path = found.path();
            let mut file = None;
            let (kind, data) = match &found.kind {
                Kind::Directory => ("directory", Bytes::new()),
                Kind::Link(target) => ("link", as_bytes(target)),
                // A link to a file outside the directory is sent as that file.
                Kind::Skipped(reason) if !path.is_file() => {
                    return Err(invalid(format!("{}: {reason}", path.display())));
                }
                Kind::File { .. } | Kind::Skipped(_) => match &file
                    .insert(send_file(&Discard, Some(&self.0), &path).await?)
                    .0
                {
                    Content::Inline(bytes) => ("inline", bytes.clone()),
                    Content::Stored { len, hash } => ("blob", [&len.to_le_bytes()[..], hash].concat().into()),
                },
            };
            let is_executable = file.as_ref().is_some_and(|(_, is_executable)| *is_executable);
            let token = file.map(|(content, _)| content.token().to_string());

            let name = as_bytes(found.name.strip_prefix(&roots[0].name).unwrap_or(&found.name));
            rows.push(json!([kind, is_executable, token, name.len(), data.len()]));
            pieces.extend([name, data]);
        }
        Ok((rows.into(), pieces))
    }
}

/// Stores files, of which the cluster may have chunks already. Fails if one no longer has the given content.
pub(super) async fn store_inputs(
    to: &Connection,
    id: BatchId,
    files: &[(Bytes, Content)],
) -> Result<(), BatchError> {
    let chunks = &to.uplink(&()).linked_store(id);
    let transfers = files.iter().map(|(path, expected)| {
        (expected.size(), async move {
            let path = as_path(path);
            if send_file(chunks, None, path).await?.0 == *expected {
                return Ok(());
            }
            Err(storage(format!("{} changed before it was sent: submit the call again", path.display())))
        })
    });
    transfer_files(stream::iter(transfers)).try_collect().await.map_err(|error| chunks.explain(error))
}

/// A file or directory that a call may write.
#[derive(Deserialize)]
pub(super) struct OutputTarget {
    /// The path among the item's files. It is empty for all of them.
    name: Bytes,
    /// The real path on this machine.
    path: Bytes,
}

impl OutputTarget {
    /// Returns the directory in which an item's output is saved and its path there, if it belongs to this target.
    fn place(&self, output: &[u8]) -> Option<(&Path, Bytes)> {
        let below = as_path(output).strip_prefix(as_path(&self.name)).ok()?;
        let path = as_path(&self.path);
        let root = outermost_directory(if path.is_dir() { path } else { path.parent()? });

        let names = path.strip_prefix(root).ok()?.iter().chain(below);
        Some((root, as_bytes(&PathBuf::from_iter(names))))
    }
}

/// Returns the outermost parent of `directory` that is below the current one, and to which its files can be moved. Displaced
/// files are kept beside that one, so that a reader of a tree of outputs finds none.
fn outermost_directory(directory: &Path) -> &Path {
    let current = std::env::current_dir().unwrap_or_default();
    let is_below =
        |path: &&Path| current.parent().is_some() && path.parent().is_some_and(|it| it.starts_with(&current));

    let mut outermost = directory;
    let mut device = None;
    for path in directory.ancestors().take_while(is_below) {
        if let Ok(metadata) = path.metadata() {
            let is_writable = rustix::fs::access(path, Access::WRITE_OK).is_ok();
            if !is_writable || *device.get_or_insert(metadata.dev()) != metadata.dev() {
                break;
            }
        }
        outermost = path;
    }
    outermost
}

/// The directories that one result changes.
#[derive(Default)]
struct Directories<'a>(SortedMap<&'a Path, Directory>);

impl<'a> Directories<'a> {
    fn open(&mut self, root: &'a Path) -> Result<&Directory, BatchError> {
        Ok(match self.0.entry(root) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(open_directory(root)?.with_side_directory_on_demand()),
        })
    }

    async fn sync(&self) -> Result<(), BatchError> {
        for directory in self.0.values() {
            directory.sync().await?;
        }
        Ok(())
    }
}

/// Moves aside the files that a call has deleted, and removes its deleted directories if they are empty.
pub(super) async fn retire_outputs(names: &[Bytes], targets: &[OutputTarget]) -> Result<(), BatchError> {
    let mut directories = Directories::default();
    for (root, path) in names.iter().filter_map(|name| targets.iter().find_map(|target| target.place(name))) {
        if path.is_empty() {
            let _ = fs::remove_dir(root);
        } else if root.exists()
            && let Err(cause) = directories.open(root)?.remove(&path)
        {
            return Err(storage(format!("cannot remove {}: {cause}", root.join(as_path(&path)).display())));
        }
    }
    directories.sync().await
}

/// Saves the files of a result. Returns the path and the token of each, and the name of one that has no target. An
/// empty directory has no token.
pub(super) async fn save_outputs(
    from: &Connection,
    id: BatchId,
    end: &ItemEnd,
    targets: &[OutputTarget],
) -> Result<Value, BatchError> {
    let chunks = from.chunks(id);
    let time = SaveTime::default();
    let mut directories = Directories::default();
    let mut saved = Vec::new();
    let mut discarded = None;

    let mut outputs = list_outputs(0, end, &chunks);
    while let Some((index, output)) = outputs.next().await {
        let mut output = output
            .map_err(|error| chunks.explain(storage(format!("cannot list a call's files: {error}"))))?;
        let (name, hash) = match &mut output {
            Output::File { file, .. } => (&mut file.path, Some(file.content.token().to_string())),
            Output::EmptyDirectory(path) => (path, None),
        };

        let Some((root, path)) = targets.iter().find_map(|target| target.place(name)) else {
            if hash.is_some() {
                discarded = Some(String::from_utf8_lossy(name).into_owned());
            }
            continue;
        };
        saved.push((as_bytes(&PathBuf::from_iter(root.iter().chain(as_path(&path)))), hash.clone()));
        if path.is_empty() && hash.is_none() {
            continue;
        }
        *name = path;

        let directory = directories.open(root)?;
        let saving = directory.save_output(&Destination::Top, (index, Ok(output)), &time, &chunks);
        if let Err(SaveError { path, cause, .. }) = saving.await {
            let path = root.join(as_path(&path));
            return Err(chunks.explain(storage(format!("cannot save {}: {cause}", path.display()))));
        }
    }

    directories.sync().await?;
    Ok(json!([saved, discarded]))
}
