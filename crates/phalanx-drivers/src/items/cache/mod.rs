//! A worker's cache of batch files, which outlives batches and restarts.
//!
//! A blob is a file that is named after its user, size and hash. Readers verify every blob, so nothing is synced, and
//! the index in memory is only a hint.

mod eviction;

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_jobs::items::ChunkHash;
use rustix::fs::{AtFlags, linkat, renameat, unlinkat};
use rustix::process::{getegid, geteuid};
use tokio::sync::watch;

use super::directory::{Directory, Owner, create_base, give};
use super::share::Shares;
use super::{lock, wall_clock};
use crate::fault::Fault;

/// The directory of the blobs, which only the worker can enter. Its siblings are shared trees.
const BLOBS: &str = "blobs";

/// The size above which a blob is reported to schedulers.
const REPORTED_BYTES_MIN: u64 = 1 << 20;

/// The disk space that even the smallest file takes.
const BLOCK_BYTES: u64 = 4 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    user: [u8; 16],
    /// The blob's size, or 0 for a chunk of a list of files, which is requested only by its hash.
    pub(super) len: u64,
    pub(super) hash: ChunkHash,
}

impl Key {
    pub(super) fn new(user: &str, len: u64, hash: ChunkHash) -> Self {
        let user = blake3::hash(user.as_bytes());
        Self { user: std::array::from_fn(|at| user.as_bytes()[at]), len, hash }
    }

    fn name(&self) -> PathBuf {
        format!("{:x}-{}-{}", u128::from_be_bytes(self.user), self.len, blake3::Hash::from(self.hash)).into()
    }

    fn parse(name: &str) -> Option<Self> {
        let mut parts = name.splitn(3, '-');
        let user = u128::from_str_radix(parts.next()?, 16).ok()?.to_be_bytes();
        let len = parts.next()?.parse().ok()?;
        Some(Self { user, len, hash: blake3::Hash::from_hex(parts.next()?).ok()?.into() })
    }
}

/// A batch's use of the cache. While it exists, the batch's blobs are evicted only for lack of space.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// Whether the batch has run out of disk space, and so adds no more blobs.
    pub(super) is_tight: AtomicBool,
}

/// The users that keep a blob in the cache.
#[derive(Debug, Clone, Default)]
pub(super) struct Holders {
    pub(super) lease: Weak<Lease>,
    /// The one shared tree that has a hard link to the blob. That tree determines the blob's mode and time.
    pub(super) pin: Weak<()>,
}

#[derive(Debug)]
struct Entry {
    /// Distinguishes a damaged file from its replacement.
    generation: u64,
    bytes: u64,
    /// The time of the last use, in Unix seconds.
    used: u64,
    holders: Holders,
}

#[derive(Debug, Default)]
struct Index {
    entries: SortedMap<Key, Entry>,
    /// The blobs that have a [`Claim`]. Each channel closes with its claim.
    claimed: SortedMap<Key, watch::Receiver<()>>,
    generation: u64,
    /// The bytes that were added since the last eviction.
    added: u64,
    /// The bytes that may be written before the free space is measured again.
    allowance: u64,
}

#[derive(Debug)]
pub(super) struct Root {
    pub(super) top: Directory,
    blobs: Directory,
}

#[derive(Debug)]
pub(crate) struct Cache {
    pub(super) path: PathBuf,
    /// The user that items run as.
    reader: Owner,
    pub(super) shares: Shares,
    root: Mutex<Option<Arc<Root>>>,
    index: Mutex<Index>,
    /// Held during an eviction, so that no other thread counts on space that is not free yet.
    evicting: Mutex<()>,
}

/// A blob that the index lists. Its file may be missing or damaged.
#[derive(Clone, Copy)]
pub(super) struct Hit {
    pub(super) key: Key,
    generation: u64,
    /// Whether the lookup has pinned the blob.
    pub(super) is_pinned: bool,
}

/// The exclusive right to write a blob's file. Dropping it without a commit removes the file.
pub(super) struct Claim {
    cache: Arc<Cache>,
    key: Key,
    is_committed: bool,
    _waiters: watch::Sender<()>,
}

