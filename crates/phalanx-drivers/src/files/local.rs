//! Access to the client's local files, whose paths the operator may choose freely.

use std::path::Path;

use super::dir::Dir;
use super::error::{At, FilesError};
use super::manifest::Limits;
use super::path::RelativePath;
use super::server::panicked;
use super::source::Source;

/// Runs blocking work on tokio's blocking threads.
pub(super) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FilesError> + Send + 'static,
) -> Result<T, FilesError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| panicked())?
}

/// Opens the local source of an upload.
pub(super) fn source(path: &Path) -> Result<Source, FilesError> {
    let display_path = path.to_string_lossy();
    open(path).map_err(|error| error.with_default_path(&display_path))
}

fn open(path: &Path) -> Result<Source, FilesError> {
    let display_path = path.to_string_lossy();
    // Links in the path to the source are followed. Links inside the source are not.
    let path = path.canonicalize().at(&display_path)?;
    match (path.parent(), path.file_name()) {
        (Some(directory), Some(name)) => {
            let name = RelativePath::parse(&name.to_string_lossy())?;
            Source::open(&Dir::open(directory).at(&display_path)?, &name, Limits::NONE)
        }
        _ => Source::open(&Dir::open(&path).at(&display_path)?, &RelativePath::default(), Limits::NONE),
    }
}

/// Opens the parent directory of a download's destination and returns it with the destination's name.
pub(super) fn destination(path: &Path) -> Result<(Dir, RelativePath), FilesError> {
    let display_path = path.to_string_lossy();
    let why = || FilesError::Path {
        path: display_path.clone().into_owned(),
        why: "it has no file name".to_owned(),
    };
    let name = RelativePath::parse(path.file_name().and_then(|name| name.to_str()).ok_or_else(why)?)?;
    let directory = match path.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory,
        _ => Path::new("."),
    };
    Ok((Dir::open(directory).at(&directory.to_string_lossy())?, name))
}
