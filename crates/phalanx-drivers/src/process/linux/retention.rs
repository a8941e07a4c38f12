//! Log retention: tracks task directories and evicts the oldest finished ones to make space for new tasks.
//!
//! A worker may keep thousands of directories, so each is inspected once after its task ends rather than at
//! every task start. All are rescanned if something else changes the root directory, for example an operator
//! who deletes logs to free space.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use phalanx_base::sorted::SortedSet;

use super::task_dir::{all, end_time, is_locked};

/// The maximum number of directories evicted when the disk is too full to create a new one. If that does not
/// help, the logs are not the cause.
const DISK_FULL_EVICTIONS_MAX: usize = 8;

/// The limits on retained logs.
#[derive(Debug, Clone, Copy)]
pub(super) struct RetentionLimits {
    /// The maximum total size of all logs in bytes.
    pub(super) bytes_max: u64,
    /// The maximum size of one log in bytes.
    pub(super) log_bytes_max: u64,
    /// The maximum number of finished tasks' logs.
    pub(super) ended_max: usize,
}

/// An error from creating a task's directory.
#[derive(Debug)]
pub(super) enum CreateDirError {
    /// There is no space for another task, because the logs of the running tasks could grow to fill the total
    /// size limit.
    Full,
    /// A disk operation failed.
    Disk(io::Error),
}

impl From<io::Error> for CreateDirError {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

/// The directory of a finished task. These values sort in the order in which the directories are evicted.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ended {
    at: Option<SystemTime>,
    bytes: u64,
    name: String,
}

/// The index of all task directories, used to enforce the retention limits.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The modification time of the directory that holds all task directories, as of the last scan or the
    /// last creation of a task directory. `None` forces a rescan.
    changed: Option<SystemTime>,
    /// The directories whose task was running or supervised at the last check.
    in_use: BTreeSet<String>,
    ended: SortedSet<Ended>,
    ended_bytes: u64,
}

impl Retention {
    /// Creates a task's directory, evicting the oldest finished ones if a limit is reached or the disk is
    /// full.
    pub(super) fn create(
        &mut self,
        root: &Path,
        name: &str,
        limits: RetentionLimits,
        is_running: impl Fn(&str) -> bool,
    ) -> Result<PathBuf, CreateDirError> {
        self.refresh(root, &is_running)?;
        while self.needs_eviction(limits)? && self.remove_oldest(root, &is_running)? {}
        let directory = root.join(name);
        let mut removed = 0;
        while let Err(error) = DirBuilder::new().mode(0o700).create(&directory) {
            // Evict old logs if the disk is full, because operators free space by running programs, and each
            // program needs a directory.
            let may_help = error.kind() == io::ErrorKind::StorageFull && removed < DISK_FULL_EVICTIONS_MAX;
            if !may_help || !self.remove_oldest(root, &is_running)? {
                return Err(error.into());
            }
            removed += 1;
        }
        self.in_use.insert(name.to_owned());
        self.changed = changed(root).ok();
        Ok(directory)
    }

    /// Returns whether a directory must be evicted to admit one more task.
    fn needs_eviction(&self, limits: RetentionLimits) -> Result<bool, CreateDirError> {
        let in_use = self.in_use.len() as u64 + 1;
        let left = limits.bytes_max.checked_sub(in_use.saturating_mul(limits.log_bytes_max));
        Ok(self.ended_bytes > left.ok_or(CreateDirError::Full)? || self.ended.len() >= limits.ended_max)
    }

    /// Finds the tasks that have ended since the last call. Returns the number of directories inspected.
    fn refresh(&mut self, root: &Path, is_running: &impl Fn(&str) -> bool) -> io::Result<usize> {
        let changed = changed(root)?;
        if self.changed != Some(changed) {
            let in_use = all(root)?.into_iter().map(|(name, _)| name).collect();
            *self = Self { changed: Some(changed), in_use, ..Self::default() };
        }
        let has_ended = |name: &String| !is_running(name) && !is_locked(&root.join(name));
        let finished: Vec<String> = self.in_use.extract_if(.., |name| has_ended(name)).collect();
        let inspected = finished.len();
        for name in finished {
            let directory = root.join(&name);
            let ended = Ended { at: end_time(&directory), bytes: bytes(&directory), name };
            self.ended_bytes += ended.bytes;
            self.ended.insert(ended);
        }
        Ok(inspected)
    }

    /// Removes the directory of the earliest finished task, unless it is in use again. Returns `false` if
    /// there is no finished task.
    fn remove_oldest(&mut self, root: &Path, is_running: &impl Fn(&str) -> bool) -> io::Result<bool> {
        let Some(Ended { bytes, name, .. }) = self.ended.pop_first() else { return Ok(false) };
        self.ended_bytes -= bytes;
        let directory = root.join(&name);
        if is_running(&name) || is_locked(&directory) {
            self.in_use.insert(name);
            return Ok(true);
        }
        match fs::remove_dir_all(directory) {
            // The directory may be partly removed, so force a rescan.
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                self.changed = None;
                Err(error)
            }
            _ => Ok(true),
        }
    }
}

