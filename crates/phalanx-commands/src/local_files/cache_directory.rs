//! The directory in which local runs cache their results, with its size limit and its locks.
//!
//! | path | content |
//! |---|---|
//! | `entries/KEY` | a result |
//! | `files/HASH` | an output |
//! | `hashes-1` | the hashes of the files that were verified |
//! | `runs/ID` | nothing. A run locks it, and its time is the run's start |
//! | `usage` | the size of all entries and files. It is locked during each reservation, pin and eviction |
//!
//! Using a file sets its time, and eviction spares all that was used since the start of the oldest live run. Nothing is
//! synced, because readers verify what they read.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::SystemTime;

use phalanx_base::Entropy;
use phalanx_base::sorted::SharedSort;
use phalanx_batch::BatchError;
use phalanx_batch::internal::FileHashes;
use phalanx_transport::SystemEntropy;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, statvfs, utimensat};

use super::{lock, machine_tag};
use crate::error::{invalid, storage_error};
use crate::text::Size;

const LIMIT_VARIABLE: &str = "PHALANX_CACHE_SIZE";

pub(super) const ENTRIES: &str = "entries";
pub(super) const FILES: &str = "files";
const RUNS: &str = "runs";

/// The name of a [`FileHashes`] table, with the number of its format.
pub(crate) const HASHES: &str = "hashes-1";

/// How long another machine's run protects files from eviction. Its lock does not show whether it has ended.
const FOREIGN_RUN_MAX: std::time::Duration = std::time::Duration::from_secs(7 * 24 * 60 * 60);

/// The unit in which files take space.
const BLOCK_BYTES: u64 = 4 << 10;

/// The space that the cache leaves free, unless a fifth of the disk is less.
const RESERVE_BYTES: u64 = 2 << 30;

pub struct CacheDirectory {
    pub root: PathBuf,
    pub bytes_max: u64,
    /// The hashes of the files that earlier runs have verified.
    pub(super) hashes: Arc<FileHashes>,
    usage: Mutex<File>,
    /// Whether an eviction has freed too little, so that another one would only cost time.
    is_exhausted: AtomicBool,
    warning: Once,
    warn: fn(&str),
    run: Option<File>,
}

/// Returns the directory of this user's caches.
pub(crate) fn user_cache() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = directory("XDG_CACHE_HOME").or_else(|| Some(directory("HOME")?.join(".cache")));
    Some(base?.join("phalanx"))
}

fn blocks(len: u64) -> u64 {
    len.next_multiple_of(BLOCK_BYTES)
}

impl CacheDirectory {
    /// Opens or creates the user's cache. `warn` receives the reason if results cannot be cached.
    pub fn open(warn: fn(&str)) -> Result<Self, BatchError> {
        let missing = || invalid("cannot find a directory for the cache: set HOME or XDG_CACHE_HOME");
        let root = user_cache().ok_or_else(missing)?.join("results");
        let limit = std::env::var(LIMIT_VARIABLE).ok().filter(|text| !text.is_empty());
        let limit = limit.map(|text| text.parse::<Size>()).transpose();
        let limit = limit.map_err(|error| invalid(format!("{LIMIT_VARIABLE}: {error}")))?;
        Self::at(&root, limit.map(|size| size.0), warn).map_err(|error| {
            let root = root.display();
            storage_error(format!(
                "cannot use the cache in {root}: {error}; set XDG_CACHE_HOME to another directory"
            ))
        })
    }

    pub(super) fn at(root: &Path, bytes_max: Option<u64>, warn: fn(&str)) -> io::Result<Self> {
        for name in [ENTRIES, FILES, RUNS] {
            DirBuilder::new().recursive(true).mode(0o700).create(root.join(name))?;
        }
        let usage =
            File::options().read(true).write(true).create(true).truncate(false).open(root.join("usage"))?;
        let disk = statvfs(root)?;
        let mut this = Self {
            root: root.to_owned(),
            warn,
            bytes_max: bytes_max.unwrap_or(disk.f_blocks.saturating_mul(disk.f_frsize) / 10),
            hashes: Arc::new(FileHashes::open(&root.join(HASHES))?),
            usage: Mutex::new(usage),
            is_exhausted: false.into(),
            warning: Once::new(),
            run: None,
        };
        this.run = Some(this.locked(|_| {
            // This also removes the lock files of earlier runs.
            this.oldest_run()?;
            let path = this.random_path(RUNS).with_extension(machine_tag());
            let file = File::create_new(&path)?;
            file.lock().map(|()| file)
        })?);
        Ok(this)
    }

    pub(super) fn path(&self, kind: &str, hash: &[u8; 32]) -> PathBuf {
        self.root.join(kind).join(blake3::Hash::from(*hash).to_hex().as_str())
    }

    pub(super) fn random_path(&self, kind: &str) -> PathBuf {
        self.root.join(kind).join(format!("{:016x}", SystemEntropy::new().bits64()))
    }

    fn locked<T>(&self, work: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        let usage = lock(&self.usage);
        usage.lock()?;
        let result = work(&usage);
        usage.unlock().and(result)
    }

    /// Protects a file from eviction until this run ends.
    pub(super) fn pin(&self, path: &Path) -> io::Result<()> {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        self.locked(|_| Ok(utimensat(CWD, path, &times, AtFlags::empty())?))
    }

