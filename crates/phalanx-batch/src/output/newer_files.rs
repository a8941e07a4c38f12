//! Recognizes the files that may be newer than the results which a run is about to save.

use std::os::fd::OwnedFd;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, Stat, statat};

/// The files that a run neither replaces nor retires.
#[derive(Debug, Clone)]
pub(crate) enum NewerFiles {
    /// Those that were modified after this time, by the file system's clock.
    Since(SystemTime),
    /// All files, because the batch `later` has overtaken the run.
    All { later: String },
}

/// Returns `None` for a time before 1970.
fn modified(stat: &Stat) -> Option<SystemTime> {
    let nanoseconds = u32::try_from(stat.st_mtime_nsec).ok()?;
    UNIX_EPOCH.checked_add(Duration::new(u64::try_from(stat.st_mtime).ok()?, nanoseconds))
}

impl NewerFiles {
    /// Returns whether `name` in the directory `parent` is such a file.
    pub(super) fn contains(&self, parent: &OwnedFd, name: &[u8]) -> bool {
        let Self::Since(time) = self else { return true };
        match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => modified(&stat) > Some(*time),
            Err(error) => error != rustix::io::Errno::NOENT,
        }
    }

    /// Returns why a result cannot take the name of such a file.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Since(_) => {
                "a different file of that name was written after this batch was submitted".to_owned()
            }
            Self::All { later } => {
                format!("a different file has that name, and may be a result of the later batch {later}")
            }
        }
    }
}
