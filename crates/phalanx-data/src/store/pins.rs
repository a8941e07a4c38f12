//! Pinned task inputs. A pin is a hard link to an object's file, or a copy of a small object, so the input
//! lasts until its task ends even if the object is overwritten or removed.
//!
//! Each pin is a subdirectory of `beside` with one file. It is named `held-NUMBER` until a task claims it,
//! and `task-TASK-NUMBER` from then on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use phalanx_base::sorted::SortedSet;

use super::objects::{Objects, create_private_dir};
use super::write::content_id;
use super::{ReplicaStore, ReplicaStoreError, io_error};
use crate::entry::{What, first_half};
use crate::name::ObjectName;
use crate::shard::PartOf;
use crate::timestamp::Stamp;

/// How long a pin (a stored copy of a task's input, or a hard link to it) is kept if no task claims it. The
/// timeout is long because a task may have to wait for an earlier attempt to end.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The maximum number of objects that are pinned as task inputs but that no task has claimed yet.
const UNCLAIMED_MAX: usize = 1_000;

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
struct PinnedFile {
    directory: String,
    /// The content ID of the object file that this pinned file is a hard link to. `None` if the pinned file
    /// takes up disk space of its own.
    content: Option<u128>,
    bytes: u64,
}

/// All pinned task inputs of a replica store.
pub(super) struct Pins {
    path: PathBuf,
    files: Mutex<Vec<PinnedFile>>,
}

fn unclaimed_name(pin_id: u128) -> String {
    format!("held-{pin_id:032x}")
}

/// Returns the name prefix of the directories that hold a task's pinned input objects. `task` is the task's
/// permanent ID.
fn task_prefix(task: &str) -> String {
    format!("task-{:032x}-", first_half(blake3::hash(task.as_bytes())))
}

/// Returns the last segment of an object's name. A long segment is cut at the front, to keep the file
/// extension.
fn file_name(name: &ObjectName) -> &str {
    let segment = name.as_str().rsplit('/').next().unwrap_or_default();
    let mut from = segment.len().saturating_sub(FILE_NAME_BYTES_MAX);
    while !segment.is_char_boundary(from) {
        from += 1;
    }
    &segment[from..]
}

/// Whether a file has no other hard link.
#[cfg(unix)]
fn has_single_link(metadata: &fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(metadata) <= 1
}

#[cfg(not(unix))]
fn has_single_link(_: &fs::Metadata) -> bool {
    true
}

/// If root owns a directory, lets other users traverse it but not list it. This is needed because an agent
/// that runs as root may run tasks as other users.
#[cfg(unix)]
fn allow_traversal(directory: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    match fs::metadata(directory)?.uid() {
        0 => fs::set_permissions(directory, Permissions::from_mode(0o711)),
        _ => Ok(()),
    }
}

#[cfg(not(unix))]
fn allow_traversal(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Makes a file read-only for all users.
fn make_read_only(file: &Path) -> io::Result<()> {
    #[cfg(unix)]
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o444);
    #[cfg(not(unix))]
    let permissions: Permissions = fs::metadata(file)?.permissions();
    fs::set_permissions(file, permissions)
}

impl Pins {
    pub(super) fn open(store_directory: &Path) -> io::Result<Self> {
        let pins =
            Self { path: create_private_dir(store_directory.join("beside"))?, files: Mutex::default() };
        allow_traversal(store_directory)?;
        allow_traversal(&pins.path)?;
        for entry in fs::read_dir(&pins.path)? {
            let entry = entry?;
            let (mut bytes, directory) = (0, entry.file_name().to_string_lossy().into_owned());
            for file in fs::read_dir(entry.path())? {
                let metadata = file?.metadata()?;
                // Do not count a file that is still linked to an object, because the object already counts.
                // This is checked again only at the next start.
                bytes += if has_single_link(&metadata) { metadata.len() } else { 0 };
            }
            pins.files().push(PinnedFile { directory, content: None, bytes });
        }
        Ok(pins)
    }

