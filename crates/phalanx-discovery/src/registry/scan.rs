//! Reads the entries in a registry directory, uses their locks to detect stale ones, and removes those.

use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::path::Path;

use phalanx_base::sorted::SharedSort;
use rustix::fs::{Mode, OFlags};

use super::entry::{Entry, EntryName};

/// The maximum number of file names to read from the directory. It is large because the directory may hold
/// unrelated files. Reading that many names still takes under a second.
const NAMES_MAX: usize = 200_000;

/// The maximum number of entries to open: about 30 clusters of 128 control nodes on one machine. Stale
/// entries are removed, so they cannot hide live ones for long.
const ENTRIES_MAX: usize = 4_096;

/// The result of scanning a registry directory.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The entries whose processes are running, sorted by node name.
    pub(super) live: Vec<Entry>,
    /// A journal line for each entry that was skipped, with the reason.
    pub(super) skipped: Vec<String>,
}

/// Scans a registry directory that has already been checked.
pub(super) fn scan(directory: &Path) -> io::Result<Scan> {
    let mut names = Vec::new();
    let mut files = std::fs::read_dir(directory)?;
    for file in files.by_ref().take(NAMES_MAX) {
        let name = file?.file_name();
        names.extend(name.to_str().and_then(|name| name.parse::<EntryName>().ok()));
    }
    let mut scan = Scan::default();
    if files.next().is_some() || names.len() > ENTRIES_MAX {
        tracing::warn!(folder = %directory.display(), "the registry directory has too many files, so some nodes may not be found; clean it up");
        scan.skipped.push("too many files to scan: clean up the directory".to_owned());
    }
    for name in names.into_iter().take(ENTRIES_MAX) {
        match examine(&directory.join(name.to_string()), &name) {
            Ok(entry) => scan.live.push(entry),
            Err(why) => scan.skipped.push(format!("{name}: {why}")),
        }
    }
    // Directory order is arbitrary.
    scan.live.shared_sort_by(|a, b| (&a.boot, a.process).cmp(&(&b.boot, b.process)));
    Ok(scan)
}

/// Reads an entry if its process is running, and otherwise returns the reason to skip it. Removes stale
/// entries.
fn examine(path: &Path, name: &EntryName) -> Result<Entry, &'static str> {
    let mut file = open(path).map_err(|_| "cannot be opened")?;
    if !file.metadata().is_ok_and(|metadata| metadata.is_file()) {
        return Err("is not a file");
    }
    // Take a shared lock, so that two concurrent readers do not mistake each other for the owner.
    let is_dead = match file.try_lock_shared() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(_)) => return Err("cannot be locked"),
    };
    if !name.is_finished() {
        return Err(match is_dead {
            true => remove_stale(path),
            false => "is being written",
        });
    }
    let mut text = Vec::new();
    file.by_ref().take(Entry::BYTES_MAX + 1).read_to_end(&mut text).map_err(|_| "cannot be read")?;
    if text.len() as u64 > Entry::BYTES_MAX {
        return Err("is too long to be an entry");
    }
    let entry = Entry::from_text(&text).filter(|entry| name.matches(entry));
    match (entry, is_dead) {
        (None, _) => Err("is not an entry that this version can read"),
        (Some(entry), false) => Ok(entry),
        (Some(_), true) => Err(remove_stale(path)),
    }
}

/// Opens a file without following a symbolic link or blocking on a FIFO.
fn open(path: &Path) -> rustix::io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).map(File::from)
}

/// Tries to remove the registry entry of a process that has exited. Returns a description of the outcome for
/// the discovery journal.
fn remove_stale(path: &Path) -> &'static str {
    match std::fs::remove_file(path) {
        Ok(()) => "its process has exited: removed",
        // In a directory shared between users, each can remove only their own files.
        Err(_) => "its process has exited",
    }
}
