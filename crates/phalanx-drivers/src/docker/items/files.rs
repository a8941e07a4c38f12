//! Copies an item's files through the Docker API, so that its container needs no access to the host.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bollard::Docker as Api;
use bollard::query_parameters::{DownloadFromContainerOptionsBuilder, UploadToContainerOptionsBuilder};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use phalanx_jobs::items::artifact::EntryKind;
use phalanx_jobs::items::{ChunkStore, ItemFailure, ItemRun, NamedFile};

use super::tar;
use crate::docker::daemon::{is_not_found, to_docker_error};
use crate::items::artifacts::Shipment;
use crate::items::{
    FileQuota, ITEM_BYTES_MAX, Invocation, Spool, Template, disk_failure, is_incidental, not_a_file,
    read_inputs,
};

/// The attempt's directory in the container.
pub(in crate::docker) const DIRECTORY: &str = "/phalanx";

/// How long the daemon may take to copy an item's files.
const COPY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3_600);

/// The number of directories below `inputs/` that are remembered as archived.
const DIRECTORIES_MAX: usize = 1_024;

enum Part {
    Bytes(Bytes),
    Spooled(Arc<Spool>, Range<u64>),
}

/// An archive of an attempt's directory. Everything in it is writable for all, because the image chooses the
/// user.
pub(in crate::docker) struct Archive {
    parts: VecDeque<Part>,
    directories: BTreeSet<Vec<u8>>,
    /// The modification time of all entries, in Unix seconds.
    pub(super) modified: u64,
}

impl Default for Archive {
    #[allow(clippy::disallowed_methods, reason = "programs in the container see the real clock")]
    fn default() -> Self {
        // The time is in the past, so that any write changes it.
        let modified = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().saturating_sub(2);
        Self { parts: VecDeque::new(), directories: BTreeSet::new(), modified }
    }
}

impl Archive {
    pub(in crate::docker) fn of_artifacts(shipment: &Shipment) -> Self {
        let mut archive = Self::default();
        archive.add_parents(b"");
        for (entry, spool, range) in shipment.entries() {
            let path = entry.path.as_bytes();
            match &entry.kind {
                EntryKind::Directory => drop(archive.add_parents(&[path, b"/"].concat())),
                EntryKind::File { is_executable: true, .. } => archive.add(path, 0o777, spool.clone(), range),
                EntryKind::File { .. } => archive.add(path, 0o666, spool.clone(), range),
                EntryKind::Link(target) => {
                    let path = archive.add_parents(path);
                    archive
                        .parts
                        .push_back(Part::Bytes(tar::link(&path, target.as_bytes(), archive.modified).into()));
                }
            }
        }
        archive.parts.push_back(Part::Bytes(tar::END.into()));
        archive
    }

    /// Fetches the uploads and the input file into `spools`.
    pub(super) async fn fetch(
        template: &Template,
        invocation: &Invocation,
        run: &ItemRun,
        spools: &Path,
    ) -> Result<Self, ItemFailure> {
        let mut archive = Self::default();
        for path in [&b"in"[..], b"out"].into_iter().chain(invocation.directories.iter().map(Vec::as_slice)) {
            archive.add_parents(&[path, b"/"].concat());
        }
        let (spool, ranges) = template.uploads(&*run.store, spools).await?;
        for (upload, range) in template.command.uploads.iter().zip(ranges) {
            archive.add(
                &upload.path,
                if upload.is_executable { 0o777 } else { 0o666 },
                spool.clone(),
                range.clone(),
            );
        }
        if let (Some(path), Some(content)) = (&invocation.input, &run.item.file) {
            let mut spool = Spool::default();
            let range = spool.fetch(content, &*run.store, spools).await?;
            archive.add(path, 0o666, Arc::new(spool), range);
        }
        let inputs = Box::pin(Self::spool_step_inputs(run, spools)).await?;
        let range = 0..inputs.len();
        archive.parts.extend([Part::Spooled(Arc::new(inputs), range), Part::Bytes(tar::END.into())]);
        Ok(archive)
    }

    /// Returns the entries for the files of the steps that the item's step waits for. They may be too many for memory.
    async fn spool_step_inputs(run: &ItemRun, spools: &Path) -> Result<Spool, ItemFailure> {
        let (mut spool, mut inputs) = (Spool::default(), read_inputs(run, ITEM_BYTES_MAX));
        let mut parents = Self::default();
        while let Some(NamedFile { path, is_executable, content }) = inputs.try_next().await? {
            // An archive may list a directory twice.
            if parents.directories.len() > DIRECTORIES_MAX {
                parents.directories.clear();
            }
            let (path, len) = (parents.add_parents(&path), content.size());
            while let Some(Part::Bytes(header)) = parents.parts.pop_front() {
                spool.write(&header, spools).await?;
            }
            if !path.ends_with(b"/") {
                let mode = if is_executable { 0o777 } else { 0o666 };
                spool.write(&tar::header(&path, tar::FILE, mode, len, parents.modified), spools).await?;
                spool.fetch(&content, &*run.store, spools).await?;
                spool.write(&Bytes::from(tar::padding(len)), spools).await?;
            }
        }
        Ok(spool)
    }