/// Returns when a directory was last added to or removed from the root.
fn changed(root: &Path) -> io::Result<SystemTime> {
    fs::metadata(root)?.modified()
}

fn bytes(directory: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(directory) else { return 0 };
    entries.flatten().filter_map(|entry| Some(entry.metadata().ok()?.len())).sum()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use super::super::protocol::Ended as ProgramEnded;
    use super::super::task_dir::{lock, read_end, write_end};
    use super::*;
    use crate::process::class::Exit;

    const LIMITS: RetentionLimits = RetentionLimits { bytes_max: 1_000, log_bytes_max: 300, ended_max: 3 };

    fn names(root: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(root)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    /// Creates the directory of a task that ended `seconds` after the first one.
    fn ended(retention: &mut Retention, root: &Path, name: &str, log_bytes: usize, seconds: u64) {
        let directory = retention.create(root, name, LIMITS, |_| false).unwrap();
        fs::write(directory.join("0.log"), vec![0; log_bytes]).unwrap();
        let ended = ProgramEnded {
            exit: Exit::Code(3),
            stdout_bytes: 1,
            stderr_bytes: 2,
            last_lines: vec![],
            out_of_memory: true,
            sent: 3,
            expiry: None,
        };
        write_end(&directory, &ended).unwrap();
        assert_eq!(read_end(&directory).unwrap(), Some(ended));
        let at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000 + seconds);
        File::options().append(true).open(directory.join("end")).unwrap().set_modified(at).unwrap();
    }

    #[test]
    fn oldest_finished_directories_are_evicted_first() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut retention) = (root.path(), Retention::default());
        fs::create_dir(root.join("other")).unwrap();
        for (seconds, name) in ["task-c", "task-b", "task-a"].into_iter().enumerate() {
            ended(&mut retention, root, name, 10, seconds as u64);
        }
        ended(&mut retention, root, "task-d", 10, 3);
        assert_eq!(names(root), ["other", "task-a", "task-b", "task-d"], "at most three are kept");
        // The new task and the running one each reserve 300 bytes, which leaves 400 for finished tasks.
        ended(&mut retention, root, "task-e", 420, 4);
        // The worker's next process rescans the root and applies the same limits.
        let mut next = Retention::default();
        next.create(root, "task-f", LIMITS, |name| name == "task-d").unwrap();
        assert_eq!(names(root), ["other", "task-d", "task-f"]);
    }

    #[test]
    fn supervised_directory_is_kept_and_counts_at_full_size() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut retention) = (root.path(), Retention::default());
        let held: Vec<File> = ["task-1", "task-2"]
            .map(|name| lock(&retention.create(root, name, LIMITS, |_| false).unwrap()).unwrap())
            .into();
        assert!(
            retention.create(root, "task-3", LIMITS, |name| name == "task-1").is_ok(),
            "900 of 1,000 bytes"
        );
        let full = retention.create(root, "task-4", LIMITS, |name| name == "task-3").unwrap_err();
        assert!(matches!(full, CreateDirError::Full), "{full:?}");
        drop(held);
        retention.create(root, "task-4", LIMITS, |name| name == "task-3").unwrap();
    }

    #[test]
    fn directory_locked_after_scan_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut retention) = (root.path(), Retention::default());
        for (seconds, name) in ["task-1", "task-2", "task-3"].into_iter().enumerate() {
            ended(&mut retention, root, name, 10, seconds as u64);
        }
        retention.refresh(root, &|_| false).unwrap();
        let held = lock(&root.join("task-1")).unwrap();
        retention.create(root, "task-4", LIMITS, |_| false).unwrap();
        assert_eq!(names(root), ["task-1", "task-2", "task-3", "task-4"], "only two of them have ended");
        drop(held);
    }

    #[test]
    fn directories_are_inspected_once_until_root_changes() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut retention) = (root.path(), Retention::default());
        let limits = RetentionLimits { bytes_max: u64::MAX, log_bytes_max: 1, ended_max: 40 };
        let mut inspected = 0;
        for number in 0..60 {
            inspected += retention.refresh(root, &|_| false).unwrap();
            retention.create(root, &format!("task-{number}"), limits, |_| false).unwrap();
        }
        assert_eq!((inspected, names(root).len()), (59, 40));
        let mine = SystemTime::UNIX_EPOCH;
        fs::remove_dir_all(root.join("task-50")).unwrap();
        File::open(root).unwrap().set_modified(mine).unwrap();
        assert_eq!(retention.refresh(root, &|_| false).unwrap(), 39, "an external change forces a rescan");
        assert_eq!(retention.refresh(root, &|_| false).unwrap(), 0);
    }
}