    /// Creates an empty collection of pinned task inputs, for a store that has no directory.
    pub(super) fn none() -> Self {
        Self { path: PathBuf::new(), files: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, Vec<PinnedFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the disk space, in bytes, that pinned task inputs use in addition to the stored objects.
    pub(super) fn bytes(&self) -> u64 {
        self.files().iter().filter(|file| file.content.is_none()).map(|file| file.bytes).sum()
    }

    /// Records that the files of these objects are being deleted. A pinned task input is a hard link to such
    /// a file, so from now on it counts as using disk space of its own.
    pub(super) fn detach(&self, objects: &[u128]) {
        for file in self.files().iter_mut().filter(|file| file.content.is_some()) {
            file.content = file.content.filter(|content| !objects.contains(content));
        }
    }

    fn remove(&self, should_remove: impl Fn(&str) -> bool) {
        let mut files = self.files();
        files.retain(|file| {
            if !should_remove(&file.directory) {
                return true;
            }
            match fs::remove_dir_all(self.path.join(&file.directory)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::warn!(directory = file.directory, %error, "cannot delete a task's pinned input; it still takes disk space");
                    true
                }
                _ => false,
            }
        });
    }
}

impl ReplicaStore {
    /// Pins the current version of an object for a task, unless it is older than `since`. Pinning a large
    /// object takes no extra space, since it is a hard link.
    ///
    /// # Errors
    /// [`ReplicaStoreError`] if the object is damaged or the disk fails.
    pub fn hold(
        &self,
        now_ms: u64,
        (shard_id, name): (&PartOf, &ObjectName),
        since: Stamp,
        pin_id: u128,
    ) -> Result<Held, ReplicaStoreError> {
        self.expire_unclaimed(now_ms);
        let unclaimed = unclaimed_name(pin_id);
        if self.pins.files().iter().any(|file| file.directory == unclaimed) {
            return Ok(Held::Yes);
        }
        let found = self.get(shard_id, name)?.filter(|found| found.entry.stamp >= since);
        let Some(found) = found.filter(|found| found.entry.what != What::Removed && self.objects.is_enabled)
        else {
            return Ok(Held::Gone);
        };
        let bytes = found.entry.bytes();
        let is_file = found.content.is_none();
        if is_file {
            self.verify_for_task(now_ms, shard_id, name, &found.entry)?;
        }
        let waiting = self.pins.files().iter().filter(|file| file.directory.starts_with("held-")).count();
        if waiting >= UNCLAIMED_MAX || (!is_file && !self.free_space(bytes)?) {
            return Ok(Held::Full);
        }
        let content = is_file.then(|| content_id(shard_id, name.as_str(), found.entry.stamp));
        // Record the pin first, so that a concurrent deletion of the object's file accounts for it.
        self.pins.files().push(PinnedFile { directory: unclaimed.clone(), content, bytes });
        let path = self.pins.path.join(&unclaimed);
        let made = create_pin(&self.objects, &path, file_name(name), content, found.content.as_deref());
        let Err(error) = made else { return Ok(Held::Yes) };
        self.pins.remove(|directory| directory == unclaimed);
        match error.kind() {
            // The object was overwritten concurrently.
            ErrorKind::NotFound => Ok(Held::Gone),
            _ => Err(io_error(&path, error)),
        }
    }

    /// Assigns a pinned object to a task and returns the file's path, which is valid until
    /// [`let_go`](Self::let_go).
    ///
    /// # Errors
    /// Fails if the pin no longer exists.
    pub fn take(&self, pin_id: u128, task: &str) -> io::Result<PathBuf> {
        let (unclaimed, claimed) = (unclaimed_name(pin_id), format!("{}{pin_id:032x}", task_prefix(task)));
        let mut files = self.pins.files();
        let file = files.iter_mut().find(|file| file.directory == unclaimed).ok_or(ErrorKind::NotFound)?;
        let path = self.pins.path.join(&claimed);
        fs::rename(self.pins.path.join(&unclaimed), &path)?;
        file.directory = claimed;
        drop(files);
        only_file(&path)
    }

