//! The persisted record of a kept program, from which the worker's next process resumes its task.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx_jobs::wire::{Instance, OnDisconnect, TaskId};
use serde::{Deserialize, Serialize};

use super::task_dir;
use crate::private;
use crate::process::class::{ARGUMENTS_BYTES_MAX, Run};

/// The name of the file, in the task's directory, that records a program that outlives the agent. The file
/// exists until the task's end is reported.
const KEPT: &str = "kept";

/// The file that names the user who started the task. It is separate, so that the record keeps its released format.
const USER: &str = "user";

/// The name of the file with the resources that a kept program has reserved.
pub(super) const RESERVATION: &str = "reservation";

/// The format version, stored as the first byte, so that a build ignores records in another format.
const VERSION: u8 = 1;

/// The maximum record size to read: twice the size limit of the arguments.
const RECORD_BYTES_MAX: u64 = 2 * ARGUMENTS_BYTES_MAX as u64;

/// The persisted state of a task whose program outlives the agent. The restarted agent uses it to resume the
/// task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) task: TaskId,
    pub(super) on_disconnect: OnDisconnect,
    pub(super) instance: Option<Instance>,
    /// The specification of the program that was started, without its environment variables. They are left
    /// out because they can contain secrets, and the running program already has them.
    pub(super) run: Run,
    /// The task's cgroups.
    pub(super) groups: Vec<PathBuf>,
}

impl Record {
    /// Stores the task's user. This precedes [`write`](Self::write), so that no task resumes without its user.
    pub(super) fn write_user(directory: &Path, user: Option<String>) -> io::Result<()> {
        user.map_or(Ok(()), |user| private::create(&directory.join(USER))?.write_all(user.as_bytes()))
    }

    pub(super) fn read_user(directory: &Path) -> Option<String> {
        io::read_to_string(File::open(directory.join(USER)).ok()?.take(RECORD_BYTES_MAX)).ok()
    }

    /// Returns the time since the program's start, which is the only time that the record is written.
    #[allow(clippy::disallowed_methods, reason = "file times come from the real clock")]
    pub(super) fn age(directory: &Path) -> Option<Duration> {
        fs::metadata(directory.join(KEPT)).ok()?.modified().ok()?.elapsed().ok()
    }

    /// Writes the record atomically. It is not synced, because no program survives a machine failure.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let mut bytes = vec![VERSION];
        bytes.extend(postcard::to_vec(self).map_err(io::Error::other)?);
        let temporary = directory.join("kept.new");
        private::create(&temporary)?.write_all(&bytes)?;
        fs::rename(temporary, directory.join(KEPT))
    }

    /// Reads the record in a task's directory. Returns `None` if it is missing, unreadable by this build, or
    /// belongs to another task.
    pub(super) fn read(directory: &Path) -> Option<Self> {
        let mut bytes = Vec::new();
        let file = File::open(directory.join(KEPT)).ok()?;
        file.take(RECORD_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let (version, body) = bytes.split_first()?;
        let record: Self = postcard::from_bytes(body).ok().filter(|_| *version == VERSION)?;
        let name = task_dir::name(&record.task);
        (directory.file_name().and_then(|name| name.to_str()) == Some(name.as_str())).then_some(record)
    }

    /// Deletes the file from which a restarted worker would resume the task. Called when the task's end has
    /// been reported, or is about to be.
    pub(super) fn remove(directory: &Path) {
        // If this fails, the next worker process resumes the task, which ends immediately.
        let _ = fs::remove_file(directory.join(KEPT));
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};
    use phalanx_jobs::wire::CallId;
    use proptest::prelude::*;

    use super::*;

    fn record() -> Record {
        let caller = Boot { node: NodeId::new("c").unwrap(), generation: Generation::from_u64(7) };
        Record {
            task: TaskId(CallId { caller, sequence: 3 }),
            on_disconnect: OnDisconnect::StopAfter { milliseconds: 5 },
            instance: Some(Instance::new("web", "#0", 3).unwrap()),
            run: Run::new("sh").argument("-c").keep(),
            groups: vec!["/a/b".into()],
        }
    }

    fn directory(root: &Path) -> PathBuf {
        let directory = root.join(task_dir::name(&record().task));
        fs::create_dir(&directory).unwrap();
        directory
    }

    #[test]
    fn record_round_trips_only_in_its_own_directory() {
        let root = tempfile::tempdir().unwrap();
        let (here, other) = (directory(root.path()), root.path().join("task-c-8-3"));
        assert_eq!(Record::read(&here), None);
        record().write(&here).unwrap();
        assert_eq!(Record::read(&here), Some(record()));
        fs::create_dir(&other).unwrap();
        fs::copy(here.join(KEPT), other.join(KEPT)).unwrap();
        assert_eq!(Record::read(&other), None, "the record belongs to another task");
        let mut bytes = fs::read(here.join(KEPT)).unwrap();
        bytes[0] += 1;
        fs::write(here.join(KEPT), bytes).unwrap();
        assert_eq!(Record::read(&here), None, "the record has another version");
        Record::remove(&here);
        assert!(!here.join(KEPT).exists());
    }

    proptest! {
        /// Reading random, truncated or corrupted records never panics.
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), cut in 0..60_usize, at in 0..60_usize) {
            let root = tempfile::tempdir().unwrap();
            let directory = directory(root.path());
            fs::write(directory.join(KEPT), bytes).unwrap();
            Record::read(&directory);
            record().write(&directory).unwrap();
            let mut bytes = fs::read(directory.join(KEPT)).unwrap();
            bytes.truncate(cut.max(1));
            let at = at % bytes.len();
            bytes[at] ^= 0x55;
            fs::write(directory.join(KEPT), bytes).unwrap();
            Record::read(&directory);
        }
    }
}
