//! Pinned task inputs. A pin is a hard link to an object's file, or a copy of a small object, so the input
//! lasts until its task ends even if the object is overwritten or removed.
//!
//! Each pin is a subdirectory of `beside` with one file. It is named `held-NUMBER` until a task claims it,
//! and `task-TASK-NUMBER` from then on.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use super::objects::{Objects, folder};
use super::writing::content_id;
use super::{Depot, DepotError, refused};
use crate::entry::{What, first_half};
use crate::name::ObjectName;
use crate::part::PartOf;
use crate::stamp::Stamp;

/// How long an unclaimed pin lasts. Its task may have to wait for an earlier attempt to end.
const HELD_MAX: Duration = Duration::from_secs(10 * 60);

/// The maximum number of pins that no task has claimed yet.
const HELD_COUNT_MAX: usize = 1_000;

/// The maximum length of a pinned file's name, chosen so that every file system accepts it.
const FILE_NAME_BYTES_MAX: usize = 200;

/// The result of a request to pin an object as a task's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Held {
    /// The object is pinned.
    Yes,
    /// The worker does not have the object, or has only an older version.
    Gone,
    /// The worker has no space for the object's bytes, or has too many unclaimed pins.
    Full,
}

/// A file that is pinned as a task's input, whether or not a task has claimed it.
struct Beside {
    folder: String,
    /// The content ID of the object file that this pin is a hard link to; `None` if the pin takes its own
    /// space.
    content: Option<u128>,
    bytes: u64,
}

/// All pinned task inputs of a replica store.
pub(super) struct Shelf {
    path: PathBuf,
    files: Mutex<Vec<Beside>>,
}

fn held_name(number: u128) -> String {
    format!("held-{number:032x}")
}

/// Returns the prefix of the directory names of a task's pins. `task` is the task's permanent ID.
fn task_prefix(task: &str) -> String {
    format!("task-{:032x}-", first_half(blake3::hash(task.as_bytes())))
}

/// Returns the last segment of an object's name. A long segment is cut at the front, to keep the file
/// extension.
fn file_name(name: &ObjectName) -> &str {
    let step = name.as_str().rsplit('/').next().unwrap_or_default();
    let mut from = step.len().saturating_sub(FILE_NAME_BYTES_MAX);
    while !step.is_char_boundary(from) {
        from += 1;
    }
    &step[from..]
}

/// Whether a file has no other hard link.
#[cfg(unix)]
fn is_alone(facts: &fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(facts) <= 1
}

#[cfg(not(unix))]
fn has_single_link(_: &fs::Metadata) -> bool {
    true
}

/// Lets other users traverse a directory, but not list it, if root owns it. An agent that runs as root may
/// run tasks as other users.
#[cfg(unix)]
fn let_through(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    match fs::metadata(folder)?.uid() {
        0 => fs::set_permissions(folder, Permissions::from_mode(0o711)),
        _ => Ok(()),
    }
}

#[cfg(not(unix))]
fn allow_traversal(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Makes a file read-only for all users.
fn protect(file: &Path) -> io::Result<()> {
    #[cfg(unix)]
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o444);
    #[cfg(not(unix))]
    let permissions: Permissions = fs::metadata(file)?.permissions();
    fs::set_permissions(file, permissions)
}

impl Shelf {
    pub(super) fn open(depot: &Path) -> io::Result<Self> {
        let shelf = Self { path: folder(depot.join("beside"))?, files: Mutex::default() };
        let_through(depot)?;
        let_through(&shelf.path)?;
        for entry in fs::read_dir(&shelf.path)? {
            let entry = entry?;
            let (mut bytes, folder) = (0, entry.file_name().to_string_lossy().into_owned());
            for file in fs::read_dir(entry.path())? {
                let facts = file?.metadata()?;
                // A file that is still linked to an object is already counted as that object, until the next
                // start.
                bytes += if is_alone(&facts) { facts.len() } else { 0 };
            }
            shelf.files().push(Beside { folder, content: None, bytes });
        }
        Ok(shelf)
    }

    /// Creates an empty instance for a store that has no directory.
    pub(super) fn none() -> Self {
        Self { path: PathBuf::new(), files: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, Vec<Beside>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes that pins take in addition to the objects.
    pub(super) fn bytes(&self) -> u64 {
        self.files().iter().filter(|file| file.content.is_none()).map(|file| file.bytes).sum()
    }

    /// Records that these objects' files are being deleted, so that their pins now count as taking space.
    pub(super) fn outlive(&self, objects: &[u128]) {
        for file in self.files().iter_mut().filter(|file| file.content.is_some()) {
            file.content = file.content.filter(|content| !objects.contains(content));
        }
    }

    fn remove(&self, is_over: impl Fn(&str) -> bool) {
        let mut files = self.files();
        files.retain(|file| {
            if !is_over(&file.folder) {
                return true;
            }
            match fs::remove_dir_all(self.path.join(&file.folder)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::warn!(directory = file.folder, %error, "cannot delete a task's pinned input; it still takes disk space");
                    true
                }
                _ => false,
            }
        });
    }
}

impl Depot {
    /// Pins the current version of an object for a task, unless it is older than `since`. Pinning a large
    /// object takes no extra space, since it is a hard link.
    ///
    /// # Errors
    /// [`DepotError`] if the object is damaged or the disk fails.
    pub fn hold(
        &self,
        now_ms: u64,
        (of, name): (&PartOf, &ObjectName),
        since: Stamp,
        number: u128,
    ) -> Result<Held, DepotError> {
        self.forget_held(now_ms);
        let held = held_name(number);
        if self.shelf.files().iter().any(|file| file.folder == held) {
            return Ok(Held::Yes);
        }
        let found = self.get(of, name)?.filter(|found| found.entry.stamp >= since);
        let Some(found) = found.filter(|found| found.entry.what != What::Removed && self.objects.are_there)
        else {
            return Ok(Held::Gone);
        };
        let bytes = found.entry.bytes();
        let is_file = found.content.is_none();
        if is_file {
            self.verify_for_task(now_ms, of, name, &found.entry)?;
        }
        let waiting = self.shelf.files().iter().filter(|file| file.folder.starts_with("held-")).count();
        if waiting >= HELD_COUNT_MAX || (!is_file && !self.free(bytes)?) {
            return Ok(Held::Full);
        }
        let content = is_file.then(|| content_id(of, name.as_str(), found.entry.stamp));
        // Record the pin first, so that a concurrent deletion of the object's file accounts for it.
        self.shelf.files().push(Beside { folder: held.clone(), content, bytes });
        let path = self.shelf.path.join(&held);
        let made = place(&self.objects, &path, file_name(name), content, found.content.as_deref());
        let Err(error) = made else { return Ok(Held::Yes) };
        self.shelf.remove(|folder| folder == held);
        match error.kind() {
            // The object was overwritten concurrently.
            ErrorKind::NotFound => Ok(Held::Gone),
            _ => Err(refused(&path, error)),
        }
    }

