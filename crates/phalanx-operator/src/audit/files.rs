//! The rotating files of the audit log. When a file is full, a new one is started and the oldest is deleted.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::entry::{AuditAsked, AuditEntry};
use crate::limits::PAGE_BYTES_MAX;

/// The maximum number of log files.
const FILES_MAX: usize = 8;
const FILE_BYTES_MAX: u64 = 8 << 20;

/// Only the owner may read the audit log.
const FOLDER_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The maximum number of bytes that are scanned for one page.
const READ_BYTES_MAX: u64 = 1 << 20;

/// The extension of a log file, whose stem is the file's number.
const ENDING: &str = ".jsonl";

/// The position of a written line's tail, which can be overwritten.
#[derive(Clone)]
pub(super) struct Written {
    file: Arc<File>,
    at: u64,
}

impl Written {
    /// Overwrites the line's tail. `tail` must have the same length as the old one.
    pub(super) fn write_over(&self, tail: &str) -> io::Result<()> {
        self.file.write_all_at(tail.as_bytes(), self.at)
    }
}

/// The log directory and the file that currently receives new lines.
pub(super) struct Files {
    folder: PathBuf,
    number: u64,
    file: Arc<File>,
    length: u64,
}

fn path_of(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:010}{ENDING}"))
}

/// Returns the numbers of the log files in the directory, in ascending order.
pub(super) fn numbers(folder: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(ENDING)?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

fn open(folder: &Path, number: u64) -> io::Result<File> {
    // Not in append mode, which would also append the writes that overwrite a tail.
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
    options.open(path_of(folder, number))
}

impl Files {
    /// Opens the newest log file in the directory, and creates both if needed.
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(folder)?;
        let number = numbers(folder)?.last().copied().unwrap_or(1);
        let file = open(folder, number)?;
        let mut length = file.metadata()?.len();
        let mut last = [b'\n'];
        if length > 0 {
            file.read_exact_at(&mut last, length - 1)?;
        }
        if last != *b"\n" {
            // The machine crashed in the middle of a line.
            file.write_all_at(b"\n", length)?;
            length += 1;
        }
        Ok(Self { folder: folder.to_owned(), number, file: Arc::new(file), length })
    }

    /// Appends a complete line or nothing, and returns the position of its tail.
    pub(super) fn write(&mut self, head: &str, tail: &str) -> io::Result<Written> {
        if self.file.metadata()?.nlink() == 0 {
            // The file was deleted while it was open.
            *self = Self::open(&self.folder)?;
        }
        if self.length >= FILE_BYTES_MAX {
            self.begin_next()?;
        }
        let line = [head, tail].concat();
        if let Err(error) = self.file.write_all_at(line.as_bytes(), self.length) {
            // Even if truncation fails, the next line overwrites the partial one.
            let _ = self.file.set_len(self.length);
            return Err(error);
        }
        let written = Written { file: self.file.clone(), at: self.length + head.len() as u64 };
        self.length += line.len() as u64;
        Ok(written)
    }

    fn begin_next(&mut self) -> io::Result<()> {
        let number = self.number + 1;
        let file = open(&self.folder, number)?;
        (self.number, self.file, self.length) = (number, Arc::new(file), 0);
        let numbers = numbers(&self.folder)?;
        for old in numbers.iter().take(numbers.len().saturating_sub(FILES_MAX)) {
            fs::remove_file(path_of(&self.folder, *old))?;
        }
        Ok(())
    }
}

/// The entries that match a query, and the cursor for the next page.
type Found = (Vec<AuditEntry>, Option<(u64, u64)>);

/// Scans up to `READ_BYTES_MAX` from the query's cursor, and returns the matching entries.
pub(super) fn read(folder: &Path, asked: &AuditAsked) -> io::Result<Found> {
    let (number, mut at) = asked.after.unwrap_or_default();
    let numbers = numbers(folder)?;
    let Some(present) = numbers.iter().copied().find(|other| *other >= number) else {
        return Ok((Vec::new(), None));
    };
    if present != number {
        at = 0;
    }
    let file = match File::open(path_of(folder, present)) {
        Ok(file) => file,
        // Rotation has just deleted this file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok((Vec::new(), Some((present + 1, 0))));
        }
        Err(error) => return Err(error),
    };
    let length = file.metadata()?.len().saturating_sub(at).min(READ_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(length).unwrap_or_default()];
    file.read_exact_at(&mut bytes, at)?;
    let (mut entries, mut taken, mut told) = (Vec::new(), 0, 0);
    for line in bytes.split_inclusive(|byte| *byte == b'\n').take_while(|line| line.ends_with(b"\n")) {
        if told >= PAGE_BYTES_MAX {
            return Ok((entries, Some((present, at + taken))));
        }
        taken += line.len() as u64;
        let is_asked = |entry: &AuditEntry| {
            entry.unix_ms >= asked.since_unix_ms && asked.who.as_ref().is_none_or(|who| *who == entry.who)
        };
        if let Some(entry) = AuditEntry::read(line).filter(is_asked) {
            told += line.len();
            entries.push(entry);
        }
    }
    if length == READ_BYTES_MAX {
        // A block without any newline is not log data, so skip it.
        let taken = if taken == 0 { length } else { taken };
        return Ok((entries, Some((present, at + taken))));
    }
    Ok((entries, numbers.into_iter().find(|other| *other > present).map(|next| (next, 0))))
}
