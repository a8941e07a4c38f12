//! The table of a local run's files, and the handles that name them.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use phalanx_base::Entropy;
use phalanx_base::sorted::SortedMap;
use phalanx_batch::internal::{FileHashes, LocalOutputs, WholeFile, blocking};
use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash, Content, ContentError, Location, Pieces};
use phalanx_transport::SystemEntropy;

use super::cache_directory::CacheDirectory;
use super::claims::Claims;
use super::lock;
use super::space::backlog_bytes_max;

type Table = Arc<Mutex<SortedMap<u64, Arc<WholeFile>>>>;

/// The files of one local run.
#[derive(Default)]
pub struct LocalFiles {
    table: Table,
    next_number: AtomicU64,
    /// The files that are named by their content, if the run needs the keys of the result cache.
    hashed: Option<Mutex<SortedMap<ChunkHash, Arc<WholeFile>>>>,
    pub(super) cache: Option<Arc<CacheDirectory>>,
    /// The directory of the outputs, once the node has started.
    directory: OnceLock<PathBuf>,
    backlog_bytes_max: OnceLock<u64>,
    pub claims: Claims,
}

/// An output, which is deleted on drop.
pub(super) struct Output {
    table: Table,
    pub(super) number: u64,
    pub(super) content: Content,
}

impl Drop for Output {
    fn drop(&mut self) {
        // Deleting a large file takes long, so the lock is released first.
        let entry = lock(&self.table).remove(&self.number);
        drop(entry);
    }
}

/// Returns the number of the file that `content` names, if it is a handle.
pub(super) fn number_of(content: &Content) -> Option<u64> {
    if let Location::Local(number) = content.location() { Some(number) } else { None }
}

impl LocalFiles {
    /// Returns files that are named by their content. Without a `cache`, inputs get the same hashes as in a cluster.
    pub fn hashing(cache: Option<CacheDirectory>) -> Self {
        // An output that is not cached has a number instead, which must match no key of another run.
        let next_number = SystemEntropy::new().bits64().into();
        Self { next_number, hashed: Some(Mutex::default()), cache: cache.map(Arc::new), ..Self::default() }
    }

    pub(super) fn insert_hashed(&self, hash: ChunkHash, entry: WholeFile) -> Content {
        let len = entry.size();
        if let Some(hashed) = &self.hashed {
            lock(hashed).insert(hash, Arc::new(entry));
        }
        Content::Stored { len, hash }
    }

    /// Creates the directory of the outputs, which must share a file system with the items' directories.
    pub fn start(&self, directory: PathBuf) -> io::Result<()> {
        fs::create_dir_all(self.directory.get_or_init(|| directory))
    }

    /// Returns the file that `content` names, or `None` unless it is the handle of a file that is still needed.
    pub fn entry(&self, content: &Content) -> Option<Arc<WholeFile>> {
        match content.location() {
            Location::Local(number) => lock(&self.table).get(&number).cloned(),
            Location::Chunks(hash) => {
                lock(self.hashed.as_ref()?).get(&hash).filter(|entry| entry.size() == content.size()).cloned()
            }
            Location::Inline(_) | Location::External(_) => None,
        }
    }

    /// Returns the size of the unread outputs above which no item starts.
    pub(super) fn backlog_bytes_max(&self) -> u64 {
        *self.backlog_bytes_max.get_or_init(backlog_bytes_max)
    }

    fn insert(&self, number: u64, entry: WholeFile) -> Content {
        let content = Content::local(entry.size(), number);
        lock(&self.table).insert(number, Arc::new(entry));
        content
    }

    pub(super) fn output(&self, file: Option<&File>, range: Range<u64>, tail: &[u8]) -> io::Result<Output> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.get().ok_or(io::ErrorKind::NotFound)?.join(number.to_string());
        let content = self.insert(number, WholeFile::output(path, file, range, tail)?);
        Ok(Output { table: self.table.clone(), number, content })
    }

    /// Returns a handle for a file of the user. Only a cached run reads the file, unless it is in `hashes`. Blocks.
    pub(crate) fn refer(&self, path: &Path, hashes: Option<&Arc<FileHashes>>) -> io::Result<Content> {
        if self.hashed.is_some() {
            let (entry, hash) = WholeFile::hashed(path, hashes)?;
            // The user's file may change, so it must not replace an equal output or upload.
            let hash =
                if self.cache.is_some() { blake3::derive_key("phalanx local input", &hash) } else { hash };
            return Ok(self.insert_hashed(hash, entry));
        }
        Ok(self.insert(self.next_number.fetch_add(1, Ordering::Relaxed), WholeFile::input(path)?))
    }

    /// Returns the bytes of the file that `content` names, if there is one.
    pub(crate) fn stream(&self, content: &Content) -> Option<Pieces<'static>> {
        let entry = self.entry(content)?;
        // An empty file is read too, because it may have changed.
        let offsets = stream::iter((0..entry.size().max(1)).step_by(CHUNK_BYTES));
        let pieces = offsets.then(move |offset| {
            let entry = entry.clone();
            async move {
                // Thousands of small files are read at once, which would take hundreds of threads.
                let piece = match entry.is_small() {
                    true => entry.read(offset),
                    false => blocking(move || entry.read(offset)).await,
                };
                piece.map(Bytes::from).map_err(|error| ContentError(error.to_string()))
            }
        });
        Some(pieces.boxed())
    }
}

impl LocalOutputs for LocalFiles {
    fn find(&self, content: &Content) -> Option<Arc<WholeFile>> {
        self.entry(content)
    }
}
