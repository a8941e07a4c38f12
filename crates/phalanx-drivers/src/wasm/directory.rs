//! Persists modules in a directory: one file per version with its signed metadata, and one file for the
//! default versions.
//!
//! Each file is written under a temporary name, synced and renamed, so it is either complete or absent.
//! Stored files are trusted no more than a peer: signature, length and hash are verified again on load.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use phalanx_base::sorted::SharedSort;

use super::catalogue::Defaults;
use super::class::Announced;
use super::names::SEPARATOR;
use super::policy::WasmPolicyError;
use crate::file_lock::FileLock;
use crate::private;

/// The magic bytes that start each module file and identify its format version.
const MAGIC: &[u8; 16] = b"phalanx wasm 1\r\n";
/// The maximum size of a module file's metadata in bytes: names, hash, key and signature.
const HEADER_BYTES_MAX: usize = 1 << 10;
/// The maximum size of the defaults file. Far more than the names of all possible modules and versions need.
const DEFAULTS_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of directory entries that are scanned.
const FILES_MAX: usize = 8_192;

const EXTENSION: &str = "module";
const DEFAULTS: &str = "defaults";
const LOCK: &str = ".lock";
/// The temporary file for writes. One is enough, because changes are serialized.
const TEMPORARY: &str = ".writing";

/// The module directory, locked against other processes.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    _lock: FileLock,
}

impl Directory {
    /// Opens and locks the directory, creating it if necessary.
    pub(super) fn open(path: &Path) -> Result<Self, WasmPolicyError> {
        let path = path.to_owned();
        let unusable =
            |error: &io::Error| WasmPolicyError::Folder { path: path.clone(), text: error.to_string() };
        private::create_dir(&path).map_err(|error| unusable(&error))?;
        let lock = private::create(&path.join(LOCK)).map_err(|error| unusable(&error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(WasmPolicyError::FolderInUse { path }),
            Err(TryLockError::Error(error)) => return Err(unusable(&error)),
        }
        let lock = FileLock(lock);

        match fs::remove_file(path.join(TEMPORARY)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(unusable(&error)),
            Ok(()) | Err(_) => {}
        }
        Ok(Self { path, _lock: lock })
    }

    /// Writes a module version to disk.
    pub(super) fn save(&self, announced: &Announced, source: &[u8]) -> io::Result<()> {
        let head = postcard::to_vec(announced).map_err(io::Error::other)?;
        let length = u32::try_from(head.len()).map_err(io::Error::other)?.to_le_bytes();
        self.write(&name(&announced.module, &announced.version), &[MAGIC, &length, &head, source])
    }

    /// Deletes a module version's file.
    pub(super) fn remove(&self, module: &str, version: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name(module, version))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.sync()
    }

    pub(super) fn write_defaults(&self, defaults: &Defaults) -> io::Result<()> {
        let bytes = postcard::to_vec(defaults).map_err(io::Error::other)?;
        self.write(DEFAULTS, &[blake3::hash(&bytes).as_bytes(), &bytes])
    }

    /// Reads the persisted default versions. Returns an empty map if the file is missing or unreadable.
    pub(super) fn defaults(&self) -> Defaults {
        let read = || {
            let bytes = self.read(DEFAULTS, DEFAULTS_BYTES_MAX).ok()?;
            let (hash, bytes) = bytes.split_first_chunk::<32>()?;
            if blake3::hash(bytes) != *hash {
                return None;
            }
            postcard::from_bytes(bytes).ok()
        };
        read().unwrap_or_default()
    }

    /// Returns the sorted names of all module files.
    pub(super) fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)?.take(FILES_MAX) {
            let file = entry?.file_name();
            let is_module = Path::new(&file).extension().is_some_and(|extension| extension == EXTENSION);
            if let (true, Some(file)) = (is_module, file.to_str()) {
                names.push(file.to_owned());
            }
        }
        names.shared_sort();
        Ok(names)
    }

    /// Reads a module file's metadata and bytes without verifying its signature or hash.
    pub(super) fn module(&self, file: &str, source_bytes_max: u64) -> io::Result<(Announced, Vec<u8>)> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "not a valid module file");
        let bytes = self.read(file, source_bytes_max.saturating_add(2 * HEADER_BYTES_MAX as u64))?;
        let rest = bytes.strip_prefix(MAGIC).ok_or_else(damaged)?;
        let (length, rest) = rest.split_first_chunk::<4>().ok_or_else(damaged)?;
        let length = u32::from_le_bytes(*length) as usize;
        if length > HEADER_BYTES_MAX || length > rest.len() {
            return Err(damaged());
        }
        let (head, source) = rest.split_at(length);
        let announced: Announced = postcard::from_bytes(head).map_err(|_| damaged())?;
        // Check the file name, or one file could shadow another version.
        if name(&announced.module, &announced.version) != file {
            return Err(damaged());
        }
        Ok((announced, source.to_vec()))
    }

    fn read(&self, file: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
        let path = self.path.join(file);
        let file = File::open(&path)?;
        private::restrict(&file, &path);
        if file.metadata()?.len() > bytes_max {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("the file is larger than {bytes_max} bytes"),
            ));
        }
        let mut bytes = Vec::new();
        file.take(bytes_max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn write(&self, name: &str, sections: &[&[u8]]) -> io::Result<()> {
        let temporary = self.path.join(TEMPORARY);
        let mut file = private::create(&temporary)?;
        let written =
            sections.iter().try_for_each(|section| file.write_all(section)).and_then(|()| file.sync_all());
        if let Err(error) = written {
            // Remove the partly written file.
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        fs::rename(&temporary, self.path.join(name))?;
        self.sync()
    }

    /// Flushes the directory's entries to disk.
    fn sync(&self) -> io::Result<()> {
        // Directories can be opened and synced only on Unix.
        if cfg!(unix) { File::open(&self.path)?.sync_all() } else { Ok(()) }
    }
}

fn name(module: &str, version: &str) -> String {
    format!("{module}{SEPARATOR}{version}.{EXTENSION}")
}
