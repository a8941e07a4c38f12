//! Finds the user who has filled a worker's disk, so that the items of other users run again instead of failing.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::items::directory::Directory;
use crate::items::{SharedPaths, lock};

/// The disk usage up to which nobody is blamed for a full disk, unless that is over a twentieth of the disk.
pub(in crate::process) const SMALL_BYTES: u64 = 64 << 20;

/// The bytes that are charged for an inode, because a disk can run out of those too.
const INODE_BYTES: u64 = 4 << 10;

/// The accounts of all slots of a worker.
#[derive(Debug, Default)]
pub(in crate::process) struct DiskAccounts(Mutex<Vec<Weak<DiskAccount>>>);

/// The disk usage of one slot.
#[derive(Debug)]
pub(in crate::process) struct DiskAccount {
    all: Arc<DiskAccounts>,
    user: String,
    directory: Arc<Directory>,
    shared: SharedPaths,
    /// The size of the latest item's standard streams, which are outside the directory.
    pub(in crate::process) spooled: AtomicU64,
    /// Whether a write of the current item may have failed because of another user.
    pub(in crate::process) is_disturbed: AtomicBool,
}

impl DiskAccounts {
    pub(in crate::process) fn open(
        self: &Arc<Self>,
        user: String,
        directory: Arc<Directory>,
        shared: SharedPaths,
    ) -> Arc<DiskAccount> {
        let (spooled, is_disturbed) = Default::default();
        let account =
            Arc::new(DiskAccount { all: self.clone(), user, directory, shared, spooled, is_disturbed });
        let mut accounts = lock(&self.0);
        accounts.retain(|it| it.strong_count() > 0);
        accounts.push(Arc::downgrade(&account));
        account
    }
}

impl DiskAccount {
    fn measure(&self) -> u64 {
        let entries = Cell::new(0);
        let bytes = self.directory.usage(|path| {
            entries.set(entries.get() + 1);
            !self.shared.cover(path)
        });
        bytes.max(entries.get() * INODE_BYTES) + self.spooled.load(Ordering::Relaxed)
    }

    /// Returns whether this account's user takes the most space. If the disk `is_full`, marks the slots of all users
    /// but the largest as disturbed. Blocks.
    pub(in crate::process) fn assign_blame(&self, is_full: bool) -> bool {
        let accounts: Vec<_> = lock(&self.all.0).iter().filter_map(Weak::upgrade).collect();
        let mut totals = BTreeMap::<&str, u64>::new();
        for account in &accounts {
            *totals.entry(&account.user).or_default() += account.measure();
        }
        let size = rustix::fs::fstatvfs(&self.directory.0)
            .map_or(u64::MAX, |it| it.f_blocks.saturating_mul(it.f_frsize));
        let large = totals.into_iter().filter(|(_, bytes)| *bytes > SMALL_BYTES.min(size / 20));
        let Some((largest, _)) = large.max_by_key(|(_, bytes)| *bytes) else { return false };
        for account in accounts.iter().filter(|it| is_full && it.user != largest) {
            account.is_disturbed.store(true, Ordering::SeqCst);
        }
        largest == self.user
    }
}

/// Returns whether a disk lacks inodes, or has less than [`SMALL_BYTES`] and a twentieth of its size free.
pub(in crate::process) fn is_full(directory: &Directory) -> bool {
    // Some file systems report no sizes, or no inodes.
    rustix::fs::fstatvfs(&directory.0).is_ok_and(|disk| {
        let is_low = disk.f_bavail.saturating_mul(disk.f_frsize) < SMALL_BYTES;
        (is_low && disk.f_bavail < disk.f_blocks / 20) || (disk.f_files > 0 && disk.f_favail == 0)
    })
}