    /// Returns the path of the input object that is pinned for a task, even if it was assigned to the task
    /// before the worker restarted.
    #[must_use]
    pub fn taken(&self, task: &str) -> Option<PathBuf> {
        let prefix = task_prefix(task);
        let directory =
            self.pins.files().iter().find(|file| file.directory.starts_with(&prefix))?.directory.clone();
        only_file(&self.pins.path.join(directory)).ok()
    }

    /// Deletes the pinned inputs of a task that has ended.
    pub fn let_go(&self, task: &str) {
        let prefix = task_prefix(task);
        self.pins.remove(|directory| directory.starts_with(&prefix));
    }

    /// Deletes all pinned inputs (objects reserved on disk for a task), except those of the given tasks,
    /// which are still running.
    pub fn keep_only<'t>(&self, tasks: impl IntoIterator<Item = &'t str>) {
        let kept: SortedSet<String> = tasks.into_iter().map(task_prefix).collect();
        // A directory name is the task's prefix followed by the 32-digit pin ID.
        let is_kept = |directory: &str| {
            let prefix = directory.len().checked_sub(32).and_then(|end| directory.get(..end));
            prefix.is_some_and(|prefix| kept.contains(prefix))
        };
        self.pins.remove(|directory| !is_kept(directory));
    }

    /// Deletes the objects that were pinned as task inputs, but that no task has claimed in time.
    fn expire_unclaimed(&self, now_ms: u64) {
        let is_old = |directory: &str| {
            let created =
                fs::metadata(self.pins.path.join(directory)).and_then(|metadata| metadata.modified());
            let age = |created: std::time::SystemTime| {
                Duration::from_millis(now_ms)
                    .saturating_sub(created.duration_since(UNIX_EPOCH).unwrap_or_default())
            };
            created.is_ok_and(|created| age(created) > UNCLAIMED_TIMEOUT)
        };
        self.pins.remove(|directory| directory.starts_with("held-") && is_old(directory));
    }
}

/// Creates the directory for a pinned task input, with the object's file in it. The file is a hard link or,
/// for a small object, a copy.
fn create_pin(
    objects: &Objects,
    path: &Path,
    name: &str,
    content: Option<u128>,
    bytes: Option<&[u8]>,
) -> io::Result<()> {
    create_private_dir(path.into())?;
    let file = path.join(name);
    match content {
        Some(id) => fs::hard_link(objects.path(id), &file)?,
        None => fs::File::create_new(&file)?.write_all(bytes.unwrap_or_default())?,
    }
    make_read_only(&file)?;
    allow_traversal(path)
}

fn only_file(directory: &Path) -> io::Result<PathBuf> {
    fs::read_dir(directory)?.next().ok_or(ErrorKind::NotFound)?.map(|file| file.path())
}

/// Gives a worker's tasks access to their pinned inputs, which are objects that the replica store has
/// reserved for them. Works for tasks of any job class.
pub(crate) struct TaskInputs(pub(crate) Arc<ReplicaStore>);

impl phalanx_jobs::Shelf for TaskInputs {
    /// The keys are the names of the exported metrics.
    fn counts(&self) -> BTreeMap<&'static str, u64> {
        let health = self.0.health();
        [
            ("phalanx_data_store_unavailable", (!health.is_available).into()),
            ("phalanx_data_index_lost", health.is_index_lost.into()),
            ("phalanx_data_store_full", health.is_full.into()),
            ("phalanx_data_damaged_objects", health.quarantined),
            ("phalanx_data_damage_found_total", health.damage_found),
        ]
        .into()
    }

    fn take(&self, pin_id: u128, task: &phalanx_jobs::wire::TaskId) -> io::Result<PathBuf> {
        self.0.take(pin_id, &task.to_string())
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
