//! A worker's one read-only copy of a shared tree, whose files are hard links to the cache's blobs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::SystemTime;

use futures_util::{StreamExt, stream};
use phalanx_jobs::items::{Cause, Content, ItemFailure, TreeEntry};

use super::cache::{Cache, Root};
use super::directory::{Directory, Fingerprint, fingerprint};
use super::source::Source;
use super::stage::{Stager, size};
use super::{blocking, disk_failure, lock, staging_time, unused_name};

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
    /// Returns the place of the copy that all of a user's batches with this tree use.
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
    /// The modification time of the files with the age 0.
    pub(crate) newest: SystemTime,
    cache: Arc<Cache>,
    root: Arc<Root>,
    directory: Arc<Directory>,
    pin: Mutex<Option<Arc<()>>>,
    staged: BTreeMap<OsString, Fingerprint>,
    damage: OnceLock<ItemFailure>,
}

impl Share {
    pub(super) async fn create(
        mut source: Source,
        entries: Vec<TreeEntry>,
    ) -> Result<Arc<Self>, ItemFailure> {
        let (cache, pin, newest) = (source.cache.clone(), Arc::new(()), staging_time());
        source.holders.pin = Arc::downgrade(&pin);
        let create = move || {
            cache.shares.wait_for_removals();
            let root = cache.create_root()?;
            let name = unused_name(&root.top.entry(""), "shared");
            let directory = Arc::new(root.top.descend(name.as_ref(), Some(None))?);
            let (path, pin, (staged, damage)) = (cache.path.join(name), Some(pin).into(), Default::default());
            Ok(Self { path, newest, cache, root, directory, pin, staged, damage })
        };
        let (share, bytes) = (blocking(create).await?, entries.iter().map(size).fold(0, u64::saturating_add));
        share.directory.check_capacity(bytes).map_err(disk_failure)?;
        let stager = Stager {
            source,
            directory: share.directory.clone(),
            owner: None,
            newest,
            shared: PathBuf::new(),
        };
        let count = entries.iter().filter(|entry| !matches!(entry, TreeEntry::Directory(_))).count();
        stager.stage(stream::iter(entries).map(Ok).boxed()).await?;
        blocking(move || share.seal(count).map(Arc::new)).await
    }

    /// Makes the directories read-only, and records the state of all entries, `count` of which are files and links.
    fn seal(mut self, count: usize) -> io::Result<Self> {
        let mut intact = 0;
        self.directory.walk(&mut |_, path, metadata| {
            let mut state = fingerprint(metadata);
            if metadata.is_dir() {
                fs::set_permissions(self.directory.entry(path), Permissions::from_mode(0o555))?;
                state = fingerprint(&self.directory.entry(path).symlink_metadata()?);
            } else if metadata.is_symlink() || metadata.modified()? <= self.newest {
                intact += 1;
            }
            Ok(self.staged.insert(path.into(), state).is_none())
        })?;
        if intact != count {
            return Err(io::Error::other(format!("another program has changed {}", self.path.display())));
        }
        // If items run as another user, everybody can pass through the parent directory.
        let group = self.cache.reader.map(|(_, group)| group);
        fchown(&self.directory.0, None, group)?;
        self.directory.0.set_permissions(Permissions::from_mode(if group.is_some() {
            0o550
        } else {
            0o555
        }))?;
        Ok(self)
    }

    /// Returns whether an item may start with this copy.
    pub(crate) fn is_usable(&self) -> bool {
        self.damage.get().is_none() && self.directory.is_at(&self.path)
    }

    /// Fails, and discards the copy, if it has changed since it was created.
    pub(crate) async fn check(self: &Arc<Self>) -> Result<(), ItemFailure> {
        let share = self.clone();
        let check = move || {
            if let Some(failure) = share.find_damage()? {
                let _ = share.damage.set(failure);
                share.discard();
            }
            Ok(())
        };
        let checked = blocking(check).await;
        self.damage.get().cloned().map_or(checked, Err)
    }

    fn find_damage(&self) -> io::Result<Option<ItemFailure>> {
        let (mut intact, mut changed) = (0, None);
        self.directory.walk(&mut |_, path, metadata| {
            // Python writes its bytecode even into a read-only directory if it runs as root.
            let is_intact = self.staged.get(path.as_os_str()) == Some(&fingerprint(metadata));
            intact +=
                usize::from(is_intact || (is_bytecode(path) && self.staged.contains_key(path.as_os_str())));
            if !is_intact && !is_bytecode(path) {
                changed.get_or_insert_with(|| {
                    format!("the shared file {:.200} was changed", path.to_string_lossy())
                });
            }
            Ok(changed.is_none())
        })?;
        if !self.directory.is_at(&self.path) {
            let message = format!(
                "the shared files in {} were deleted: exclude them from cleanup jobs",
                self.path.display()
            );
            return Ok(Some(ItemFailure::new(Cause::WorkerLost, &message)));
        }
        let changed =
            changed.or((intact != self.staged.len()).then(|| "a shared file was removed".to_owned()));
        let advice = "on the worker: use --upload instead of --share for files that items write or hard-link";
        Ok(changed.map(|what| ItemFailure::new(Cause::Aborted, &format!("{what} {advice}"))))
    }

    /// Removes the directory on a thread of its own, because the runtime may be shutting down.
    pub(super) fn discard(&self) {
        let mut removals = lock(&self.cache.shares.removals);
        let Some(pin) = lock(&self.pin).take() else { return };
        let (root, path) = (self.root.clone(), self.path.clone());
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
