//! Writes the entries of a tree into a directory, from the cache or from the batch's store.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use phalanx_jobs::items::{AttemptFiles, CHUNK_BYTES, ItemFailure, NamedFile, TreeEntry, transfer_files};

use super::cache::{Claim, Hit};
use super::directory::{Directory, Owner, as_path, give};
use super::source::{Lookup, Source, verify};

/// The number of received chunks that are written in one go.
const WRITE_CHUNKS_MAX: usize = 8;

pub(crate) type Entries<'a> = BoxStream<'a, Result<TreeEntry, ItemFailure>>;

pub(crate) struct Stager {
    pub(crate) source: Source,
    pub(crate) directory: Arc<Directory>,
    pub(crate) owner: Owner,
    /// The modification time of the files with the age 0.
    pub(crate) newest: SystemTime,
}

/// Returns the size of an entry's file.
pub(crate) fn size(entry: &TreeEntry) -> u64 {
    if let TreeEntry::File(file, _) = entry { file.content.size() } else { 0 }
}

impl Stager {
    /// Creates the `entries` that are not shared, many at a time. No file or link may exist yet.
    pub(crate) async fn stage(self, entries: Entries<'_>) -> Result<(), ItemFailure> {
        let stager = &Arc::new(self);
        let start = |entry: Result<TreeEntry, _>| {
            (entry.as_ref().map_or(0, size), async move { stager.clone().create(entry?).await }.boxed())
        };
        let staged: Result<(), ItemFailure> = transfer_files(entries.map(start)).boxed().try_collect().await;
        if staged.as_ref().is_err_and(|failure| failure.lacks_resources) {
            stager.source.cache.yield_to(&stager.source.lease).await;
        }
        staged
    }

    async fn create(self: Arc<Self>, entry: TreeEntry) -> Result<(), ItemFailure> {
        let (path, target) = match entry {
            TreeEntry::File(file, age) => return Arc::new(Target { stager: self, file, age }).fill().await,
            TreeEntry::Directory(path) => (path, None),
            TreeEntry::Link { path, target } => (path, Some(as_path(&target).to_owned())),
            TreeEntry::Shared(_) => return Ok(()),
        };
        let (directory, owner) = (self.directory.clone(), self.owner);
        let create = move || match target {
            Some(target) => create_parents(&directory, as_path(&path), owner)
                .and_then(|(parent, name)| parent.link(name, &target, owner)),
            None => directory.create_readable(as_path(&path), owner).map(drop),
        };
        self.source.blocking(create).await
    }
}

/// Returns the directory that contains `path`, and the path's last component.
fn create_parents<'a>(root: &Directory, path: &'a Path, owner: Owner) -> io::Result<(Directory, &'a Path)> {
    let parent = root.create_readable(path.parent().unwrap_or("".as_ref()), owner)?;
    Ok((parent, path.file_name().unwrap_or_default().as_ref()))
}

/// A file to create. Its methods block unless they are `async`.
struct Target {
    stager: Arc<Stager>,
    file: NamedFile,
    age: u32,
}

/// The state of a download between two writes.
#[derive(Default)]
struct Download {
    file: Option<File>,
    claim: Option<Claim>,
    /// The cache's copy, which is given up at its first error.
    blob: Option<File>,
    len: u64,
}

impl Target {
    async fn fill(self: Arc<Self>) -> Result<(), ItemFailure> {
        let (source, content) = (&self.stager.source, &self.file.content);
        if let (Some(files), this) = (source.files.clone(), self.clone())
            && source.blocking(move || this.copy_whole(&*files)).await?
        {
            return Ok(());
        }
        let this = self.clone();
        let copy = move |hit, blob| Ok(this.copy_cached(hit, &blob)?.then_some(()));
        let Lookup::Missing(claim) = source.lookup(content, copy).await? else { return Ok(()) };
        let mut groups = content.stream(&*source.store).try_ready_chunks(WRITE_CHUNKS_MAX);
        let mut next = Some(Download { claim, ..Download::default() });
        while let Some(download) = next {
            let (this, pieces) = (self.clone(), groups.try_next().await.map_err(|error| error.1)?);
            next = source.blocking(move || this.write(download, &pieces.unwrap_or_default())).await?;
        }
        Ok(())
    }

