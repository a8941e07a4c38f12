//! Finds the user who has filled a worker's disk, so that the items of other users run again instead of failing.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::{fmt, fs, io};

use phalanx_base::sorted::SortedMap;
use rustix::fs::{FallocateFlags, fallocate};

use super::{HOMES, home};
use crate::items::directory::Directory;
use crate::items::{SharedPaths, lock};

/// The disk usage up to which nobody is blamed for a full disk, unless that is over a twentieth of the disk.
pub(in crate::process) const SMALL_BYTES: u64 = 64 << 20;

/// The bytes that are charged for an inode, because a disk can run out of those too.
const INODE_BYTES: u64 = 4 << 10;

/// The size of the reserve, and the part of it that one task gets for its log and its directories.
const RESERVE_BYTES: u64 = 1 << 20;
const RESERVE_STEP_BYTES: u64 = 128 << 10;

/// The accounts of all slots and tasks of a worker.
#[derive(Debug, Default)]
pub(in crate::process) struct DiskAccounts(Mutex<Vec<Weak<DiskAccount>>>);

/// The disk usage of a slot, or of a directory that is removed with its task.
#[derive(Debug)]
pub(in crate::process) struct DiskAccount {
    all: Arc<DiskAccounts>,
    root: PathBuf,
    user: String,
    directories: Vec<PathBuf>,
    shared: SharedPaths,
    /// The size of the latest item's standard streams, which are outside the directories.
    pub(in crate::process) spooled: AtomicU64,
    /// Whether a write of the current item may have failed because of another user.
    pub(in crate::process) is_disturbed: AtomicBool,
}

/// The user who takes the most space on a disk.
pub(in crate::process) struct LargestUser {
    name: String,
    home: PathBuf,
    bytes: u64,
    /// The user's largest directory.
    directory: PathBuf,
}

impl fmt::Display for LargestUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = match self.directory == self.home {
            true => "delete files, as that user with `phalanx exec` or on the machine, in",
            false => "stop the job, task or batch that writes to",
        };
        // The path comes last, because reasons are truncated.
        write!(f, "user {} takes {} MiB; {remedy} {}", self.name, self.bytes >> 20, self.directory.display())
    }
}

impl DiskAccounts {
    /// Charges `directories`, which are below the first root, to `user` until the account is dropped.
    pub(in crate::process) fn open(
        self: &Arc<Self>,
        root: PathBuf,
        user: String,
        directories: Vec<PathBuf>,
        shared: SharedPaths,
    ) -> Arc<DiskAccount> {
        let (all, (spooled, is_disturbed)) = (self.clone(), Default::default());
        let account = Arc::new(DiskAccount { all, root, user, directories, shared, spooled, is_disturbed });
        let mut accounts = lock(&self.0);
        accounts.retain(|it| it.strong_count() > 0);
        accounts.push(Arc::downgrade(&account));
        account
    }

    fn live(&self) -> Vec<Arc<DiskAccount>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).collect()
    }

    /// Measures all accounts, and the home directories, which outlive their tasks. Blocks.
    pub(in crate::process) fn largest_user(&self, root: &Path) -> Option<LargestUser> {
        self.largest_with(root, fs::read_dir(root.join(HOMES)).ok())
    }

    fn largest_with(&self, root: &Path, homes: Option<fs::ReadDir>) -> Option<LargestUser> {
        // A home directory identifies its user, but its name may be a hash.
        let mut users = SortedMap::<PathBuf, (String, Vec<(u64, PathBuf)>)>::new();
        for entry in homes.into_iter().flatten().flatten() {
            let sizes = vec![(measure(&entry.path(), &SharedPaths::default()), entry.path())];
            users.insert(entry.path(), (entry.file_name().to_string_lossy().into_owned(), sizes));
        }
        for account in self.live() {
            let (name, sizes) = users.entry(home(root, &account.user)).or_default();
            name.clone_from(&account.user);
            let mut spooled = account.spooled.load(Ordering::Relaxed);
            for path in &account.directories {
                sizes.push((measure(path, &account.shared) + std::mem::take(&mut spooled), path.clone()));
            }
        }
        let size = rustix::fs::statvfs(root).map_or(u64::MAX, |it| it.f_blocks.saturating_mul(it.f_frsize));
        let users = users.into_iter().filter_map(|(home, (name, sizes))| {
            let bytes = sizes.iter().map(|(bytes, _)| bytes).sum();
            Some(LargestUser { name, home, bytes, directory: sizes.into_iter().max()?.1 })
        });
        users.filter(|it| it.bytes > SMALL_BYTES.min(size / 20)).max_by_key(|it| it.bytes)
    }
}

fn measure(path: &Path, shared: &SharedPaths) -> u64 {
    let Ok(directory) = Directory::open(path) else { return 0 };
    let entries = Cell::new(0);
    let bytes = directory.usage(|path| {
        entries.set(entries.get() + 1);
        !shared.cover(path)
    });
    bytes.max(entries.get() * INODE_BYTES)
}

impl DiskAccount {
    /// Describes a disk that other work has filled. Blocks.
    pub(in crate::process) fn explain_shortage(&self) -> String {
        let largest = self.all.largest_user(&self.root).filter(|it| it.home != home(&self.root, &self.user));
        format!(
            "other work has filled the worker's disk{}",
            largest.map(|it| format!(": {it}")).unwrap_or_default()
        )
    }

    /// Returns whether this account's user takes the most space, both with and without the home directories, whose
    /// files may be old. If the disk `is_full`, marks the slots of all users who are not to blame as disturbed. Blocks.
    pub(in crate::process) fn assign_blame(&self, is_full: bool) -> bool {
        let Some(largest) = self.all.largest_user(&self.root) else { return false };
        let is_active = self.all.largest_with(&self.root, None).is_some_and(|it| it.name == largest.name);
        let is_to_blame = |account: &Self| is_active && account.user == largest.name;
        for account in self.all.live().iter().filter(|it| is_full && !is_to_blame(it)) {
            account.is_disturbed.store(true, Ordering::SeqCst);
        }
        is_to_blame(self)
    }
}

/// Keeps a file whose space lets a user start `rm` on a full disk. Only a task that `may_draw` shrinks the file.
pub(in crate::process) fn adjust_reserve(homes: &Directory, may_draw: bool) -> io::Result<()> {
    let file =
        crate::private::options().write(true).create(true).truncate(false).open(homes.entry(".reserve"))?;
    let length = file.metadata()?.len();
    if may_draw && homes.free_bytes()? < RESERVE_STEP_BYTES {
        file.set_len(length.saturating_sub(RESERVE_STEP_BYTES))?;
    } else if length < RESERVE_BYTES && !is_full(homes) {
        fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES)?;
    }
    Ok(())
}

/// Returns whether a disk lacks inodes, or has less than [`SMALL_BYTES`] and a twentieth of its size free.
pub(in crate::process) fn is_full(directory: &Directory) -> bool {
    // Some file systems report no sizes, or no inodes.
    rustix::fs::fstatvfs(&directory.0).is_ok_and(|disk| {
        let is_low = disk.f_bavail.saturating_mul(disk.f_frsize) < SMALL_BYTES;
        (is_low && disk.f_bavail < disk.f_blocks / 20) || (disk.f_files > 0 && disk.f_favail == 0)
    })
}