    /// Accounts for a new file, and evicts the least recently used ones if necessary.
    pub(super) fn reserve(&self, len: u64) -> io::Result<()> {
        self.locked(|usage| {
            let (mut counter, bytes, disk) = ([0; 8], blocks(len), statvfs(&self.root)?);
            let mut used = match usage.read_exact_at(&mut counter, 0) {
                Ok(()) => u64::from_le_bytes(counter),
                Err(_) => self.evict(usage, u64::MAX)?,
            };
            let [free, total] =
                [disk.f_bavail, disk.f_blocks].map(|count| count.saturating_mul(disk.f_frsize));
            let limit =
                self.bytes_max.min(used.saturating_add(free).saturating_sub(RESERVE_BYTES.min(total / 5)));
            let allowed = limit.checked_sub(bytes).ok_or(ErrorKind::StorageFull)?;
            if used > allowed && !self.is_exhausted.load(Ordering::Relaxed) {
                used = self.evict(usage, allowed - allowed / 10)?;
                self.is_exhausted.store(used > allowed, Ordering::Relaxed);
            }
            match used > allowed {
                true => Err(ErrorKind::StorageFull.into()),
                false => usage.write_all_at(&(used + bytes).to_le_bytes(), 0),
            }
        })
    }

    /// Reports the first failure to add something.
    pub(super) fn warn(&self, error: &io::Error) {
        self.warning.call_once(|| {
            let reason = match error.kind() {
                ErrorKind::StorageFull => {
                    format!(
                        "its disk is almost full, or it would exceed {} ({LIMIT_VARIABLE})",
                        Size(self.bytes_max)
                    )
                }
                _ => error.to_string(),
            };
            (self.warn)(&format!("some results are not cached in {}: {reason}", self.root.display()));
        });
    }

    /// Returns the time, the space and the path of each file in a subdirectory.
    fn list(&self, kind: &str) -> io::Result<Vec<(SystemTime, u64, PathBuf)>> {
        let describe = |entry: fs::DirEntry| {
            let metadata = entry.metadata().ok()?;
            Some((metadata.modified().ok()?, blocks(metadata.len()), entry.path()))
        };
        Ok(fs::read_dir(self.root.join(kind))?.flatten().filter_map(describe).collect())
    }

    fn oldest_run(&self) -> io::Result<Option<SystemTime>> {
        let mut runs = self.list(RUNS)?;
        let own = machine_tag();
        // A file server has its own clock.
        let now = fs::metadata(self.root.join(RUNS))?.modified()?;
        runs.retain(|(start, _, path)| {
            if path.extension().is_some_and(|tag| *tag != *own) {
                return now.duration_since(*start).unwrap_or_default() < FOREIGN_RUN_MAX;
            }
            let has_ended = File::options().write(true).open(path).is_ok_and(|file| file.try_lock().is_ok());
            !(has_ended && fs::remove_file(path).is_ok())
        });
        Ok(runs.into_iter().map(|(start, ..)| start).min())
    }

    /// Shrinks the cache toward `bytes_max`, and returns its size. The caller holds the lock.
    fn evict(&self, usage: &File, bytes_max: u64) -> io::Result<u64> {
        let (mut files, oldest_run) = (self.list(ENTRIES)?, self.oldest_run()?);
        files.extend(self.list(FILES)?);
        files.shared_sort();
        let mut used: u64 = files.iter().map(|(_, bytes, _)| bytes).sum();
        for (time, bytes, path) in files {
            if used >= bytes_max
                && oldest_run.is_none_or(|start| time < start)
                && fs::remove_file(path).is_ok()
            {
                used -= bytes;
            }
        }
        usage.write_all_at(&used.to_le_bytes(), 0).map(|()| used)
    }

    /// Returns the number of entries, and the size of the cache.
    pub fn measure(&self) -> io::Result<(u64, u64)> {
        let (entries, files) = (self.list(ENTRIES)?, self.list(FILES)?);
        Ok((entries.len() as u64, entries.iter().chain(&files).map(|(_, bytes, _)| bytes).sum()))
    }

    /// Removes all entries, and the files that no other run uses.
    pub fn clear(&mut self) -> io::Result<()> {
        self.run = None;
        self.locked(|usage| {
            self.list(ENTRIES)?.into_iter().try_for_each(|(.., path)| fs::remove_file(path))?;
            self.evict(usage, 0).map(drop)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_spares_only_the_files_of_live_runs() {
        let root = tempfile::tempdir().unwrap();
        let [first, mut second] =
            [(); 2].map(|()| CacheDirectory::at(root.path(), Some(2 * BLOCK_BYTES), |_| ()).unwrap());
        let paths = [[1; 32], [2; 32]].map(|hash| first.path(FILES, &hash));
        for path in &paths {
            first.reserve(1).unwrap();
            fs::write(path, "x").unwrap();
            File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        assert!(second.reserve(3 * BLOCK_BYTES).is_err());
        first.pin(&paths[0]).unwrap();
        second.reserve(1).unwrap();
        assert!(!paths[1].exists() && second.reserve(2 * BLOCK_BYTES).is_err());
        second.clear().unwrap();
        assert!(paths[0].exists());
        first.run.unwrap().unlock().unwrap();
        second.clear().unwrap();
        assert_eq!(second.measure().unwrap(), (0, 0));
    }
}
