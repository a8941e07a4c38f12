//! Objects beside tasks: a name of its own for the file of one, so that it stays until its task ends, whatever becomes of the object.
//!
//! Below `beside` each has a folder with one file. It is called `held-NUMBER` until a task takes it, and `task-TASK-NUMBER` from then on.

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

/// How long an object is held for a task that has not begun: that may wait for an earlier attempt.
const HELD_MAX: Duration = Duration::from_secs(10 * 60);

/// How many are held at one time for tasks that have not begun.
const HELD_COUNT_MAX: usize = 1_000;

/// The longest name of a file that every file system takes.
const FILE_NAME_BYTES_MAX: usize = 200;

/// What has become of the wish to hold an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Held {
    /// It is held.
    Yes,
    /// The worker does not have it, or has an earlier version.
    Gone,
    /// There is no room for its bytes, or for one more.
    Full,
}

/// A file beside a task, or held for one.
struct Beside {
    folder: String,
    /// Of which object it is another name; `None` for a file of its own.
    content: Option<u128>,
    bytes: u64,
}

/// All of them.
pub(super) struct Shelf {
    path: PathBuf,
    files: Mutex<Vec<Beside>>,
}

fn held_name(number: u128) -> String {
    format!("held-{number:032x}")
}

/// How the names begin of what a task has. `task` is what names it for good.
fn task_prefix(task: &str) -> String {
    format!("task-{:032x}-", first_half(blake3::hash(task.as_bytes())))
}

/// The last step of an object's name, which says what it is; of a long one its end, with what stands behind the dot.
fn file_name(name: &ObjectName) -> &str {
    let step = name.as_str().rsplit('/').next().unwrap_or_default();
    let mut from = step.len().saturating_sub(FILE_NAME_BYTES_MAX);
    while !step.is_char_boundary(from) {
        from += 1;
    }
    &step[from..]
}

/// Whether a file has no other name.
#[cfg(unix)]
fn is_alone(facts: &fs::Metadata) -> bool {
    std::os::unix::fs::MetadataExt::nlink(facts) <= 1
}

#[cfg(not(unix))]
fn is_alone(_: &fs::Metadata) -> bool {
    true
}

/// Lets programs of other users in, by a path that they are told: where the agent is root, they may run as such.
#[cfg(unix)]
fn let_through(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    match fs::metadata(folder)?.uid() {
        0 => fs::set_permissions(folder, Permissions::from_mode(0o711)),
        _ => Ok(()),
    }
}

#[cfg(not(unix))]
fn let_through(_: &Path) -> io::Result<()> {
    Ok(())
}

/// Lets programs read a file, and none write to it.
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
                // The bytes that an object has too are counted there, until the next start.
                bytes += if is_alone(&facts) { facts.len() } else { 0 };
            }
            shelf.files().push(Beside { folder, content: None, bytes });
        }
        Ok(shelf)
    }

    /// Without any folder.
    pub(super) fn none() -> Self {
        Self { path: PathBuf::new(), files: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, Vec<Beside>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What they take beside the objects.
    pub(super) fn bytes(&self) -> u64 {
        self.files().iter().filter(|file| file.content.is_none()).map(|file| file.bytes).sum()
    }

    /// The files of these objects go: what tasks have of them is all that is left.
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
                    tracing::warn!(folder = file.folder, %error, "what a task had beside it still takes room");
                    true
                }
                _ => false,
            }
        });
    }
}

impl Depot {
    /// Holds the last word on an object for a task, unless that is older than a stamp. It costs no room if the object has a file.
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
        // Noted first, so that a file that goes at this moment is known to leave this name.
        self.shelf.files().push(Beside { folder: held.clone(), content, bytes });
        let path = self.shelf.path.join(&held);
        let made = place(&self.objects, &path, file_name(name), content, found.content.as_deref());
        let Err(error) = made else { return Ok(Held::Yes) };
        self.shelf.remove(|folder| folder == held);
        match error.kind() {
            // It was overwritten at this moment.
            ErrorKind::NotFound => Ok(Held::Gone),
            _ => Err(refused(&path, error)),
        }
    }

    /// Gives a task what is held under a number. The path is good until [`let_go`](Self::let_go).
    ///
    /// # Errors
    /// It is not held any more.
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

    /// What a task was given, also in an earlier boot.
    #[must_use]
    pub fn taken(&self, task: &str) -> Option<PathBuf> {
        let prefix = task_prefix(task);
        let folder = self.shelf.files().iter().find(|file| file.folder.starts_with(&prefix))?.folder.clone();
        only_file(&self.shelf.path.join(folder)).ok()
    }

    /// A task has ended.
    pub fn let_go(&self, task: &str) {
        let prefix = task_prefix(task);
        self.shelf.remove(|folder| folder.starts_with(&prefix));
    }

    /// Removes what no task has any more: these are all that go on.
    pub fn keep_only<'t>(&self, tasks: impl IntoIterator<Item = &'t str>) {
        let kept: BTreeSet<String> = tasks.into_iter().map(task_prefix).collect();
        // Behind the prefix stands the number.
        let is_kept = |folder: &str| {
            let prefix = folder.len().checked_sub(32).and_then(|end| folder.get(..end));
            prefix.is_some_and(|prefix| kept.contains(prefix))
        };
        self.shelf.remove(|folder| !is_kept(folder));
    }

    /// Lets go what no task has come for.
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

/// Makes the folder and the file in it.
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

/// What a worker's tasks find beside them, of any class.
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
