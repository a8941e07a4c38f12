//! The directories and cgroups of slots, and their removal.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use phalanx_jobs::internal::SecretValues;
use phalanx_jobs::items::{Cause, Content, ItemFailure};

use super::directory::{self, Directory, Owner};
use super::share_scans::ShareScans;
use super::supervision::THREADS;
use crate::items::{Cache, Share, SharedPaths, staging_time, unused_name};
use crate::process::class::Limits;
use crate::process::linux::cgroup::Cgroups;
use crate::process::linux::isolation::disk::{self, DiskAccount};
use crate::process::linux::isolation::temporary;
use crate::process::linux::orphans;
use crate::process::linux::policy::Policy;
use crate::secrets::SecretFiles;

/// How often, and how far apart, a supervisor is checked for having exited before it is killed.
const EXIT_CHECKS: u32 = 500;
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the directory that holds this worker's slots.
fn base_path(policy: &Policy) -> io::Result<PathBuf> {
    worker_directory(policy, ".phalanx-items-")
}

/// Returns a directory below the first root that only this worker uses. Workers may share a root, even between
/// machines, but not a log directory on one machine.
pub(super) fn worker_directory(policy: &Policy, prefix: &str) -> io::Result<PathBuf> {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = format!("{prefix}{:x}", orphans::mark_of(&policy.logs.join(host.trim())));
    Ok(policy.roots().first().ok_or(ErrorKind::NotFound)?.join(name))
}

/// Landlock does not restrict `chmod`, so a program can lock the worker out of the directories above its own.
fn needs_unlocking(policy: &Policy) -> bool {
    policy.isolation.is_some() && policy.user.is_none()
}

/// Restores the owner's access to `base` and to the root that contains it.
fn unlock(base: &Path) {
    for directory in base.parent().into_iter().chain([base]) {
        if let Some(mode) = directory.metadata().ok().map(|it| it.mode()).filter(|it| it & 0o700 != 0o700) {
            let _ = fs::set_permissions(directory, fs::Permissions::from_mode(mode | 0o700));
        }
    }
}

pub(super) fn open_base(path: &Path, policy: &Policy) -> io::Result<Directory> {
    if needs_unlocking(policy) {
        unlock(path);
    }
    // The items' user can usually write to the root.
    directory::open_base(path, policy.user.is_some())
}

pub(super) fn create_base(path: &Path, policy: &Policy) -> io::Result<Directory> {
    if needs_unlocking(policy) {
        unlock(path);
    }
    directory::create_base(path, policy.user.is_some(), policy.user)
}

/// Kills the processes, and removes the files and cgroups, that the worker's previous process has left.
pub(super) fn clear_leftovers(policy: &Policy) -> io::Result<()> {
    let own = base_path(policy)?;
    let paths =
        fs::read_dir(own.parent().unwrap_or(&own)).into_iter().flatten().flatten().map(|it| it.path());
    let mut of_users = paths.filter(|path| *path != own && path.with_extension("") == own);
    of_users.try_for_each(|path| clear_base(&path, policy)).and(clear_base(&own, policy))
}

fn clear_base(path: &Path, policy: &Policy) -> io::Result<()> {
    let base = open_base(path, policy)?;
    let names: Vec<_> = fs::read_dir(base.entry(""))?.flatten().map(|entry| entry.file_name()).collect();
    let paths: Vec<_> = names.iter().map(|name| path.join(name)).collect();
    orphans::kill(paths.iter().map(PathBuf::as_path));
    for name in names {
        policy.parent.iter().for_each(|parent| Cgroups::find(parent, &name.to_string_lossy()).clear());
        temporary::unlink(&path.join(&name));
        base.remove(name.as_ref())?;
    }
    fs::remove_dir(path)
}

/// The directory and the cgroups of one slot. Dropping a site removes them, once its supervisor has exited.
pub(super) struct Site {
    pub(super) path: PathBuf,
    pub(super) directory: Arc<Directory>,
    /// The parent directory, to which items cannot add entries if they run as another user.
    pub(super) base: Arc<Directory>,
    /// A path of `base` for spool files.
    pub(super) spools: Arc<Path>,
    pub(super) owner: Owner,
    pub(super) cache: Arc<Cache>,
    pub(super) share: Option<Arc<Share>>,
    pub(super) scans: Arc<ShareScans>,
    /// The list of the files below `inputs/`, if they stay for the next item.
    pub(super) inputs: Option<Content>,
    /// The modification time of the newest uploads, and the number of all.
    pub(super) staged_at: SystemTime,
    pub(super) uploads: usize,
    needs_unlocking: bool,
    /// The canary and `out/`.
    sentinels: Vec<fs::File>,
    pub(super) groups: Cgroups,
    pub(super) supervisor: Option<Child>,
    /// The secrets of every item that runs here, and their files.
    pub(super) secrets: (Arc<SecretValues>, SecretFiles),
    /// The worker's environment variables that the commands of the batch inherit.
    pub(super) inherited: BTreeMap<String, String>,
    /// The `TMPDIR` and the disk usage of an isolated slot.
    pub(super) temporary: Option<PathBuf>,
    pub(super) account: Option<Arc<DiskAccount>>,
}

