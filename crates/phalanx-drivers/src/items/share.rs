//! A worker's one read-only copy of a shared tree, whose files are hard links to the cache's blobs.
//!
//! Each slot has its own read-only directories with further hard links. A container mounts the copy itself.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::SystemTime;

use futures_util::{StreamExt, stream};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::{Cause, ChunkHash, Content, ItemFailure, TreeEntry};

use super::cache::{Cache, Root};
use super::directory::{Directory, Owner, as_path};
use super::shared_file::SharedFile;
use super::source::Source;
use super::stage::{Stager, size};
use super::{blocking, disk_failure, lock, staging_time, unused_name};
use crate::fault::{Fault, described};

const DIRECTORY_MODE: u32 = 0o555;

const ADVICE: &str = "use --upload instead of --share for files that items write";

/// The topmost shared files and directories in an attempt's directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedPaths(pub(crate) SortedSet<PathBuf>);

impl SharedPaths {
    pub(crate) fn of(uploads: &[TreeEntry]) -> Self {
        let shared = uploads.iter().filter(|entry| matches!(entry, TreeEntry::Shared(_)));
        Self(shared.map(|entry| as_path(entry.path()).to_owned()).collect())
    }

    /// Returns whether `path` is at or below one of the paths.
    pub(crate) fn cover(&self, path: &Path) -> bool {
        !self.0.is_empty() && path.ancestors().any(|it| self.0.contains(it))
    }

    /// Returns whether one of the paths is at or below `path`.
    pub(crate) fn any_within(&self, path: &Path) -> bool {
        self.0.range(path.to_owned()..).next().is_some_and(|it| it.starts_with(path))
    }
}

/// The current copy of a tree. It is locked while the copy is created.
pub(super) type Current = tokio::sync::Mutex<Option<Arc<Share>>>;

/// The shared trees of a cache.
#[derive(Debug, Default)]
pub(super) struct Shares {
    trees: Mutex<Vec<(String, Content, Weak<Current>)>>,
    removals: Mutex<Vec<JoinHandle<()>>>,
    /// Held while removals are awaited.
    joining: Mutex<()>,
}

impl Shares {
    /// Returns the slot for the copy that all of a user's batches with this tree use.
    pub(super) fn current(&self, user: &str, tree: &Content) -> Arc<Current> {
        let mut trees = lock(&self.trees);
        trees.retain(|entry| entry.2.strong_count() > 0);
        let found = trees.iter().find(|entry| entry.0 == user && entry.1 == *tree);
        found.and_then(|entry| entry.2.upgrade()).unwrap_or_else(|| {
            let current = Arc::default();
            trees.push((user.to_owned(), tree.clone(), Arc::downgrade(&current)));
            current
        })
    }

    /// Blocks until the blobs of discarded copies are no longer pinned.
    pub(super) fn wait_for_removals(&self) {
        let _joining = lock(&self.joining);
        let removals = std::mem::take(&mut *lock(&self.removals));
        removals.into_iter().for_each(|removal| _ = removal.join());
    }
}

/// Dropping a share removes its directory.
#[derive(Debug)]
pub(crate) struct Share {
    pub(crate) path: PathBuf,
    pub(crate) paths: SharedPaths,
    /// The modification time of the files with the age 0.
    pub(crate) newest: SystemTime,
    cache: Arc<Cache>,
    root: Arc<Root>,
    directory: Arc<Directory>,
    pin: Mutex<Option<Arc<()>>>,
    /// The shared entries, with `None` for a directory.
    staged: SortedMap<OsString, Option<SharedFile>>,
    damage: OnceLock<ItemFailure>,
}

