//! The folder of a task, with its log and how it ended: the names in it, and what they say.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use phalanx_jobs::wire::TaskId;

use super::protocol::{Ended, decode};
use crate::private;

/// Is there once the worker has let go of a task that is still running: its supervisor kills the program then.
const ABANDONED: &str = "abandoned";

/// Where the supervisor of a program that is kept waits for the worker's next process.
const SOCKET: &str = "orders";

/// Is locked for as long as a supervisor looks after the task.
const LOCK: &str = "lock";

/// How the program ended.
const END: &str = "end";

/// Why the program could not be started.
const LAUNCH_ERROR: &str = "launch-error";

/// How the name of each folder begins, so that nothing else is ever removed.
const PREFIX: &str = "task-";

/// So much must fit the disk before a program starts: what file systems give out at one time.
const ROOM_TRIED_BYTES: usize = 4 << 10;

/// The name of a task's folder.
pub(super) fn name(task: &TaskId) -> String {
    // Names of nodes have no separators, and the prefix keeps `..` away.
    let caller = &task.0.caller;
    format!("{PREFIX}{}-{}-{}", caller.node, caller.generation, task.0.sequence)
}

/// The folders of all tasks below a root, with their names.
pub(super) fn all(root: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().filter(|name| name.starts_with(PREFIX)) {
            folders.push((name.to_owned(), entry.path()));
        }
    }
    folders.sort();
    Ok(folders)
}

/// The task's folder that contains this path.
pub(super) fn containing(path: &Path) -> Option<&Path> {
    path.ancestors()
        .find(|folder| folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX)))
}

/// The path of a folder's socket, for as long as the folder is open: paths of sockets have some hundred bytes, and those of
/// tasks may have more.
pub(super) fn socket(open_folder: &File) -> PathBuf {
    use std::os::fd::AsRawFd;
    format!("/proc/self/fd/{}/{SOCKET}", open_folder.as_raw_fd()).into()
}

pub(super) fn launch_error(folder: &Path) -> PathBuf {
    folder.join(LAUNCH_ERROR)
}

/// Marks a task as one that a supervisor looks after, for as long as the file is open.
pub(super) fn lock(folder: &Path) -> io::Result<File> {
    let file = private::create(&folder.join(LOCK))?;
    file.try_lock()?;
    Ok(file)
}

/// Whether a supervisor looks after the task.
pub(super) fn is_locked(folder: &Path) -> bool {
    File::open(folder.join(LOCK))
        .is_ok_and(|file| matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)))
}

/// Writes how a task ended, whole or not at all, and to stay: a worker that asks for it may come after the machine was started anew.
pub(super) fn write_end(folder: &Path, ended: &Ended) -> io::Result<()> {
    let bytes = postcard::to_stdvec(ended).map_err(io::Error::other)?;
    let temporary = folder.join("end.new");
    let mut file = private::create(&temporary)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(temporary, folder.join(END))?;
    File::open(folder)?.sync_all()
}

/// Whether it was written down how a task ended.
pub(super) fn has_end(folder: &Path) -> bool {
    folder.join(END).exists()
}

/// Looks whether the disk takes anything more in a folder.
pub(super) fn try_room(folder: &Path) -> io::Result<()> {
    let file = folder.join("room");
    let written = private::create(&file).and_then(|mut file| file.write_all(&[0; ROOM_TRIED_BYTES]));
    // One that cannot be removed goes with the folder.
    let _ = fs::remove_file(file);
    written
}

/// Marks a task as one that is let go of.
pub(super) fn abandon(folder: &Path) {
    let _ = private::create(&folder.join(ABANDONED));
}

/// Whether a task was let go of.
pub(super) fn is_abandoned(folder: &Path) -> bool {
    folder.join(ABANDONED).exists()
}

/// Takes that back.
pub(super) fn unabandon(folder: &Path) {
    let _ = fs::remove_file(folder.join(ABANDONED));
}

/// How a task ended, once it has.
pub(super) fn read_end(folder: &Path) -> io::Result<Option<Ended>> {
    match fs::read(folder.join(END)) {
        Ok(bytes) => decode(&bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// When a task has ended, or what comes nearest to it.
pub(super) fn end_time(folder: &Path) -> Option<SystemTime> {
    let metadata = fs::metadata(folder.join(END)).or_else(|_| fs::metadata(folder)).ok()?;
    metadata.modified().ok()
}
