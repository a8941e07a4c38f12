//! Persists the key-value store in a directory with one file per key.
//!
//! Each value is written to a temporary file, synced and renamed into place. A key therefore has either its
//! old or its new value after a crash, and a full disk changes nothing.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use super::error::{KvDiskError, KvOpenError};
use super::limits::{KEY_BYTES_CEILING, VALUE_BYTES_CEILING};
use crate::file_lock::FileLock;
use crate::private;

/// The magic bytes that start each file, followed by the format version.
const MAGIC: &[u8] = b"phalanx kv ";
const FORMAT: &[u8] = b"1\r\n";
const HASH_BYTES: usize = 32;
/// An upper bound on the size of a valid file.
const FILE_BYTES_MAX: u64 = (KEY_BYTES_CEILING + VALUE_BYTES_CEILING + 128) as u64;

const EXTENSION: &str = "value";
const LOCK: &str = ".lock";
/// The temporary file for writes. One is enough, because changes are serialized.
const TEMPORARY: &str = ".writing";

/// The store's directory, locked against other processes.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    _lock: FileLock,
}

impl Directory {
    /// Opens or creates the directory and passes each stored key and value to `load`. Stored data is not
    /// modified.
    pub(super) fn open(path: PathBuf, mut load: impl FnMut(String, Vec<u8>)) -> Result<Self, KvOpenError> {
        let refused = |path: &Path, error| KvOpenError::Refused { path: path.to_owned(), error };
        private::create_dir(&path).map_err(|error| refused(&path, error))?;
        let lock = private::create(&path.join(LOCK)).map_err(|error| refused(&path, error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(KvOpenError::InUse { path }),
            Err(TryLockError::Error(error)) => return Err(refused(&path, error)),
        }
        let lock = FileLock(lock);

        for entry in fs::read_dir(&path).map_err(|error| refused(&path, error))? {
            let file = entry.map_err(|error| refused(&path, error))?.path();
            if file.extension().is_some_and(|extension| extension == EXTENSION) {
                let bytes = read(&file).map_err(|error| refused(&file, error))?;
                let (key, value) = parse(&file, &bytes)?;
                load(key, value);
            }
        }
        Ok(Self { path, _lock: lock })
    }

    /// Persists a value, replacing the key's previous one.
    pub(super) fn put(&self, key: &str, value: &[u8]) -> Result<(), KvDiskError> {
        let temporary = self.path.join(TEMPORARY);
        let written = write(&temporary, key, value).and_then(|()| fs::rename(&temporary, self.file(key)));
        if let Err(error) = written {
            // Remove the partly written file.
            let _ = fs::remove_file(&temporary);
            return Err(KvDiskError::Refused(error.to_string()));
        }
        self.sync()
    }

    /// Deletes a key's file.
    pub(super) fn delete(&self, key: &str) -> Result<(), KvDiskError> {
        match fs::remove_file(self.file(key)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(KvDiskError::Refused(error.to_string())),
            Ok(()) | Err(_) => self.sync(),
        }
    }

    /// Flushes the directory's entries to disk.
    fn sync(&self) -> Result<(), KvDiskError> {
        // Directories can be opened and synced only on Unix.
        let synced = if cfg!(unix) {
            File::open(&self.path).and_then(|directory| directory.sync_all())
        } else {
            Ok(())
        };
        synced.map_err(|error| KvDiskError::Unconfirmed(error.to_string()))
    }

    fn file(&self, key: &str) -> PathBuf {
        self.path.join(name(key))
    }
}

/// Returns the file name for a key. Keys are hashed, because they may contain any character and exceed the
/// file name limit.
fn name(key: &str) -> String {
    format!("{}.{EXTENSION}", blake3::hash(key.as_bytes()))
}

fn write(path: &Path, key: &str, value: &[u8]) -> io::Result<()> {
    let length = u32::try_from(key.len()).map_err(io::Error::other)?.to_le_bytes();
    let body = [&length, key.as_bytes(), value].concat();
    let mut file = private::create(path)?;
    for section in [MAGIC, FORMAT, blake3::hash(&body).as_bytes(), &body] {
        file.write_all(section)?;
    }
    file.sync_all()
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    private::restrict(&file, path);
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Parses and verifies a file, and returns its key and value.
fn parse(path: &Path, bytes: &[u8]) -> Result<(String, Vec<u8>), KvOpenError> {
    let damaged = |reason: &str| KvOpenError::Damaged { path: path.to_owned(), reason: reason.to_owned() };
    let rest = bytes.strip_prefix(MAGIC).ok_or_else(|| damaged("the header is missing"))?;
    let Some(rest) = rest.strip_prefix(FORMAT) else {
        let is_later = rest.first().is_some_and(u8::is_ascii_digit) && rest.contains(&b'\n');
        return Err(match is_later {
            true => KvOpenError::Later { path: path.to_owned() },
            false => damaged("the format version is missing"),
        });
    };
    let changed = || damaged("the content does not match its checksum");
    let (hash, body) = rest.split_first_chunk::<HASH_BYTES>().ok_or_else(changed)?;
    if blake3::hash(body) != *hash {
        return Err(changed());
    }
    let (length, body) = body.split_first_chunk::<4>().ok_or_else(changed)?;
    let (key, value) = body.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(changed)?;
    let key = String::from_utf8(key.to_vec()).map_err(|_| changed())?;
    // Check the file name, or one key could have two values.
    if path.file_name().is_none_or(|file| file != name(&key).as_str()) {
        return Err(damaged(&format!("it holds the key {key:?} but has the wrong file name")));
    }
    Ok((key, value.to_vec()))
}