impl Share {
    pub(super) async fn create(
        mut source: Source,
        entries: Vec<TreeEntry>,
        paths: SharedPaths,
    ) -> Result<Arc<Self>, ItemFailure> {
        let (cache, pin, newest) = (source.cache.clone(), Arc::new(()), staging_time());
        source.holders.pin = Arc::downgrade(&pin);
        let create = move || {
            cache.shares.wait_for_removals();
            let root = cache.create_root()?;
            let name = unused_name(&root.top.entry(""), "shared");
            let directory = Arc::new(root.top.descend(name.as_ref(), Some(None))?);
            let (path, pin, (staged, damage)) = (cache.path.join(name), Some(pin).into(), Default::default());
            Ok(Self { path, paths, newest, cache, root, directory, pin, staged, damage })
        };
        let (share, bytes) = (blocking(create).await?, entries.iter().map(size).fold(0, u64::saturating_add));
        share.directory.check_capacity(bytes).map_err(disk_failure)?;
        let hash = |entry: &TreeEntry| match entry {
            TreeEntry::File(file, _) => Some((as_path(&file.path).into(), source.key(&file.content)?.hash)),
            _ => None,
        };
        let hashes = entries.iter().filter_map(hash).collect();
        let stager = Stager { source, directory: share.directory.clone(), owner: None, newest };
        let count = entries.iter().filter(|entry| !matches!(entry, TreeEntry::Directory(_))).count();
        stager.stage(stream::iter(entries).map(Ok).boxed()).await?;
        blocking(move || share.seal(count, &hashes).map(Arc::new)).await
    }

    /// Makes the directories read-only, and records the state of all entries, `count` of which are files and links.
    fn seal(mut self, count: usize, hashes: &SortedMap<OsString, ChunkHash>) -> io::Result<Self> {
        let mut intact = 0;
        self.directory.walk(&mut |_, path, metadata| {
            let mut file = None;
            if !self.paths.cover(path) {
                return Ok(true);
            } else if metadata.is_dir() {
                fs::set_permissions(self.directory.entry(path), Permissions::from_mode(DIRECTORY_MODE))?;
            } else if metadata.is_symlink() || metadata.modified()? <= self.newest {
                file = Some(SharedFile::new(
                    &self.directory,
                    path,
                    metadata,
                    hashes.get(path.as_os_str()).copied(),
                )?);
                intact += 1;
            }
            Ok(self.staged.insert(path.into(), file).is_none())
        })?;
        if intact != count {
            return Err(io::Error::other(format!("another program has changed {}", self.path.display())));
        }
        Ok(self)
    }

    /// Returns the number of shared files and directories.
    pub(crate) fn entries(&self) -> usize {
        self.staged.len()
    }

    /// Returns whether an item may start with this copy.
    pub(crate) fn is_usable(&self) -> bool {
        self.damage.get().is_none() && self.directory.is_at(&self.path)
    }

    /// Adds the shared paths to the directory of a slot in which no item has run. `owner` gets only their parents.
    pub(crate) async fn link(
        self: &Arc<Self>,
        slot: &Arc<Directory>,
        owner: Owner,
    ) -> Result<(), ItemFailure> {
        let (share, slot) = (self.clone(), slot.clone());
        let link = move || {
            let linked = share.create_links(&slot, owner);
            share.check_copy(false).and(linked)
        };
        let linked = blocking(link).await;
        self.damage.get().map_or(linked, |it| Err(ItemFailure { cause: Cause::WorkerLost, ..it.clone() }))
    }

    fn create_links(&self, slot: &Directory, owner: Owner) -> io::Result<()> {
        for (path, file) in &self.staged {
            slot.at(path.as_ref(), Some(owner), |parent, name| {
                let Some(file) = file else { return parent.descend(name, Some(None)).map(drop) };
                let original = self.directory.entry(path);
                file.relink(&original, || fs::hard_link(&original, parent.entry(name))).map_err(|error| {
                    described(format!("cannot create a hard link for --share: {error}"), error)
                })
            })?;
        }
        self.staged.iter().filter(|(_, file)| file.is_none()).try_for_each(|(path, _)| {
            slot.descend(path.as_ref(), None)?.0.set_permissions(Permissions::from_mode(DIRECTORY_MODE))
        })
    }

    /// Removes a slot's links in such a way that the other slots need not hash the files again. Blocks.
    pub(crate) fn unlink(&self, slot: &Directory) -> io::Result<()> {
        slot.walk(&mut |parent, path, _| {
            match self.staged.get(path.as_os_str()) {
                Some(Some(file)) => file.relink(&self.directory.entry(path), || parent.remove(path))?,
                Some(None) => slot.descend(path, None)?.0.set_permissions(Permissions::from_mode(0o700))?,
                None => return Ok(self.paths.any_within(path)),
            }
            Ok(true)
        })
    }

