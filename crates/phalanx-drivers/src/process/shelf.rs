//! Log retention: tracks task directories and evicts the oldest finished ones to make space for new tasks.
//!
//! A worker may keep thousands of directories, so each is inspected once after its task ends rather than at
//! every start. All are rescanned if something else changes the root, such as an operator who frees space.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::folders::{all, end_time, is_locked};

/// The maximum number of directories evicted when the disk is too full to create a new one. If that does not
/// help, the logs are not the cause.
const REMOVED_FOR_ROOM_MAX: usize = 8;

/// The limits on retained logs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    /// The maximum total size of all logs in bytes.
    pub(super) bytes_max: u64,
    /// The maximum size of one log in bytes.
    pub(super) log_bytes_max: u64,
    /// The maximum number of finished tasks' logs.
    pub(super) ended_max: usize,
}

/// An error from creating a task's directory.
#[derive(Debug)]
pub(super) enum NoFolder {
    /// The running tasks' logs could use up the total size limit.
    Full,
    /// A disk operation failed.
    Disk(io::Error),
}

impl From<io::Error> for NoFolder {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

/// The directory of a finished task. Sorts in eviction order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ended {
    at: Option<SystemTime>,
    bytes: u64,
    name: String,
}

/// The index of all task directories, used to enforce the retention limits.
#[derive(Debug, Default)]
pub(super) struct Shelf {
    /// The root's modification time at the last scan or creation. `None` forces a rescan.
    changed: Option<SystemTime>,
    /// The directories whose task was running or supervised at the last check.
    in_use: BTreeSet<String>,
    ended: BTreeSet<Ended>,
    ended_bytes: u64,
}

impl Shelf {
    /// Creates a task's directory, evicting the oldest finished ones if a limit is reached or the disk is
    /// full.
    pub(super) fn create(
        &mut self,
        root: &Path,
        name: &str,
        room: Room,
        is_running: impl Fn(&str) -> bool,
    ) -> Result<PathBuf, NoFolder> {
        self.look(root, &is_running)?;
        while self.has_too_much(room)? && self.remove_oldest(root, &is_running)? {}
        let folder = root.join(name);
        let mut removed = 0;
        while let Err(error) = DirBuilder::new().mode(0o700).create(&folder) {
            // Operators free a full disk by running programs, and those need a directory.
            let may_help = error.kind() == io::ErrorKind::StorageFull && removed < REMOVED_FOR_ROOM_MAX;
            if !may_help || !self.remove_oldest(root, &is_running)? {
                return Err(error.into());
            }
            removed += 1;
        }
        self.in_use.insert(name.to_owned());
        self.changed = changed(root).ok();
        Ok(folder)
    }

    /// Returns whether a directory must be evicted to admit one more task.
    fn has_too_much(&self, room: Room) -> Result<bool, NoFolder> {
        let in_use = self.in_use.len() as u64 + 1;
        let left = room.bytes_max.checked_sub(in_use.saturating_mul(room.log_bytes_max));
        Ok(self.ended_bytes > left.ok_or(NoFolder::Full)? || self.ended.len() >= room.ended_max)
    }

    /// Finds the tasks that have ended since the last call. Returns the number of directories inspected.
    fn look(&mut self, root: &Path, is_running: &impl Fn(&str) -> bool) -> io::Result<usize> {
        let changed = changed(root)?;
        if self.changed != Some(changed) {
            let in_use = all(root)?.into_iter().map(|(name, _)| name).collect();
            *self = Self { changed: Some(changed), in_use, ..Self::default() };
        }
        let is_over = |name: &String| !is_running(name) && !is_locked(&root.join(name));
        let over: Vec<String> = self.in_use.extract_if(.., |name| is_over(name)).collect();
        let looked = over.len();
        for name in over {
            let folder = root.join(&name);
            let ended = Ended { at: end_time(&folder), bytes: bytes(&folder), name };
            self.ended_bytes += ended.bytes;
            self.ended.insert(ended);
        }
        Ok(looked)
    }

