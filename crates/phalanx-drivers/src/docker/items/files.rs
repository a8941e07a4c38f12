//! Reads the files that an item has written in its container.

use std::ops::Range;
use std::path::Path;

use bollard::Docker as Api;
use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{ItemFailure, ItemRun};
use tar::EntryType;

use super::archive::DIRECTORY;
use super::archive_reader::Reader;
use crate::docker::daemon::{is_not_found, to_docker_error};
use crate::items::directory::as_path;
use crate::items::{
    Collected, Invocation, Output, OutputLinks, Outputs, SharedPaths, Spool, Template, blocking,
    disk_failure, is_incidental, not_a_file,
};

/// The daemon also sends mounted files, so a search gives up after this many bytes of them.
const SHARED_BYTES_MAX: u64 = 16 << 20;

/// Returns a file that the item has written in its directory. No staged file is newer than `modified`.
pub(super) async fn leftover(
    api: &Api,
    container: &str,
    (template, invocation): (&Template, &Invocation),
    modified: u64,
) -> Result<Option<String>, ItemFailure> {
    let options = DownloadFromContainerOptionsBuilder::new().path(DIRECTORY).build();
    let source = api.download_from_container(container, Some(options));
    let mut reader = Reader::new(source.map_err(|error| disk_failure(to_docker_error(error))).boxed());
    let uploads = template.known_uploads();
    let staged: SortedSet<&[u8]> = uploads
        .iter()
        .map(|entry| &**entry.path())
        .chain(invocation.inputs.iter().map(|(file, _)| &*file.path))
        .collect();
    let (shared, mut shared_bytes) = (SharedPaths::of(&uploads), 0);
    while shared_bytes <= SHARED_BYTES_MAX
        && let Some(entry) = reader.next().await?
    {
        let path = entry.path.get(DIRECTORY.len()..).unwrap_or_default();
        let is_staged = path.starts_with(b"inputs/")
            || path.starts_with(b"out/")
            || (entry.modified <= modified && staged.contains(path));
        if shared.cover(as_path(path)) {
            shared_bytes += entry.len.max(4 << 10);
        } else if entry.kind == EntryType::Regular && !is_staged && !is_incidental(path) {
            return Ok(Some(String::from_utf8_lossy(path).into_owned()));
        }
    }
    Ok(None)
}

/// Stores the files below `out/` of a container that has exited. A special file fails the item.
pub(super) async fn collect(
    api: &Api,
    container: &str,
    run: &ItemRun,
    spools: &Path,
    bytes_max: u64,
) -> Result<Collected, ItemFailure> {
    let options = DownloadFromContainerOptionsBuilder::new().path(&format!("{DIRECTORY}/out")).build();
    // An item that has removed `out/` has no files, unless the container itself is gone.
    let source = match api.download_from_container(container, Some(options)).boxed().into_future().await {
        (Some(Err(error)), _)
            if is_not_found(&error) && crate::docker::daemon::inspect(api, container).await.is_ok() =>
        {
            return Ok(Collected::default());
        }
        (first, rest) => {
            stream::iter(first).chain(rest).map_err(|error| disk_failure(to_docker_error(error)))
        }
    };
    let mut reader = Reader::new(source.boxed());
    let mut files = Outputs::new(bytes_max);
    let (mut spool, mut ranges) = (Spool::default(), SortedMap::<Vec<u8>, Range<u64>>::new());
    let mut links = OutputLinks::default();

    while let Some(entry) = reader.next().await? {
        let below = entry.path.strip_prefix(b"out/");
        let range = match (entry.kind, below) {
            (EntryType::Regular, _) => Some(spool.len()..spool.len().saturating_add(entry.len)),
            (EntryType::Link, _) => ranges.get(&entry.link).cloned(),
            (EntryType::Directory, _) => {
                let path = as_path(below.unwrap_or_default());
                files.note_mode(path, entry.mode);
                links.add_directory(path)?;
                continue;
            }
            (EntryType::Symlink, Some(path)) => {
                links.add_link(as_path(path), as_path(&entry.link).to_owned())?;
                continue;
            }
            _ => None,
        };
        let (Some(range), Some(path)) = (range, below) else {
            return Err(not_a_file(&entry.path));
        };
        let (path, len, modified) =
            (Bytes::copy_from_slice(path), range.end - range.start, (entry.modified as i64, 0));
        files.add(Output { path, mode: entry.mode, len, modified, location: range.clone() })?;
        while let Some(piece) = reader.read().await? {
            spool.write(&piece, spools).await?;
        }
        ranges.insert(entry.path, range);
    }
    drop(ranges);

    let files = blocking(move || Ok(links.expand(files, |file| file.location.clone()))).await??;
    files.store(&*run.store, |file| spool.store(file.location, run).boxed()).await
}