impl Cache {
    /// Loads the cache at `path`. A missing directory is created with the first blob. Blocks.
    pub(crate) fn open(path: PathBuf, reader: Owner) -> Arc<Self> {
        let (shares, root, index, evicting) = Default::default();
        let cache = Arc::new(Self { path, reader, shares, root, index, evicting });
        if cache.path.exists()
            && let Err(error) = cache.load()
        {
            tracing::warn!(directory = %cache.path.display(), %error, "cannot load the cache of batch files");
        }
        cache
    }

    fn load(self: &Arc<Self>) -> io::Result<()> {
        let root = self.create_root()?;
        root.top.walk(&mut |top, path, _| {
            if path == BLOBS { Ok(false) } else { top.remove(path).map(|()| false) }
        })?;
        root.blobs.walk(&mut |blobs, path, metadata| {
            let is_complete = |key: &Key| metadata.is_file() && [0, metadata.len()].contains(&key.len);
            let Some(key) = path.to_str().and_then(Key::parse).filter(is_complete) else {
                return blobs.remove(path).map(|()| false);
            };
            let (bytes, used) =
                (metadata.len().max(BLOCK_BYTES), metadata.atime().max(metadata.ctime()) as u64);
            lock(&self.index)
                .entries
                .insert(key, Entry { generation: 0, bytes, used, holders: Holders::default() });
            Ok(false)
        })
    }

    fn root(&self) -> Option<Arc<Root>> {
        lock(&self.root).clone()
    }

    /// Makes the directories accessible again after a `chmod`. Unreadable blobs are replaced like damaged ones.
    pub(super) fn restore_access(&self) {
        // Changing a mode follows links, and root has access anyway.
        for path in [&self.path, &self.path.join(BLOBS)].into_iter().filter(|_| !geteuid().is_root()) {
            if path.symlink_metadata().is_ok_and(|it| it.is_dir() && it.mode() & 0o700 != 0o700) {
                let _ = fs::set_permissions(path, Permissions::from_mode(0o700));
            }
        }
    }

    /// Returns the cache's directories, and creates them if they are missing or were deleted. Blocks.
    pub(super) fn create_root(self: &Arc<Self>) -> io::Result<Arc<Root>> {
        self.restore_access();
        if let Some(root) = self.root().filter(|root| root.blobs.is_at(&self.path.join(BLOBS))) {
            return Ok(root);
        }
        let top = create_base(&self.path, true, None)?;
        let root = Arc::new(Root { blobs: top.descend(BLOBS.as_ref(), Some(None))?, top });
        if lock(&self.root).replace(root.clone()).is_none() {
            self.start_expiry();
        }
        Ok(root)
    }

    /// Returns the size and the hash of each of a user's large blobs, the most recently used first.
    pub(crate) fn large_blobs(&self, user: &str) -> Vec<(u64, ChunkHash)> {
        let range = Key::new(user, REPORTED_BYTES_MIN + 1, [0; 32])..Key::new(user, u64::MAX, [0; 32]);
        let mut blobs: Vec<_> =
            lock(&self.index).entries.range(range).map(|(key, it)| (it.used, *key)).collect();
        blobs.shared_sort();
        blobs.iter().rev().map(|(_, key)| (key.len, key.hash)).collect()
    }

    /// Finds a blob other than the `damaged` one, or else claims it. Waits while someone else has the claim.
    pub(super) async fn find(
        self: &Arc<Self>,
        key: Key,
        holders: &Holders,
        damaged: Option<Hit>,
    ) -> Result<Hit, Claim> {
        loop {
            let mut claimed = {
                let mut index = lock(&self.index);
                if let Some(entry) = index.entries.get_mut(&key)
                    && damaged.is_none_or(|hit| hit.generation != entry.generation)
                {
                    let is_pinned = holders.pin.strong_count() > 0 && entry.holders.pin.strong_count() == 0;
                    if is_pinned {
                        entry.holders.pin = holders.pin.clone();
                    }
                    if holders.lease.strong_count() > 0 {
                        entry.holders.lease = holders.lease.clone();
                    }
                    entry.used = wall_clock().as_secs();
                    return Ok(Hit { key, generation: entry.generation, is_pinned });
                }
                match index.claimed.get(&key) {
                    Some(claimed) => claimed.clone(),
                    None => return Err(self.claim(&mut index, key)),
                }
            };
            let _ = claimed.changed().await;
        }
    }

