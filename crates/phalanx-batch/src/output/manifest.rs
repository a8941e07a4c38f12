//! The file in an output directory, or in its side directory, that records which batch has saved each result.
//!
//! A run appends an entry for each result, so that a killed run leaves its records too, and compacts the file at its end.
//! Without a record, a file counts as the user's own. A lost or damaged manifest therefore never causes a file to be moved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, openat, renameat, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::temporary::Temporary;

pub(super) const NAME: &str = ".phalanx-results";

const FORMAT: u8 = 1;

/// The properties by which a change of a saved path is noticed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Version {
    File { len: i128, modified: (i128, i128) },
    Directory,
}

impl Version {
    /// Returns `None` for a link or a special file.
    pub(super) fn of(stat: &Stat) -> Option<Self> {
        let modified = (stat.st_mtime.into(), stat.st_mtime_nsec.into());
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Some(Self::File { len: stat.st_size.into(), modified }),
            FileType::Directory => Some(Self::Directory),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The identity of the batch that has saved the path.
    batch: Option<[u8; 16]>,
    version: Version,
}

type Records = BTreeMap<Vec<u8>, Record>;

/// The manifest as one run sees it.
pub(super) struct Manifest {
    batch: Option<[u8; 16]>,
    earlier: Records,
    /// The paths that this run has saved or removed.
    changes: BTreeMap<Vec<u8>, Option<Version>>,
    /// The paths that an earlier session of this run has saved.
    delivered: BTreeSet<Vec<u8>>,
}

fn read(root: &OwnedFd) -> Option<Records> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut bytes = Vec::new();
    File::from(openat(root, NAME, flags, Mode::empty()).ok()?).read_to_end(&mut bytes).ok()?;

    let mut records = Records::new();
    let mut rest = &bytes[..];
    while let Ok(((FORMAT, path, record), next)) = postcard::take_from_bytes::<(u8, &[u8], Record)>(rest)
        && super::check_path(path).is_ok()
    {
        records.insert(path.to_vec(), record);
        rest = next;
    }
    Some(records)
}

/// Returns the paths of all results that the manifest in `root` records.
pub(super) fn paths(root: &OwnedFd) -> impl Iterator<Item = Vec<u8>> + use<> {
    read(root).unwrap_or_default().into_keys()
}

fn encode(path: &[u8], record: Record) -> io::Result<Vec<u8>> {
    postcard::to_vec(&(FORMAT, path, record)).map_err(io::Error::other)
}

fn open_to_append(root: &OwnedFd) -> io::Result<File> {
    let flags = OFlags::WRONLY
        | OFlags::APPEND
        | OFlags::CREATE
        | OFlags::NOFOLLOW
        | OFlags::NONBLOCK
        | OFlags::CLOEXEC;
    Ok(openat(root, NAME, flags, Mode::from_raw_mode(0o666))?.into())
}

/// Moves the records in the directory `from`, if it has any, to the manifest in `to`.
pub(super) fn transfer(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let Some(records) = read(from) else { return Ok(()) };
    let mut bytes = Vec::new();
    for (path, record) in records {
        bytes.extend(encode(&path, record)?);
    }

    let mut target = open_to_append(to)?;
    target.write_all(&bytes)?;
    target.sync_data()?;
    match unlinkat(from, NAME, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

impl Manifest {
    pub(super) fn open(root: &OwnedFd, batch: Option<[u8; 16]>) -> Self {
        Self {
            batch,
            earlier: read(root).unwrap_or_default(),
            changes: BTreeMap::new(),
            delivered: BTreeSet::new(),
        }
    }

    /// Returns the version in which an earlier run of any batch has saved a path.
    pub(super) fn earlier_version(&self, path: &[u8]) -> Option<Version> {
        Some(self.earlier.get(path)?.version)
    }

    /// Returns whether this run has saved a path.
    pub(super) fn is_current(&self, path: &[u8]) -> bool {
        matches!(self.changes.get(path), Some(Some(_))) || self.delivered.contains(path)
    }

    /// Returns the files that this run has saved, with their sizes.
    pub(super) fn current_files(&self) -> impl Iterator<Item = (&[u8], i128)> {
        self.changes.iter().filter_map(|(path, version)| match version {
            Some(Version::File { len, .. }) => Some((&path[..], *len)),
            _ => None,
        })
    }

    /// Returns whether an earlier run of any batch has saved a path, and this run has not so far.
    pub(super) fn is_left_over(&self, path: &[u8]) -> bool {
        self.earlier.contains_key(path) && !self.changes.contains_key(path) && !self.delivered.contains(path)
    }

    /// Returns the paths that are [left over](Self::is_left_over), and start with `prefix`.
    pub(super) fn leftovers(&self, prefix: &[u8]) -> Vec<Vec<u8>> {
        let paths = self.earlier.range(prefix.to_vec()..).map(|(path, _)| path);
        paths
            .take_while(|path| path.starts_with(prefix))
            .filter(|path| self.is_left_over(path))
            .cloned()
            .collect()
    }

    /// Returns the paths that are left over from this batch.
    pub(super) fn own_leftovers(&self) -> Vec<Vec<u8>> {
        let mut paths = self.leftovers(b"");
        paths.retain(|path| self.batch.is_some() && self.earlier[path].batch == self.batch);
        paths
    }

    /// Records that this run has saved a path.
    pub(super) fn insert(&mut self, root: &OwnedFd, path: &[u8], version: Version) -> io::Result<()> {
        self.changes.insert(path.to_vec(), Some(version));
        let record = Record { batch: self.batch, version };
        if self.earlier.get(path) == Some(&record) {
            return Ok(());
        }

        open_to_append(root)?.write_all(&encode(path, record)?)
    }

    /// Notes that an earlier session of this run has saved a path. Its record stays as it is.
    pub(super) fn note_delivered(&mut self, path: &[u8]) {
        self.delivered.insert(path.to_vec());
    }

    /// Notes that a path is no result any more.
    pub(super) fn remove(&mut self, path: &[u8]) {
        self.changes.insert(path.to_vec(), None);
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Merges the changes into the file, which another run may have written meanwhile.
    pub(super) fn save(&self, root: &OwnedFd, temporary: &Temporary<'_>) -> io::Result<()> {
        let mut records = read(root).unwrap_or_default();
        for (path, change) in &self.changes {
            match *change {
                Some(version) => records.insert(path.clone(), Record { batch: self.batch, version }),
                None => records.remove(path),
            };
        }

        let mut writer = BufWriter::new(&temporary.file);
        for (path, record) in records {
            writer.write_all(&encode(&path, record)?)?;
        }
        writer.flush()?;
        Ok(renameat(temporary.parent, &temporary.name, root, NAME)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_stable() {
        test_kit::check_vectors!("manifest": Record);

        let record = Record { batch: None, version: Version::Directory };
        assert_eq!(encode(b"d", record).unwrap(), [1, 1, b'd', 0, 1]);
    }
}
