//! The layout of a task's directory, which holds its log and exit status.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use phalanx_base::sorted::SharedSort;
use phalanx_jobs::wire::TaskId;

use super::protocol::{Ended, decode};
use crate::private;

/// The marker file that the worker creates when it abandons a running task. The supervisor then kills the
/// program.
const ABANDONED: &str = "abandoned";

/// The socket on which the supervisor of a kept program waits for the worker's next process.
const SOCKET: &str = "orders";

/// The file that a supervisor keeps locked while it runs.
const LOCK: &str = "lock";

/// The file that holds the program's exit status.
const END: &str = "end";

/// The file that reserves space for the exit status, and is renamed to [`END`] once it holds the status.
const END_RESERVED: &str = "end.new";

/// The file that holds the reason why the program could not be started.
const LAUNCH_ERROR: &str = "launch-error";

/// The name prefix of task directories, which ensures that nothing else is ever removed.
const PREFIX: &str = "task-";

/// The space reserved for the exit status: one typical file system block.
const END_RESERVED_BYTES: usize = 4 << 10;

/// Returns the name of a task's directory.
pub(super) fn name(task: &TaskId) -> String {
    // Node names contain no path separators, and the prefix rules out `..`.
    let caller = &task.0.caller;
    format!("{PREFIX}{}-{}-{}", caller.node, caller.generation, task.0.sequence)
}

/// Returns the name and path of every task directory under `root`.
pub(super) fn all(root: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut directories = Vec::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().filter(|name| name.starts_with(PREFIX)) {
            directories.push((name.to_owned(), entry.path()));
        }
    }
    directories.shared_sort();
    Ok(directories)
}

/// Returns the task directory that contains `path`.
pub(super) fn containing(path: &Path) -> Option<&Path> {
    path.ancestors().find(|directory| {
        directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
    })
}

/// Returns a short path to a task directory's socket, valid while the directory is open. Socket paths are
/// limited to about 100 bytes, and task paths may be longer.
pub(super) fn socket(open_directory: &File) -> PathBuf {
    use std::os::fd::AsRawFd;
    format!("/proc/self/fd/{}/{SOCKET}", open_directory.as_raw_fd()).into()
}

pub(super) fn launch_error(directory: &Path) -> PathBuf {
    directory.join(LAUNCH_ERROR)
}

/// Marks a task as supervised for as long as the returned file is open.
pub(super) fn lock(directory: &Path) -> io::Result<File> {
    let file = private::create(&directory.join(LOCK))?;
    file.try_lock()?;
    Ok(file)
}

/// Returns whether a supervisor may hold the task's lock. A lock that cannot be tested counts as held, because
/// callers kill the processes and delete the files of an unlocked task.
pub(super) fn is_locked(directory: &Path) -> bool {
    match File::open(directory.join(LOCK)) {
        // NFS grants only a shared lock on a file that is open for reading.
        Ok(file) => file.try_lock_shared().is_err(),
        Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
    }
}

/// Writes a task's exit status atomically and durably, because a worker may read it after a reboot.
pub(super) fn write_end(directory: &Path, ended: &Ended) -> io::Result<()> {
    let temporary = directory.join(END_RESERVED);
    // Truncating first would release the reserved space.
    let file = private::options().write(true).create(true).truncate(false).open(&temporary)?;
    let overwrite = |ended: &Ended| {
        let bytes = postcard::to_vec(ended).map_err(io::Error::other)?;
        file.write_all_at(&bytes, 0)?;
        file.set_len(bytes.len() as u64)
    };
    // Without the last lines of output, the status always fits into the reserved space.
    overwrite(ended).or_else(|_| overwrite(&Ended { last_lines: Vec::new(), ..*ended }))?;
    file.sync_all()?;
    fs::rename(temporary, directory.join(END))?;
    File::open(directory)?.sync_all()
}

/// Returns whether a task's exit status has been written.
pub(super) fn has_end(directory: &Path) -> bool {
    directory.join(END).exists()
}

/// Reserves space for a task's exit status, in case the disk fills up while the program runs.
pub(super) fn reserve_end(directory: &Path) -> io::Result<()> {
    private::create(&directory.join(END_RESERVED))?.write_all(&[0; END_RESERVED_BYTES])
}

/// Marks a task as abandoned by the worker.
pub(super) fn abandon(directory: &Path) {
    let _ = private::create(&directory.join(ABANDONED));
}

/// Returns whether the worker has abandoned the task.
pub(super) fn is_abandoned(directory: &Path) -> bool {
    directory.join(ABANDONED).exists()
}

/// Removes the marker file that tells the supervisor to kill the program because the worker has abandoned the
/// task.
pub(super) fn unabandon(directory: &Path) {
    let _ = fs::remove_file(directory.join(ABANDONED));
}

/// Reads a task's exit status, or returns `None` if there is none yet.
pub(super) fn read_end(directory: &Path) -> io::Result<Option<Ended>> {
    match fs::read(directory.join(END)) {
        Ok(bytes) => decode(&bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns when a task ended, falling back to its directory's modification time.
pub(super) fn end_time(directory: &Path) -> Option<SystemTime> {
    let metadata = fs::metadata(directory.join(END)).or_else(|_| fs::metadata(directory)).ok()?;
    metadata.modified().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_or_free_lock_counts_as_unlocked() {
        let directory = tempfile::tempdir().unwrap();
        let (directory, path) = (directory.path(), directory.path().join(LOCK));
        assert!(!is_locked(directory));
        let held = lock(directory).unwrap();
        assert!(is_locked(directory));
        held.unlock().unwrap();
        let other_probe = File::open(&path).unwrap();
        other_probe.lock_shared().unwrap();
        assert!(!is_locked(directory));
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(LOCK, path).unwrap();
        assert!(is_locked(directory), "the lock cannot be opened");
    }
}
