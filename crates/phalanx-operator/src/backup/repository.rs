//! A directory of backups. All functions block.
//!
//! | path | contents |
//! |---|---|
//! | `phalanx-backup-1` | an empty file that names the format, and carries the lock |
//! | `chunks/XX/HASH` | a chunk, which all backups share |
//! | `backups/NUMBER/` | a snapshot and a [`Manifest`] |
//! | `partial/` | files that are being written or deleted |
//!
//! A chunk or backup gets its name by a rename, after it and everything that it refers to is synced.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use phalanx_base::sorted::SharedSort;
use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash};

use super::manifest::{Manifest, References};
use crate::forms::{ApiError, Code};

const MARKER: &str = "phalanx-backup-1";
const SNAPSHOT: &str = "state.snap";
const MANIFEST: &str = "manifest";
const PARTIAL: &str = "partial";
const NEW_BACKUP: &str = "partial/backup";

/// An open directory of backups. Cheap to clone.
#[derive(Clone)]
pub(super) struct Repository {
    root: Arc<Path>,
    marker: Arc<File>,
    next_temporary: Arc<AtomicU64>,
}

fn at<'a, T>(
    verb: &str,
    path: &'a Path,
    work: impl FnOnce(&'a Path) -> io::Result<T>,
) -> Result<T, ApiError> {
    work(path).map_err(|error| ApiError::failed(format!("cannot {verb} {}: {error}", path.display())))
}

fn create_directory(path: &Path) -> Result<(), ApiError> {
    at("create", path, |path| DirBuilder::new().recursive(true).mode(0o700).create(path))
}

fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), ApiError> {
    at("write", path, |path| {
        let mut file = create_file(path)?;
        file.write_all(bytes).and_then(|()| file.sync_all())
    })
}

fn sync(path: &Path) -> Result<(), ApiError> {
    at("sync", path, |path| File::open(path)?.sync_all())
}

/// Returns the names in a directory, which may be missing.
fn names(path: &Path) -> Result<Vec<String>, ApiError> {
    at("list", path, |path| match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    })
}

impl Repository {
    /// Opens a directory for writing, and initializes it if it is missing or empty.
    pub(super) fn create(root: &Path) -> Result<Self, ApiError> {
        if names(root)?.iter().all(|name| name == "lost+found") {
            create_directory(root)?;
            write(&root.join(MARKER), &[])?;
            // The user may lack the permission to read the parent.
            drop(sync(&root.join("..")));
        }
        Self::open(root, true)?.lock(File::try_lock)
    }

    /// Opens a directory without a lock. On NFS, an exclusive lock needs `is_writable`.
    pub(super) fn open(root: &Path, is_writable: bool) -> Result<Self, ApiError> {
        at("read", root, fs::metadata)?;
        if !at("read", root, |root| root.join(MARKER).try_exists())? {
            return Err(ApiError::usage(format!(
                "{} is not a directory of backups that this version can read; `phalanx backup save` starts one in \
                 a new or empty directory",
                root.display()
            )));
        }
        let marker =
            at("open", &root.join(MARKER), |it| File::options().read(true).write(is_writable).open(it))?;
        Ok(Self { root: root.into(), marker: marker.into(), next_temporary: Arc::default() })
    }

    /// Takes a lock, which ends with the process at the latest.
    pub(super) fn lock(self, lock: fn(&File) -> Result<(), TryLockError>) -> Result<Self, ApiError> {
        at("lock", &self.root, |_| match lock(&self.marker) {
            Err(TryLockError::WouldBlock) => {
                Err(io::Error::other("another `phalanx backup` uses it; retry later"))
            }
            locked => Ok(locked?),
        })?;
        Ok(self)
    }