    fn claim(self: &Arc<Self>, index: &mut Index, key: Key) -> Claim {
        let (sender, receiver) = watch::channel(());
        index.entries.remove(&key);
        index.claimed.insert(key, receiver);
        Claim { cache: self.clone(), key, is_committed: false, _waiters: sender }
    }

    /// Opens a blob, which the caller verifies. Returns `None` if it is missing or unreadable. Blocks.
    pub(super) fn read(&self, key: Key) -> io::Result<Option<File>> {
        match self.root().map(|root| root.blobs.read(&key.name(), None)) {
            Some(Err(error)) if error.lacks_resources() => Err(error),
            opened => Ok(opened.and_then(Result::ok)),
        }
    }

    /// Creates a hard link to a pinned blob at `path` below `directory`. Blocks.
    pub(super) fn link(&self, key: Key, directory: &Directory, path: &Path) -> io::Result<()> {
        let root = self.root().ok_or(io::ErrorKind::NotFound)?;
        directory.at(path, Some(None), |parent, name| {
            Ok(linkat(&root.blobs.0, key.name(), &parent.0, name, AtFlags::empty())?)
        })
    }

    /// Moves an item's output into the cache, unless it is there or the file has another name. Blocks.
    pub(super) fn adopt(self: &Arc<Self>, key: Key, directory: &Directory, path: &Path) -> io::Result<()> {
        let claim = match &mut *lock(&self.index) {
            index if index.entries.contains_key(&key) || index.claimed.contains_key(&key) => return Ok(()),
            index => self.claim(index, key),
        };
        let root = self.create_root()?;
        directory.at(path, None, |parent, name| Ok(renameat(&parent.0, name, &root.blobs.0, key.name())?))?;
        // Until the rename, another item could have replaced the file.
        let file = root.blobs.read(&key.name(), self.reader)?;
        if file.metadata()?.nlink() == 1 {
            give(&file, self.reader.map(|_| (geteuid().as_raw(), getegid().as_raw())))?;
            file.set_permissions(Permissions::from_mode(0o600))?;
            claim.commit(key.len, Holders::default());
            self.make_space(0);
        }
        Ok(())
    }
}

impl Claim {
    fn vacate(&self) -> io::Result<Arc<Root>> {
        let root = self.cache.create_root()?;
        root.blobs.remove(&self.key.name()).map(|()| root)
    }

    /// Creates the blob's file. Blocks.
    pub(super) fn create(&self) -> io::Result<File> {
        self.vacate()?.blobs.create(&self.key.name(), false, None)
    }

    /// Makes the blob a hard link to the file at `path` in a shared tree. Blocks.
    pub(super) fn link(&self, directory: &Directory, path: &Path) -> io::Result<()> {
        let root = self.vacate()?;
        fs::hard_link(directory.entry(path), root.blobs.entry(self.key.name()))
    }

    /// Adds the blob, whose file is complete, to the index.
    pub(super) fn commit(mut self, len: u64, holders: Holders) {
        let (index, bytes) = (&mut *lock(&self.cache.index), len.max(BLOCK_BYTES));
        (index.generation, index.added) = (index.generation + 1, index.added + bytes);
        let entry = Entry { generation: index.generation, bytes, used: wall_clock().as_secs(), holders };
        index.entries.insert(self.key, entry);
        index.claimed.remove(&self.key);
        self.is_committed = true;
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if !self.is_committed {
            self.cache.root().inspect(|root| _ = unlinkat(&root.blobs.0, self.key.name(), AtFlags::empty()));
            lock(&self.cache.index).claimed.remove(&self.key);
        }
    }
}