    /// Assigns a pinned object to a task and returns the file's path, which is valid until
    /// [`let_go`](Self::let_go).
    ///
    /// # Errors
    /// Fails if the pin no longer exists.
    pub fn take(&self, number: u128, task: &str) -> io::Result<PathBuf> {
        let (held, taken) = (held_name(number), format!("{}{number:032x}", task_prefix(task)));
        let mut files = self.shelf.files();
        let file = files.iter_mut().find(|file| file.folder == held).ok_or(ErrorKind::NotFound)?;
        let path = self.shelf.path.join(&taken);
        fs::rename(self.shelf.path.join(&held), &path)?;
        file.folder = taken;
        drop(files);
        only_file(&path)
    }

    /// Returns the path of a task's pinned input, even if it was assigned before a restart.
    #[must_use]
    pub fn taken(&self, task: &str) -> Option<PathBuf> {
        let prefix = task_prefix(task);
        let folder = self.shelf.files().iter().find(|file| file.folder.starts_with(&prefix))?.folder.clone();
        only_file(&self.shelf.path.join(folder)).ok()
    }

    /// Deletes the pinned inputs of a task that has ended.
    pub fn let_go(&self, task: &str) {
        let prefix = task_prefix(task);
        self.shelf.remove(|folder| folder.starts_with(&prefix));
    }

    /// Deletes all pins except those of the given tasks, which are still running.
    pub fn keep_only<'t>(&self, tasks: impl IntoIterator<Item = &'t str>) {
        let kept: BTreeSet<String> = tasks.into_iter().map(task_prefix).collect();
        // A directory name is the task's prefix followed by the 32-digit pin ID.
        let is_kept = |folder: &str| {
            let prefix = folder.len().checked_sub(32).and_then(|end| folder.get(..end));
            prefix.is_some_and(|prefix| kept.contains(prefix))
        };
        self.shelf.remove(|folder| !is_kept(folder));
    }

    /// Deletes the pins that no task has claimed in time.
    fn forget_held(&self, now_ms: u64) {
        let is_old = |folder: &str| {
            let made = fs::metadata(self.shelf.path.join(folder)).and_then(|facts| facts.modified());
            let age = |made: std::time::SystemTime| {
                Duration::from_millis(now_ms)
                    .saturating_sub(made.duration_since(UNIX_EPOCH).unwrap_or_default())
            };
            made.is_ok_and(|made| age(made) > HELD_MAX)
        };
        self.shelf.remove(|folder| folder.starts_with("held-") && is_old(folder));
    }
}

/// Creates a pin's directory and the file in it.
fn place(
    objects: &Objects,
    path: &Path,
    name: &str,
    content: Option<u128>,
    bytes: Option<&[u8]>,
) -> io::Result<()> {
    folder(path.into())?;
    let file = path.join(name);
    match content {
        Some(id) => fs::hard_link(objects.path(id), &file)?,
        None => fs::File::create_new(&file)?.write_all(bytes.unwrap_or_default())?,
    }
    protect(&file)?;
    let_through(path)
}

fn only_file(folder: &Path) -> io::Result<PathBuf> {
    fs::read_dir(folder)?.next().ok_or(ErrorKind::NotFound)?.map(|file| file.path())
}

/// Provides the store's pinned inputs to a worker's tasks, of any job class.
pub(crate) struct Tasks(pub(crate) Arc<Depot>);

impl phalanx_jobs::Shelf for Tasks {
    fn report(&self, counts: &mut phalanx_jobs::WorkerCounts) {
        let health = self.0.health();
        counts.data_store_unavailable = !health.is_available;
        counts.data_index_lost = health.is_index_lost;
        counts.data_store_full = health.is_full;
        counts.data_quarantined = health.quarantined;
        counts.data_damage_found = health.damage_found;
    }

    fn take(&self, held: u128, task: &phalanx_jobs::wire::TaskId) -> io::Result<PathBuf> {
        self.0.take(held, &task.to_string())
    }

    fn taken(&self, task: &phalanx_jobs::wire::TaskId) -> Option<PathBuf> {
        self.0.taken(&task.to_string())
    }

    fn let_go(&self, task: &phalanx_jobs::wire::TaskId) {
        self.0.let_go(&task.to_string());
    }

    fn keep_only(&self, tasks: &BTreeSet<phalanx_jobs::wire::TaskId>) {
        let tasks: Vec<String> = tasks.iter().map(ToString::to_string).collect();
        self.0.keep_only(tasks.iter().map(String::as_str));
    }
}