    /// Fails if the files of an attempt have changed, which are in its `slot` unless it has mounted the copy.
    pub(crate) async fn check(self: &Arc<Self>, slot: Option<Arc<Directory>>) -> Result<(), ItemFailure> {
        // `Current` has one reference, and so has each slot or container.
        let is_only_user = Arc::strong_count(self) <= 2;
        let share = self.clone();
        let check = move || {
            let change = share.find_change(slot.as_ref().unwrap_or(&share.directory))?;
            if change.is_some() {
                share.check_copy(is_only_user)?;
            }
            Ok(change.map(|what| ItemFailure::new(Cause::Aborted, &format!("{what}: {ADVICE}"))))
        };
        let checked = blocking(check).await;
        self.damage.get().cloned().map_or_else(|| checked?.map_or(Ok(()), Err), Err)
    }

    /// Discards the copy if it has changed. Attempts that may be innocent run again, as after the loss of a worker.
    fn check_copy(&self, is_only_user: bool) -> io::Result<()> {
        let Some(what) = self.find_change(&self.directory)? else { return Ok(()) };
        let (cause, message) = if !self.directory.is_at(&self.path) {
            let path = self.path.display();
            (
                Cause::WorkerLost,
                format!(
                    "the shared files in {path} were deleted or are unreadable: exclude them from cleanup jobs"
                ),
            )
        } else if is_only_user {
            (Cause::Aborted, format!("{what}: {ADVICE}"))
        } else {
            (Cause::WorkerLost, format!("{what}, possibly by another item or batch on the worker: {ADVICE}"))
        };
        let _ = self.damage.set(ItemFailure::new(cause, &message));
        self.discard();
        Ok(())
    }

    /// Describes the first difference between the shared paths below `top` and their recorded state.
    fn find_change(&self, top: &Directory) -> io::Result<Option<String>> {
        let (mut found, mut change) = (0, None);
        let walked = top.walk(&mut |_, path, metadata| {
            let staged = self.staged.get(path.as_os_str());
            let is_intact = match staged {
                None if !self.paths.cover(path) => return Ok(self.paths.any_within(path)),
                Some(None) => metadata.is_dir() && metadata.mode() & 0o777 == DIRECTORY_MODE,
                Some(Some(file)) if file.has_inode(metadata) => file.is_intact(top, path, metadata)?,
                // Python writes its bytecode even into a read-only directory if it runs as root.
                _ => is_bytecode(path),
            };
            found += usize::from(staged.is_some());
            if !is_intact && change.is_none() {
                change = Some(format!("the shared file {:.200} was changed", path.to_string_lossy()));
            }
            Ok(change.is_none())
        });
        match walked {
            Err(error) if error.lacks_resources() => Err(error),
            Err(error) => Ok(Some(format!("a shared file became unreadable ({error})"))),
            Ok(()) => Ok(change
                .or_else(|| (found != self.staged.len()).then(|| "a shared file was removed".to_owned()))),
        }
    }

    /// Removes the directory on a thread of its own, because the runtime may be shutting down.
    pub(super) fn discard(&self) {
        let mut removals = lock(&self.cache.shares.removals);
        let Some(pin) = lock(&self.pin).take() else { return };
        let (root, path) = (self.root.clone(), self.path.clone());
        self.cache.restore_access();
        let remove = move || {
            if let Err(error) = root.top.remove(&path) {
                tracing::warn!(directory = %path.display(), %error, "cannot remove a batch's shared files");
            }
            drop(pin);
        };
        removals.extend(std::thread::Builder::new().name("phalanx-cleanup".into()).spawn(remove));
    }
}

fn is_bytecode(path: &Path) -> bool {
    path.iter().any(|name| name == "__pycache__")
}

impl Drop for Share {
    fn drop(&mut self) {
        self.discard();
    }
}
