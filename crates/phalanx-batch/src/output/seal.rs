//! Detects changes to the staged files of an in-place batch, usually without reading them.
//!
//! The ID of a staged file starts with its hash. To spare the publishing worker from reading every output, the worker that
//! has written a file also *seals* it: it rounds the modification time down, and any later write undoes that.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, UNIX_EPOCH};

use phalanx_jobs::items::{Content, FileId};

use super::whole_file::chunk_hashes;

/// The time of a sealed file is a multiple of this many seconds. It is a prime, so that no schedule writes at those times, and
/// less than a day, so that a scratch file system does not purge the file as old.
const PERIOD_SECONDS: u64 = 65_521;

/// The number of bytes at the start of an ID that are always those of the hash.
pub(crate) const HASH_BYTES: usize = 16;

/// Seals a file. If that fails, [`is_intact`] reads the file.
pub(crate) fn seal(file: &File) {
    let Ok(seconds) = file.metadata().map(|metadata| metadata.mtime().unsigned_abs()) else { return };
    let rounded = seconds.saturating_sub(1) / PERIOD_SECONDS * PERIOD_SECONDS;
    let _ = file.set_modified(UNIX_EPOCH + Duration::from_secs(rounded));
}

/// Returns the start of the hash of the first `len` bytes of a file.
pub(crate) fn hash_of(file: &File, len: u64) -> io::Result<FileId> {
    let hash = Content::root_hash(chunk_hashes(file, len).collect::<io::Result<_>>()?).unwrap_or_default();
    Ok(std::array::from_fn(|at| hash[at]))
}

/// Returns whether a file still has the bytes that it had when it got its `id`.
pub(crate) fn is_intact(file: &File, id: FileId) -> io::Result<bool> {
    let metadata = file.metadata()?;
    if metadata.mtime_nsec() == 0 && metadata.mtime().unsigned_abs().is_multiple_of(PERIOD_SECONDS) {
        return Ok(true);
    }

    Ok(hash_of(file, metadata.len())?[..HASH_BYTES] == id[..HASH_BYTES])
}