    /// Runs `work` on a thread that may block.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let repository = self.clone();
        tokio::task::spawn_blocking(move || work(&repository)).await.map_err(ApiError::failed)?
    }

    /// Returns the numbers of the backups, from the oldest.
    pub(super) fn numbers(&self) -> Result<Vec<u64>, ApiError> {
        let mut numbers =
            Vec::from_iter(names(&self.root.join("backups"))?.iter().flat_map(|it| it.parse::<u64>()));
        numbers.shared_sort();
        Ok(numbers)
    }

    /// Returns the `wanted` number, or else all. Fails if there is none.
    pub(super) fn select(&self, wanted: Option<u64>) -> Result<Vec<u64>, ApiError> {
        let mut numbers = self.numbers()?;
        numbers.retain(|number| wanted.is_none_or(|wanted| wanted == *number));
        if numbers.is_empty() {
            let backup = wanted.map_or("finished backup".to_owned(), |number| format!("backup {number}"));
            return Err(ApiError::new(Code::NotFound, format!("{} has no {backup}", self.root.display())));
        }
        Ok(numbers)
    }

    fn backup(&self, number: u64) -> PathBuf {
        self.root.join(format!("backups/{number}"))
    }

    pub(super) fn snapshot(&self, number: u64) -> PathBuf {
        self.backup(number).join(SNAPSHOT)
    }

    pub(super) fn manifest(&self, number: u64) -> Result<Manifest, ApiError> {
        at("read", &self.backup(number).join(MANIFEST), |path| {
            Manifest::decode(&fs::read(path)?).ok_or_else(|| io::Error::other("it is damaged"))
        })
    }

    /// Reads a backup's manifest and snapshot, and checks that they belong together.
    pub(super) fn load(&self, number: u64) -> Result<(Manifest, References), ApiError> {
        let (manifest, references) = (self.manifest(number)?, References::read(&self.snapshot(number))?);
        if manifest.snapshot != references.snapshot {
            return Err(ApiError::failed(format!(
                "{} belongs to another backup",
                self.snapshot(number).display()
            )));
        }
        Ok((manifest, references))
    }

    fn chunk(&self, hash: ChunkHash) -> PathBuf {
        self.shard(hash[0]).join(blake3::Hash::from(hash).to_hex().as_str())
    }

    fn shard(&self, first_byte: u8) -> PathBuf {
        self.root.join(format!("chunks/{first_byte:02x}"))
    }

    /// Returns the size of a chunk, without verifying it.
    pub(super) fn size(&self, hash: ChunkHash) -> Option<u64> {
        fs::metadata(self.chunk(hash)).ok().map(|it| it.len()).filter(|len| *len > 0)
    }

    /// Returns when the newest backup was finished, by the clock of the file system.
    pub(super) fn last_saved(&self) -> Option<SystemTime> {
        let newest = self.numbers().ok()?.pop()?;
        fs::metadata(self.backup(newest).join(MANIFEST)).ok()?.modified().ok()
    }

    /// Returns whether a chunk is intact. One that was last written before `trusted_until` is assumed to be.
    pub(super) fn is_intact(&self, hash: ChunkHash, trusted_until: Option<SystemTime>) -> bool {
        let modified = fs::metadata(self.chunk(hash)).and_then(|file| file.modified());
        modified.is_ok_and(|time| Some(time) < trusted_until) || self.get(hash).is_ok()
    }

    /// Returns a verified chunk.
    pub(super) fn get(&self, hash: ChunkHash) -> Result<Vec<u8>, ApiError> {
        at("read", &self.chunk(hash), |path| {
            let file = File::open(path)?;
            let mut chunk = Vec::with_capacity(file.metadata()?.len().min(CHUNK_BYTES as u64) as usize);
            file.take(CHUNK_BYTES as u64 + 1).read_to_end(&mut chunk)?;
            if blake3::hash(&chunk) == hash { Ok(chunk) } else { Err(io::Error::other("it is damaged")) }
        })
    }

    pub(super) fn page(&self, hash: ChunkHash) -> Result<Vec<ChunkHash>, ApiError> {
        Ok(self.get(hash)?.as_chunks().0.to_vec())
    }

    /// Stores a chunk unless an intact copy exists, and returns its hash.
    pub(super) fn put(&self, chunk: &[u8]) -> Result<ChunkHash, ApiError> {
        let hash: ChunkHash = blake3::hash(chunk).into();
        if self.get(hash).is_err() {
            let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
            let temporary = self.root.join(format!("{PARTIAL}/{number}"));
            write(&temporary, chunk)?;
            create_directory(&self.shard(hash[0]))?;
            at("write", &self.chunk(hash), |path| fs::rename(temporary, path))?;
        }
        Ok(hash)
    }

    /// Deletes the unfinished files of earlier commands.
    pub(super) fn clean(&self) -> Result<(), ApiError> {
        at("delete", &self.root.join(PARTIAL), |path| match fs::remove_dir_all(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }

    /// Starts a backup, and returns the file for its snapshot.
    pub(super) fn begin(&self) -> Result<(PathBuf, File), ApiError> {
        self.clean()?;
        ["backups", "chunks", NEW_BACKUP]
            .iter()
            .try_for_each(|name| create_directory(&self.root.join(name)))?;
        let path = self.root.join(NEW_BACKUP).join(SNAPSHOT);
        at("write", &path, create_file).map(|file| (path, file))
    }

    /// Makes the new backup durable and visible, and returns its number.
    pub(super) fn publish(&self, manifest: &Manifest) -> Result<u64, ApiError> {
        let (new, chunks) = (self.root.join(NEW_BACKUP), self.root.join("chunks"));
        write(&new.join(MANIFEST), &manifest.encode())?;
        names(&chunks)?.iter().try_for_each(|shard| sync(&chunks.join(shard)))?;
        [&new.join(SNAPSHOT), &new, &chunks, &*self.root].into_iter().try_for_each(sync)?;
        let number = self.numbers()?.last().map_or(1, |last| last.saturating_add(1));
        at("write", &self.backup(number), |path| fs::rename(new, path))?;
        sync(&self.root.join("backups")).map(|()| number)
    }

    /// Removes a backup durably and in one step. Its chunks stay.
    pub(super) fn remove(&self, number: u64) -> Result<(), ApiError> {
        self.clean()?;
        at("delete", &self.backup(number), |path| fs::rename(path, self.root.join(PARTIAL)))?;
        sync(&self.root.join("backups"))
    }

    /// Deletes the unused chunks whose hashes have this first byte, and returns their size.
    pub(super) fn sweep(
        &self,
        first_byte: u8,
        is_used: impl Fn(&ChunkHash) -> bool,
    ) -> Result<u64, ApiError> {
        let hashes = names(&self.shard(first_byte))?.into_iter().flat_map(blake3::Hash::from_hex);
        let delete = |hash| {
            let size = self.size(hash).unwrap_or(0);
            at("delete", &self.chunk(hash), fs::remove_file).map(|()| size)
        };
        hashes.map(ChunkHash::from).filter(|hash| hash[0] == first_byte && !is_used(hash)).map(delete).sum()
    }
}
