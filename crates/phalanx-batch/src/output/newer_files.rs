//! Recognizes the files that may be newer than the results which a run is about to save.
//!
//! A file is as new as its modification time, unless a late run has saved it. That run *labels* the file with the time of
//! its submission, so that the retry of a later run can still replace it. A run also labels an old file that equals its
//! result, if the retry of an earlier run would replace that file otherwise.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, XattrFlags, fgetxattr, fsetxattr, openat, statat};

use super::Directory;

/// An extended attribute with the file's modification time and the time of the submission, both in decimal. The label is
/// ignored if the modification time no longer matches.
const LABEL: &str = "user.phalanx.submitted";

const OPEN_FLAGS: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// The files that a run neither replaces nor retires.
#[derive(Debug, Clone)]
pub(crate) struct NewerFiles {
    /// The time of the run's submission, by the file system's clock.
    pub(crate) submitted_at: SystemTime,
    /// The name of a batch that has overtaken the run. Any file may then be newer.
    pub(crate) overtaken_by: Option<String>,
}

/// Returns why a result cannot take the name of a file, after the batch `later` has overtaken its own.
pub(crate) fn overtaken_reason(later: &str) -> String {
    format!("a different file has that name, and may be a result of the later batch {later}")
}

fn unix_nanos(time: SystemTime) -> i128 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().cast_signed()
}

/// Returns how new the file `name` is, in Unix nanoseconds.
fn time_of(parent: &OwnedFd, name: &[u8]) -> io::Result<i128> {
    let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let modified = i128::from(stat.st_mtime) * 1_000_000_000 + i128::from(stat.st_mtime_nsec);
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Ok(modified);
    }

    let read_label = || {
        let file = openat(parent, name, OPEN_FLAGS, Mode::empty()).ok()?;
        let mut label = [0; 64];
        let len = fgetxattr(file, LABEL, &mut label).ok()?;
        str::from_utf8(&label[..len]).ok()?.strip_prefix(&format!("{modified} "))?.parse().ok()
    };
    Ok(read_label().unwrap_or(modified))
}

/// Makes a file count as written at `time`.
fn label(file: &File, time: SystemTime) -> io::Result<()> {
    let label = format!("{} {}", unix_nanos(file.metadata()?.modified()?), unix_nanos(time));
    Ok(fsetxattr(file, LABEL, label.as_bytes(), XattrFlags::empty())?)
}

impl Directory {
    /// Makes a file that equals a result count as one, unless it is new enough already. Returns false if the file must be
    /// written again for that.
    pub(super) fn renew(&self, parent: &OwnedFd, name: &[u8]) -> io::Result<bool> {
        let Some(limit) = self.renews_before else { return Ok(true) };
        if time_of(parent, name)? > unix_nanos(limit) {
            return Ok(true);
        }

        let time = match &self.newer_files {
            Some(newer) => newer.submitted_at,
            None => self.now()?,
        };
        let file = File::from(openat(parent, name, OPEN_FLAGS, Mode::empty())?);
        Ok(label(&file, time).or_else(|_| file.set_modified(time)).is_ok())
    }
}

impl NewerFiles {
    /// Returns whether `name` in the directory `parent` is such a file.
    pub(super) fn contains(&self, parent: &OwnedFd, name: &[u8]) -> bool {
        match time_of(parent, name) {
            Ok(time) => self.overtaken_by.is_some() || time > unix_nanos(self.submitted_at),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    /// Labels a result of the run, if the file system allows it. Without a label, the result only seems newer than it is.
    pub(super) fn label(&self, file: &File) {
        let _ = label(file, self.submitted_at);
    }

    /// Returns why a result cannot take the name of such a file.
    pub(super) fn reason(&self) -> String {
        match &self.overtaken_by {
            Some(later) => overtaken_reason(later),
            None => "a different file of that name was written after this batch was submitted".to_owned(),
        }
    }
}
