//! Reads and verifies the bytes of an object. If a replica fails, the read continues from the next replica at
//! the same offset.

use std::collections::VecDeque;
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::lookup::Holder;
use super::source::{blocking, file_error};
use super::upload::{DataProgress, ProgressCallback};
use super::{DataError, DataSet, Refusal};
use crate::cluster::Cluster;
use crate::digest::ObjectDigest;
use crate::entry::Entry;
use crate::fetcher::Fetcher;
use crate::name::ObjectName;
use crate::shard::PartOf;

/// The maximum number of failures per replica without any progress in between.
const FAILURES_PER_REPLICA_MAX: usize = 2;

/// An object that is read chunk by chunk. Dropping it ends the transfer.
pub struct Reading {
    cluster: Arc<dyn Cluster>,
    shard_id: PartOf,
    name: ObjectName,
    entry: Entry,
    may_be_stale: bool,
    /// The workers to read from. The first one is the current source.
    holders: VecDeque<Holder>,
    /// The verified bytes of a small object.
    small: Option<Bytes>,
    /// The offsets that the caller has yet to receive.
    wanted: Range<u64>,
    fetcher: Option<Fetcher>,
    /// The offset of the next byte from the worker.
    at: u64,
    /// The running hash of all bytes before `at`. It is `None` while only a byte range is being read from
    /// workers that verify the data themselves.
    hasher: Option<blake3::Hasher>,
    /// The failures since the last progress.
    failures: Vec<Refusal>,
    /// The error that ended the read. It is returned again on every later call, so that a failed read never
    /// looks finished.
    error: Option<DataError>,
    /// The number of times that the whole object has arrived with a wrong hash.
    mismatches: usize,
    progress_callback: Option<ProgressCallback>,
}

phalanx_base::opaque_debug!(Reading);

impl DataSet {
    /// Returns the bytes of an object, as of the last acknowledged write or a later one. For large objects
    /// use [`open`](Self::open) or [`get_file`](Self::get_file).
    ///
    /// If too few in-sync replicas answer, this logs a warning and returns the newest version that it finds: see [`Reading::may_be_stale`].
    ///
    /// # Errors
    /// [`DataError::NotFound`] if a read quorum confirms that there is no such object, [`DataError::NotFoundYet`] if none can, and
    /// [`DataError::Unreadable`] if no replica delivers the right bytes.
    pub async fn get(&self, name: &str) -> Result<Bytes, DataError> {
        self.open(name).await?.into_bytes().await
    }

    /// Returns the bytes of the version that has this hash, even if it was overwritten up to a day ago.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn get_version(&self, name: &str, digest: ObjectDigest) -> Result<Bytes, DataError> {
        self.open_version(name, Some(digest)).await?.into_bytes().await
    }

    /// Opens an object for reading chunk by chunk.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn open(&self, name: &str) -> Result<Reading, DataError> {
        self.open_version(name, None).await
    }

    /// Opens the version of an object that has this hash, or the newest version if `digest` is `None`.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn open_version(&self, name: &str, digest: Option<ObjectDigest>) -> Result<Reading, DataError> {
        let name = ObjectName::new(name)?;
        let located = self.locate(&name, digest, Duration::ZERO).await?;
        if located.may_be_stale {
            tracing::warn!(set = %self.set, object = %name, "too few in-sync replicas answer: the object may be stale");
        }
        Ok(Reading {
            cluster: self.cluster.clone(),
            shard_id: located.shard_id,
            name,
            entry: located.entry,
            may_be_stale: located.may_be_stale,
            holders: located.holders.into(),
            small: located.content,
            wanted: 0..located.entry.bytes(),
            fetcher: None,
            at: 0,
            hasher: Some(blake3::Hasher::new()),
            failures: Vec::new(),
            error: None,
            mismatches: 0,
            progress_callback: self.progress_callback.clone(),
        })
    }

    /// Writes an object into a file, which appears once it is complete and has the right hash.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get), leaving the file unchanged.
    pub async fn get_file(&self, name: &str, path: impl AsRef<Path>) -> Result<Entry, DataError> {
        self.open(name).await?.into_file(path).await
    }
}