    /// Adds the directories above `path`, and returns its name in the archive.
    fn add_parents(&mut self, path: &[u8]) -> Vec<u8> {
        let path = [&DIRECTORY.as_bytes()[1..], b"/", path].concat();
        for slash in (0..path.len()).filter(|at| path[*at] == b'/') {
            if self.directories.insert(path[..slash].to_vec()) {
                self.parts.push_back(Part::Bytes(
                    tar::header(&path[..=slash], tar::DIRECTORY, 0o777, 0, self.modified).into(),
                ));
            }
        }
        path
    }

    fn add(&mut self, path: &[u8], mode: u32, spool: Arc<Spool>, range: Range<u64>) {
        let (path, len) = (self.add_parents(path), range.end - range.start);
        let header = Part::Bytes(tar::header(&path, tar::FILE, mode, len, self.modified).into());
        self.parts.extend([header, Part::Spooled(spool, range), Part::Bytes(tar::padding(len).into())]);
    }

    fn into_stream(self) -> impl Stream<Item = Result<Bytes, ItemFailure>> {
        stream::try_unfold(self.parts, |mut parts| async move {
            loop {
                match parts.pop_front() {
                    None => return Ok(None),
                    Some(Part::Bytes(bytes)) if bytes.is_empty() => {}
                    Some(Part::Bytes(bytes)) => return Ok(Some((bytes, parts))),
                    Some(Part::Spooled(spool, mut range)) => {
                        if let Some(piece) = spool.read(&mut range).await? {
                            parts.push_front(Part::Spooled(spool, range));
                            return Ok(Some((piece, parts)));
                        }
                    }
                }
            }
        })
    }

    pub(in crate::docker) async fn copy_into(self, api: &Api, container: &str) -> Result<(), ItemFailure> {
        let body = bollard::body_try_stream(
            self.into_stream().map_err(|failure| std::io::Error::other(failure.message)),
        );
        let options = UploadToContainerOptionsBuilder::new().path("/").build();
        let copied =
            api.clone().with_timeout(COPY_TIMEOUT).upload_to_container(container, Some(options), body).await;
        copied.map_err(|error| disk_failure(to_docker_error(error)))
    }
}

/// Returns a file that the item has written in its directory. The staged files have the time `modified`.
pub(super) async fn leftover(
    api: &Api,
    container: &str,
    (template, invocation): (&Template, &Invocation),
    modified: u64,
) -> Result<Option<String>, ItemFailure> {
    let options = DownloadFromContainerOptionsBuilder::new().path(DIRECTORY).build();
    let source = api.download_from_container(container, Some(options));
    let mut reader = tar::Reader::new(source.map_err(|error| disk_failure(to_docker_error(error))).boxed());
    let uploads = template.command.uploads.iter().map(|upload| &*upload.path);
    let staged: BTreeSet<&[u8]> = uploads.chain(invocation.input.as_deref()).collect();
    while let Some(entry) = reader.next().await? {
        let path = entry.path.get(DIRECTORY.len()..).unwrap_or_default();
        let is_staged = path.starts_with(b"inputs/")
            || path.starts_with(b"out/")
            || (entry.modified == modified && staged.contains(path));
        if entry.kind == tar::FILE && !is_staged && !is_incidental(path) {
            return Ok(Some(String::from_utf8_lossy(path).into_owned()));
        }
    }
    Ok(None)
}

/// Stores the files below `out/` of a container that has exited. A link or another special file fails the item.
pub(super) async fn collect(
    api: &Api,
    container: &str,
    store: &dyn ChunkStore,
    spools: &Path,
    bytes_max: u64,
) -> Result<Vec<NamedFile>, ItemFailure> {
    let options = DownloadFromContainerOptionsBuilder::new().path(&format!("{DIRECTORY}/out")).build();
    // An item that has removed `out/` has no files, unless the container itself is gone.
    let source = match api.download_from_container(container, Some(options)).boxed().into_future().await {
        (Some(Err(error)), _)
            if is_not_found(&error) && crate::docker::daemon::inspect(api, container).await.is_ok() =>
        {
            return Ok(Vec::new());
        }
        (first, rest) => {
            stream::iter(first).chain(rest).map_err(|error| disk_failure(to_docker_error(error)))
        }
    };
    let (mut reader, mut files) = (tar::Reader::new(source.boxed()), FileQuota::new(bytes_max));
    let (mut spool, mut ranges) = (Spool::default(), BTreeMap::<Vec<u8>, Range<u64>>::new());
    while let Some(entry) = reader.next().await? {
        let range = match entry.kind {
            tar::FILE => Some(spool.len()..spool.len().saturating_add(entry.len)),
            tar::HARD_LINK => ranges.get(&entry.link).cloned(),
            tar::DIRECTORY => continue,
            _ => None,
        };
        let (Some(range), Some(path)) = (range, entry.path.strip_prefix(b"out/")) else {
            return Err(not_a_file(&entry.path));
        };
        files.add(path, entry.mode, range.end - range.start, range.clone())?;
        while let Some(piece) = reader.read().await? {
            spool.write(&piece, spools).await?;
        }
        ranges.insert(entry.path, range);
    }
    let spool = Arc::new(spool);
    files.store(store, move |_, range| std::future::ready(Ok((spool.clone(), range)))).await
}