    fn path(&self) -> &Path {
        as_path(&self.file.path)
    }

    /// Returns whether the file is in a shared tree, where it is read-only and a hard link to its blob.
    fn is_shared(&self) -> bool {
        self.stager.source.holders.pin.strong_count() > 0
    }

    fn create(&self) -> io::Result<File> {
        self.stager.source.cache.make_space(self.file.content.size().max(1));
        let Stager { directory, owner, .. } = &*self.stager;
        let (parent, name) = create_parents(directory, self.path(), *owner)?;

        // The slot's directory keeps other users out. With a stricter mode, an item's copy of the file would count as private.
        let file = parent.create(name, self.file.is_executable, None)?;
        file.set_permissions(Permissions::from_mode(if self.file.is_executable { 0o755 } else { 0o644 }))?;
        give(&file, *owner).map(|()| file)
    }

    fn set_metadata(&self, file: &File) -> io::Result<bool> {
        if self.is_shared() {
            file.set_permissions(Permissions::from_mode(if self.file.is_executable {
                0o555
            } else {
                0o444
            }))?;
        }
        file.set_modified(self.stager.newest - Duration::from_secs(self.age.into())).map(|()| true)
    }

    fn remove(&self) -> io::Result<bool> {
        self.stager.directory.at(self.path(), None, |parent, name| parent.remove(name)).map(|()| false)
    }

    /// Returns whether the content is one of `files`, and was copied.
    fn copy_whole(&self, files: &dyn AttemptFiles) -> io::Result<bool> {
        let file = self.create()?;
        if files.stage(&self.file.content, &file)? { self.set_metadata(&file) } else { self.remove() }
    }

    /// Returns whether the blob was intact, and was copied or linked.
    fn copy_cached(&self, hit: Hit, blob: &File) -> io::Result<bool> {
        let Stager { source, directory, .. } = &*self.stager;
        if hit.is_pinned && source.cache.link(hit.key, directory, self.path()).is_ok() {
            // The time is set first, so that a write during or after the verification changes it.
            let file = directory.read(self.path(), None)?;
            return if self.set_metadata(&file)? && verify(&file, hit.key, None)? {
                Ok(true)
            } else {
                self.remove()
            };
        }
        let file = self.create()?;
        let is_intact = match hit.key.len > CHUNK_BYTES as u64 && reflink(blob, &file) {
            true => verify(&file, hit.key, None)?,
            false => verify(blob, hit.key, Some(&file))?,
        };
        if is_intact { self.set_metadata(&file) } else { self.remove() }
    }

    /// Appends verified pieces to the file and to the cache's copy. Returns `None` once the file is complete.
    fn write(&self, download: Download, pieces: &[Bytes]) -> io::Result<Option<Download>> {
        let (Download { file, mut claim, mut blob, mut len }, total) = (download, self.file.content.size());
        let Stager { source, directory, .. } = &*self.stager;
        if file.is_none() && !self.is_shared() {
            blob = claim.as_ref().and_then(|claim| claim.create().ok());
            blob = blob.filter(|_| source.cache.make_space(total.saturating_mul(2)));
        }
        let mut file = file.map_or_else(|| self.create(), Ok)?;
        for piece in pieces {
            file.write_all(piece)?;
            blob = blob.filter(|mut blob| blob.write_all(piece).is_ok());
            len += piece.len() as u64;
        }
        claim = claim.filter(|_| blob.is_some() || self.is_shared());
        if len < total && !pieces.is_empty() {
            return Ok(Some(Download { file: Some(file), claim, blob, len }));
        } else if len != total {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.set_metadata(&file)?;
        if let Some(claim) = claim.filter(|it| blob.is_some() || it.link(directory, self.path()).is_ok()) {
            claim.commit(total, source.holders.clone());
        }
        Ok(None)
    }
}

/// Makes `_copy` share the blocks of `_original`, and returns whether the file system can do that.
fn reflink(_original: &File, _copy: &File) -> bool {
    #[cfg(target_os = "linux")]
    return rustix::fs::ioctl_ficlone(_copy, _original).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}