impl Reading {
    /// Returns the size, hash and timestamp of the version that is being read.
    #[must_use]
    pub fn entry(&self) -> &Entry {
        &self.entry
    }

    /// Returns whether the object may have been overwritten or removed. This is the case if too few in-sync
    /// replicas answered to rule that out.
    #[must_use]
    pub fn may_be_stale(&self) -> bool {
        self.may_be_stale
    }

    /// Reads only the bytes at these offsets, as far as the object has them.
    ///
    /// A worker before 0.1.13 does not verify what it sends, so the whole object is fetched from it to check the hash.
    #[must_use]
    pub fn range(mut self, range: Range<u64>) -> Self {
        let end = range.end.min(self.entry.bytes());
        self.seek(range.start.min(end)..end);
        self
    }

    fn seek(&mut self, wanted: Range<u64>) {
        self.hasher = (wanted == (0..self.entry.bytes())).then(blake3::Hasher::new);
        (self.at, self.wanted, self.fetcher) = (wanted.start, wanted, None);
    }

    /// Returns the next chunk, or `None` at the end. The last chunk is withheld until everything is verified,
    /// so a caller that has received the full length has the right bytes.
    ///
    /// # Errors
    /// [`DataError::Unreadable`]: discard the bytes received so far.
    pub async fn next(&mut self) -> Result<Option<Bytes>, DataError> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        if self.wanted.is_empty() {
            return Ok(None);
        }
        let chunk = match &self.small {
            Some(content) => overlap(content, 0, &self.wanted),
            None => self.verified_chunk().await.inspect_err(|error| self.error = Some(error.clone()))?,
        };
        self.wanted.start += chunk.len() as u64;
        Ok(Some(chunk))
    }

    async fn verified_chunk(&mut self) -> Result<Bytes, DataError> {
        let chunk = loop {
            let fetched = self.fetch().await?;
            let chunk = overlap(&fetched, self.at - fetched.len() as u64, &self.wanted);
            if !chunk.is_empty() {
                break chunk;
            }
        };
        if self.at < self.wanted.end {
            return Ok(chunk);
        }
        while self.hasher.is_some() && self.at < self.entry.bytes() {
            self.fetch().await?;
        }
        self.fetcher = None;
        if self.hasher.as_ref().is_some_and(|hasher| Some(hasher.finalize().into()) != self.entry.digest()) {
            self.mismatches += 1;
            self.fail_over("the bytes do not match the hash");
            return Err(self.unreadable());
        }
        Ok(chunk)
    }

    /// Fetches the next chunk from any replica, and advances `at` past it.
    async fn fetch(&mut self) -> Result<Bytes, DataError> {
        while self.failures.len() < self.holders.len() * FAILURES_PER_REPLICA_MAX {
            let Holder { worker, verifies, .. } = self.holders[0].clone();
            if self.hasher.is_none() && !verifies {
                self.restart_hashed();
            }
            let fetcher = self.fetcher.get_or_insert_with(|| {
                let object = (self.name.clone(), self.entry);
                Fetcher::new(self.cluster.clone(), worker.clone(), self.shard_id.clone(), object, self.at)
            });
            match fetcher.next().await {
                Ok(Some(chunk)) => {
                    if let Some(hasher) = &mut self.hasher {
                        hasher.update(&chunk);
                    }
                    self.at += chunk.len() as u64;
                    self.failures.clear();
                    if let Some(callback) = &self.progress_callback {
                        callback(DataProgress { worker, bytes: self.at, bytes_total: self.entry.bytes() });
                    }
                    return Ok(chunk);
                }
                Ok(None) => self.fail_over("the replica's file is too short"),
                Err(why) => self.fail_over(&why.to_string()),
            }
        }
        Err(self.unreadable())
    }

    /// Restarts the read at offset 0, and hashes the bytes from there. This is needed when a worker does not
    /// verify the byte ranges that it sends, because such a range can be checked only against the hash of the
    /// whole object.
    fn restart_hashed(&mut self) {
        (self.at, self.hasher) = (0, Some(blake3::Hasher::new()));
    }

    fn fail_over(&mut self, why: &str) {
        self.fetcher = None;
        self.failures.push(Refusal::new(&self.holders[0].worker, &why));
        self.holders.rotate_left(1);
    }

    fn unreadable(&mut self) -> DataError {
        let mut failures = std::mem::take(&mut self.failures);
        failures.truncate(self.holders.len());
        DataError::Unreadable { name: self.name.clone(), failures }
    }

    /// Restarts the read at the next replica if the last error was a hash mismatch, and returns whether it
    /// did. Only workers older than 0.1.13 cause a mismatch, because newer ones report damage instead of
    /// sending damaged bytes.
    fn may_retry(&mut self, mismatches_before: usize, wanted: &Range<u64>) -> bool {
        let may_retry = self.mismatches > mismatches_before && self.mismatches < self.holders.len();
        if may_retry {
            self.error = None;
            self.seek(wanted.clone());
        }
        may_retry
    }

    async fn into_bytes(mut self) -> Result<Bytes, DataError> {
        if let Some(content) = self.small {
            return Ok(content);
        }
        let (wanted, mut content) = (self.wanted.clone(), BytesMut::new());
        loop {
            let mismatches = self.mismatches;
            match self.next().await {
                Ok(Some(chunk)) => content.extend_from_slice(&chunk),
                Ok(None) => return Ok(content.freeze()),
                Err(_) if self.may_retry(mismatches, &wanted) => content.clear(),
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes the remaining bytes into a file, which appears once it is complete and verified.
    ///
    /// # Errors
    /// Fails like [`next`](Self::next), leaving the file unchanged.
    pub async fn into_file(mut self, path: impl AsRef<Path>) -> Result<Entry, DataError> {
        let (path, wanted) = (path.as_ref(), self.wanted.clone());
        // The temporary name does not include the target's name, which may already have the maximum length.
        let partial = path.with_file_name(format!(".phalanx-{:016x}.part", self.cluster.lot()));
        loop {
            let mismatches = self.mismatches;
            match self.write_file(&partial, path).await {
                Ok(()) => return Ok(self.entry),
                Err(_) if self.may_retry(mismatches, &wanted) => {}
                Err(error) => {
                    // The file may never have been created.
                    let _ = blocking(move || std::fs::remove_file(partial)).await;
                    return Err(error);
                }
            }
        }
    }

    async fn write_file(&mut self, partial: &Path, path: &Path) -> Result<(), DataError> {
        let error = |error: std::io::Error| file_error(path, &error);
        let (from, to) = (partial.to_owned(), path.to_owned());
        let create = from.clone();
        let mut file = blocking(move || std::fs::File::create(create)).await.flatten().map_err(error)?;
        while let Some(chunk) = self.next().await? {
            file = blocking(move || file.write_all(&chunk).map(|()| file)).await.flatten().map_err(error)?;
        }

        let commit = move || {
            file.sync_all()?;
            std::fs::rename(&from, to)?;
            // The new name is durable once the directory is synced, which not every system or directory allows.
            match std::fs::File::open(from.with_file_name(".")).and_then(|directory| directory.sync_all()) {
                Err(it) if matches!(it.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => {
                    Ok(())
                }
                synced => synced,
            }
        };
        blocking(commit).await.flatten().map_err(error)
    }
}

/// Returns the bytes of `chunk` that lie in the range `wanted`. The chunk starts at `offset` in the object.
fn overlap(chunk: &Bytes, offset: u64, wanted: &Range<u64>) -> Bytes {
    let index = |at: u64| usize::try_from(at.saturating_sub(offset)).unwrap_or(usize::MAX).min(chunk.len());
    chunk.slice(index(wanted.start)..index(wanted.end))
}