    /// Removes the directory of the earliest finished task, unless it is in use again. Returns `false` if
    /// there is no finished task.
    fn remove_oldest(&mut self, root: &Path, is_running: &impl Fn(&str) -> bool) -> io::Result<bool> {
        let Some(Ended { bytes, name, .. }) = self.ended.pop_first() else { return Ok(false) };
        self.ended_bytes -= bytes;
        let folder = root.join(&name);
        if is_running(&name) || is_locked(&folder) {
            self.in_use.insert(name);
            return Ok(true);
        }
        match fs::remove_dir_all(folder) {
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

fn bytes(folder: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    entries.flatten().filter_map(|entry| Some(entry.metadata().ok()?.len())).sum()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use super::super::class::Exit;
    use super::super::folders::{lock, read_end, write_end};
    use super::super::protocol::Ended as ProgramEnded;
    use super::*;

    const ROOM: Room = Room { bytes_max: 1_000, log_bytes_max: 300, ended_max: 3 };

    fn names(root: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(root)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    /// Creates the directory of a task that ended `seconds` after the first one.
    fn ended(shelf: &mut Shelf, root: &Path, name: &str, log_bytes: usize, seconds: u64) {
        let folder = shelf.create(root, name, ROOM, |_| false).unwrap();
        fs::write(folder.join("0.log"), vec![0; log_bytes]).unwrap();
        let ended = ProgramEnded {
            exit: Exit::Code(3),
            stdout_bytes: 1,
            stderr_bytes: 2,
            last_lines: vec![],
            out_of_memory: true,
            told: 3,
            expiry: None,
        };
        write_end(&folder, &ended).unwrap();
        assert_eq!(read_end(&folder).unwrap(), Some(ended));
        let at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000 + seconds);
        File::options().append(true).open(folder.join("end")).unwrap().set_modified(at).unwrap();
    }

    #[test]
    fn the_oldest_that_have_ended_go_first_and_nothing_else() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut shelf) = (root.path(), Shelf::default());
        fs::create_dir(root.join("other")).unwrap();
        for (seconds, name) in ["task-c", "task-b", "task-a"].into_iter().enumerate() {
            ended(&mut shelf, root, name, 10, seconds as u64);
        }
        ended(&mut shelf, root, "task-d", 10, 3);
        assert_eq!(names(root), ["other", "task-a", "task-b", "task-d"], "at most three are kept");
        // The new task and the running one each reserve 300 bytes, which leaves 400 for finished tasks.
        ended(&mut shelf, root, "task-e", 420, 4);
        // The worker's next process rescans the root and applies the same limits.
        let mut next = Shelf::default();
        next.create(root, "task-f", ROOM, |name| name == "task-d").unwrap();
        assert_eq!(names(root), ["other", "task-d", "task-f"]);
    }

    #[test]
    fn what_a_supervisor_holds_is_not_removed_and_counts_in_full() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut shelf) = (root.path(), Shelf::default());
        let held: Vec<File> = ["task-1", "task-2"]
            .map(|name| lock(&shelf.create(root, name, ROOM, |_| false).unwrap()).unwrap())
            .into();
        assert!(shelf.create(root, "task-3", ROOM, |name| name == "task-1").is_ok(), "900 of 1,000 bytes");
        let full = shelf.create(root, "task-4", ROOM, |name| name == "task-3").unwrap_err();
        assert!(matches!(full, NoFolder::Full), "{full:?}");
        drop(held);
        shelf.create(root, "task-4", ROOM, |name| name == "task-3").unwrap();
    }

    #[test]
    fn a_supervisor_that_comes_late_keeps_its_folder() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut shelf) = (root.path(), Shelf::default());
        for (seconds, name) in ["task-1", "task-2", "task-3"].into_iter().enumerate() {
            ended(&mut shelf, root, name, 10, seconds as u64);
        }
        shelf.look(root, &|_| false).unwrap();
        let held = lock(&root.join("task-1")).unwrap();
        shelf.create(root, "task-4", ROOM, |_| false).unwrap();
        assert_eq!(names(root), ["task-1", "task-2", "task-3", "task-4"], "only two of them have ended");
        drop(held);
    }

    #[test]
    fn each_folder_is_looked_into_once_until_others_change_the_root() {
        let root = tempfile::tempdir().unwrap();
        let (root, mut shelf) = (root.path(), Shelf::default());
        let room = Room { bytes_max: u64::MAX, log_bytes_max: 1, ended_max: 40 };
        let mut looked = 0;
        for number in 0..60 {
            looked += shelf.look(root, &|_| false).unwrap();
            shelf.create(root, &format!("task-{number}"), room, |_| false).unwrap();
        }
        assert_eq!((looked, names(root).len()), (59, 40));
        let mine = SystemTime::UNIX_EPOCH;
        fs::remove_dir_all(root.join("task-50")).unwrap();
        File::open(root).unwrap().set_modified(mine).unwrap();
        assert_eq!(shelf.look(root, &|_| false).unwrap(), 39, "an external change forces a rescan");
        assert_eq!(shelf.look(root, &|_| false).unwrap(), 0);
    }
}
