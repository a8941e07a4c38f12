//! The rotating files of the audit log. When a file is full, a new one is started and the oldest is deleted.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use phalanx_base::sorted::SharedSort;

use super::entry::{AuditEntry, AuditQuery};
use crate::limits::PAGE_BYTES_MAX;

/// The maximum number of log files.
const FILES_MAX: usize = 8;
const FILE_BYTES_MAX: u64 = 8 << 20;

/// Only the owner may read the audit log.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The maximum number of bytes that are scanned for one page.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The extension of a log file, whose stem is the file's number.
const EXTENSION: &str = ".jsonl";

/// The file that holds disk space back for a required log, its size, and the amount that a failed write releases.
const RESERVE: &str = ".reserve";
const RESERVE_BYTES: usize = 256 << 10;
const RESERVE_STEP_BYTES: u64 = 8 << 10;

pub(super) fn fill_reserve(directory: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(FILE_MODE);
    options.open(directory.join(RESERVE))?.write_all_at(&vec![b'\n'; RESERVE_BYTES], 0)
}

/// Releases a part of the reserve if `error` reports a full disk. Returns whether it has.
fn release_reserve(directory: &Path, error: &io::Error) -> bool {
    let shrink = || {
        let file = OpenOptions::new().write(true).open(directory.join(RESERVE))?;
        let bytes = file.metadata()?.len();
        file.set_len(bytes.saturating_sub(RESERVE_STEP_BYTES)).map(|()| bytes > 0)
    };
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        && shrink().unwrap_or(false)
}

/// The file position of the end of an audit log line. That part of the line can be overwritten later.
#[derive(Clone)]
pub(super) struct TailPosition {
    file: Arc<File>,
    offset: u64,
}

impl TailPosition {
    /// Overwrites the end of a line that is already in the audit log. `tail` must have the same length as the
    /// text that it replaces.
    pub(super) fn overwrite(&self, tail: &str) -> io::Result<()> {
        self.file.write_all_at(tail.as_bytes(), self.offset)
    }
}

/// The log directory and the file that currently receives new lines.
pub(super) struct Files {
    directory: PathBuf,
    number: u64,
    file: Arc<File>,
    length: u64,
}

fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:010}{EXTENSION}"))
}

/// Returns the numbers of the log files in the directory, in ascending order.
pub(super) fn numbers(directory: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(EXTENSION)?.parse::<u64>().ok()));
    }
    numbers.shared_sort();
    Ok(numbers)
}

fn open(directory: &Path, number: u64) -> io::Result<File> {
    // Do not use append mode: it would turn the writes that overwrite a line's tail into appends.
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
    options.open(path_of(directory, number))
}

impl Files {
    /// Opens the newest log file in the directory, and creates both if needed.
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory)?;
        let number = numbers(directory)?.last().copied().unwrap_or(1);
        let file = open(directory, number)?;
        let mut length = file.metadata()?.len();
        let mut last = *b"\n";
        if length > 0 {
            file.read_exact_at(&mut last, length - 1)?;
        }
        if last != *b"\n" {
            // The machine crashed in the middle of a line.
            file.write_all_at(b"\n", length)?;
            length += 1;
        }
        Ok(Self { directory: directory.to_owned(), number, file: Arc::new(file), length })
    }

    /// Appends the line made of `head` and `tail`, either completely or not at all. Returns the position of
    /// `tail` in the file.
    pub(super) fn write(&mut self, head: &str, tail: &str) -> io::Result<TailPosition> {
        if self.file.metadata()?.nlink() == 0 {
            // The file was deleted while it was open.
            *self = Self::open(&self.directory)?;
        }
        if self.length >= FILE_BYTES_MAX {
            self.rotate()?;
        }
        let line = [head, tail].concat();
        while let Err(error) = self.file.write_all_at(line.as_bytes(), self.length) {
            if release_reserve(&self.directory, &error) {
                continue;
            }
            // Even if truncation fails, the next line overwrites the partial one.
            let _ = self.file.set_len(self.length);
            return Err(error);
        }
        let written = TailPosition { file: self.file.clone(), offset: self.length + head.len() as u64 };
        self.length += line.len() as u64;
        Ok(written)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let number = self.number + 1;
        let file = open(&self.directory, number)?;
        (self.number, self.file, self.length) = (number, Arc::new(file), 0);
        let numbers = numbers(&self.directory)?;
        for old in numbers.iter().take(numbers.len().saturating_sub(FILES_MAX)) {
            fs::remove_file(path_of(&self.directory, *old))?;
        }
        Ok(())
    }
}

/// The entries that match a query, and the cursor for the next page.
type EntryPage = (Vec<AuditEntry>, Option<(u64, u64)>);

/// Scans up to `READ_BYTES_MAX` from the query's cursor, and returns the matching entries.
pub(super) fn read(directory: &Path, query: &AuditQuery) -> io::Result<EntryPage> {
    let (number, mut offset) = query.after.unwrap_or_default();
    let numbers = numbers(directory)?;
    let Some(current) = numbers.iter().copied().find(|other| *other >= number) else {
        return Ok((Vec::new(), None));
    };
    if current != number {
        offset = 0;
    }
    let file = match File::open(path_of(directory, current)) {
        Ok(file) => file,
        // Rotation has just deleted this file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok((Vec::new(), Some((current + 1, 0))));
        }
        Err(error) => return Err(error),
    };
    let length = file.metadata()?.len().saturating_sub(offset).min(READ_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(length).unwrap_or_default()];
    file.read_exact_at(&mut bytes, offset)?;
    let (mut entries, mut consumed, mut page_bytes) = (Vec::new(), 0, 0);
    for line in bytes.split_inclusive(|byte| *byte == b'\n').take_while(|line| line.ends_with(b"\n")) {
        if page_bytes >= PAGE_BYTES_MAX {
            return Ok((entries, Some((current, offset + consumed))));
        }
        consumed += line.len() as u64;
        let is_match = |entry: &AuditEntry| {
            entry.unix_ms >= query.since_unix_ms && query.who.as_ref().is_none_or(|who| *who == entry.who)
        };
        if let Some(entry) = AuditEntry::parse(line).filter(is_match) {
            page_bytes += line.len();
            entries.push(entry);
        }
    }
    if length == READ_BYTES_MAX {
        // A block without any newline is not log data, so skip it.
        let consumed = if consumed == 0 { length } else { consumed };
        return Ok((entries, Some((current, offset + consumed))));
    }
    Ok((entries, numbers.into_iter().find(|other| *other > current).map(|next| (next, 0))))
}