impl Site {
    /// Creates a directory with `in/` and `out/`, and the cgroups for `limits`. Blocks.
    pub(super) fn create(policy: &Policy, user: &str, limits: Limits, cache: Arc<Cache>) -> io::Result<Self> {
        cache.make_space(0);
        let mut path = base_path(policy)?;
        if policy.isolation.is_some() {
            // With a parent directory for each user, `chmod -R 644 ..` locks nobody else out.
            path.set_extension(&blake3::hash(user.as_bytes()).to_hex()[..8]);
        }
        let base = create_base(&path, policy)?;
        // The cgroups have this name too, and workers may share their parent.
        let name = unused_name(&base.entry(""), &format!("slot-{:x}", orphans::mark_of(&path) as u32));
        let directory = Arc::new(base.descend(name.as_ref(), Some(policy.user))?);
        let limits =
            Limits { processes: limits.processes.map(|limit| limit.saturating_add(THREADS)), ..limits };
        let groups = policy.parent.as_ref().map(|parent| Cgroups::create(parent, &name, &limits));
        let (spools, groups) = (base.entry("").into(), groups.unwrap_or_default());
        let mut site = Self {
            owner: policy.user,
            cache,
            share: None,
            scans: Arc::default(),
            inputs: None,
            staged_at: staging_time(),
            uploads: 0,
            needs_unlocking: needs_unlocking(policy),
            sentinels: Vec::new(),
            path: path.join(name),
            directory,
            base: Arc::new(base),
            spools,
            groups,
            supervisor: None,
            secrets: Default::default(),
            inherited: BTreeMap::new(),
            temporary: None,
            account: None,
        };
        site.directory.create_readable("in".as_ref(), policy.user)?;
        site.sentinels = vec![
            site.base.create(site.canary().file_name().unwrap_or_default().as_ref(), false, None)?,
            site.directory.create_readable("out".as_ref(), policy.user)?.0,
        ];
        if policy.isolation.is_some() {
            let parent = temporary::beside(&site.path);
            let relative = Path::new(parent.file_name().unwrap_or_default()).join(temporary::NAME);
            site.base.descend(&relative, Some(policy.user))?;
            site.temporary = Some(temporary::link(&parent));
        }
        Ok(site)
    }

    pub(super) fn shared_paths(&self) -> SharedPaths {
        self.share.as_ref().map(|share| share.paths.clone()).unwrap_or_default()
    }

    /// Returns whether the disk lacks space or inodes. Creating a directory may succeed nevertheless.
    pub(super) fn is_disk_full(&self) -> bool {
        disk::is_full(&self.base)
    }

    /// Fails if another program has deleted or moved the directory. The item then runs again.
    pub(super) fn check_present(&self) -> Result<(), ItemFailure> {
        if self.directory.is_at(&self.path) {
            return Ok(());
        }
        self.unlock();
        if self.directory.is_at(&self.path) {
            return Ok(());
        }
        let path = self.path.display();
        let message = format!("the item's directory {path} was deleted: exclude it from cleanup jobs");
        Err(ItemFailure::new(Cause::WorkerLost, &message))
    }

    fn unlock(&self) {
        self.path.parent().into_iter().filter(|_| self.needs_unlocking).for_each(unlock);
    }

    /// Returns whether `out/` or the canary was deleted, even if it was created again.
    pub(super) fn was_cleaned(&self) -> bool {
        self.sentinels.iter().any(|file| !file.metadata().is_ok_and(|metadata| metadata.nlink() > 0))
    }

    /// Returns the path of an empty file beside the directory, which is older than the item's files.
    fn canary(&self) -> PathBuf {
        self.path.with_extension("canary")
    }

    /// Returns the path of the named pipe that is the standard input of a pooled process.
    pub(super) fn fifo(&self) -> PathBuf {
        self.path.with_extension("stdin")
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.unlock();
        let (supervisor, groups) = (self.supervisor.take(), std::mem::take(&mut self.groups));
        let (base, path, fifo, canary) = (self.base.clone(), self.path.clone(), self.fifo(), self.canary());
        let (share, directory) = (self.share.as_ref().map(Arc::downgrade), self.directory.clone());
        // This needs its own thread, because the runtime may be shutting down. The next start removes what
        // remains.
        let _ = std::thread::Builder::new().name("phalanx-cleanup".into()).spawn(move || {
            reap(supervisor, &path);
            groups.clear();
            let temporary = temporary::beside(&path);
            temporary::unlink(&temporary);
            let _ = share.and_then(|share| share.upgrade()).map(|share| share.unlink(&directory));
            let removed = [&fifo, &canary, &temporary, &path].map(|entry| base.remove(entry));
            if let Some(error) = removed.into_iter().find_map(Result::err) {
                tracing::warn!(directory = %path.display(), %error, "cannot remove an item's directory");
            }
        });
    }
}

/// Waits for a supervisor whose socket is closed. If it was killed or does not exit, kills the slot's
/// processes.
pub(super) fn reap(supervisor: Option<Child>, path: &Path) {
    if let Some(mut supervisor) = supervisor
        && !exits_cleanly(&mut supervisor)
    {
        let _ = supervisor.kill();
        orphans::kill([path]);
        let _ = supervisor.wait();
    }
}

fn exits_cleanly(supervisor: &mut Child) -> bool {
    for _ in 0..EXIT_CHECKS {
        match supervisor.try_wait() {
            Ok(None) => std::thread::sleep(EXIT_CHECK_INTERVAL),
            status => return status.is_ok_and(|status| status.is_some_and(|status| status.success())),
        }
    }
    false
}
