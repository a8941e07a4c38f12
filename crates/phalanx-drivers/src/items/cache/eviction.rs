//! Bounds the cache, and frees its disk space for items.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_base::sorted::SharedSort;

use super::{BLOCK_BYTES, Cache, Index, Key, Lease};
use crate::items::{blocking, lock, wall_clock};

/// How long an unused blob is kept, and the time between two checks.
const RETENTION: Duration = Duration::from_secs(24 * 3_600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The limit on the number of unused blobs, each of which takes about 150 bytes of memory.
const UNUSED_MAX: usize = 250_000;

/// The free space that unused blobs, and the blobs of running batches, leave on a large disk.
const UNUSED_RESERVE_BYTES: u64 = 2 << 30;
const RESERVE_BYTES: u64 = 128 << 20;

/// The total size of the small files that share one measurement of the free space.
const ALLOWANCE_BYTES: u64 = 1 << 20;

/// The size of a disk, and the bytes and inodes that remain after a planned write.
#[derive(Clone, Copy)]
struct Space {
    total: u64,
    free: i128,
    /// The number of inodes to free, so that a tenth is available.
    missing_inodes: u64,
}

impl Space {
    /// Returns whether a blob has to make way for items.
    fn is_low(self, is_used: bool) -> bool {
        let reserve = if is_used {
            RESERVE_BYTES.min(self.total / 10)
        } else {
            UNUSED_RESERVE_BYTES.min(self.total / 4)
        };
        self.free < reserve.into() || self.missing_inodes > 0
    }
}

impl Index {
    /// Returns the blobs to evict: first the unused ones, and among equals the least recently used.
    fn victims(&mut self, mut space: Space, now: u64) -> Vec<Key> {
        let (mut candidates, mut bytes, mut count) = (Vec::new(), 0, 0);
        for (key, entry) in &mut self.entries {
            let (is_pinned, is_used) =
                (entry.holders.pin.strong_count() > 0, entry.holders.lease.strong_count() > 0);
            if is_pinned || is_used {
                entry.used = now;
            } else {
                (bytes, count) = (bytes + entry.bytes, count + 1);
            }
            if !is_pinned && (!is_used || space.is_low(true)) {
                // A blob that exceeds the limit by itself must not displace all others first.
                candidates.push((is_used, entry.bytes <= space.total / 10, entry.used, entry.bytes, key));
            }
        }
        candidates.shared_sort();
        let mut victims = Vec::new();
        for (is_used, _, used, size, key) in candidates {
            let is_excess =
                bytes > space.total / 10 || count > UNUSED_MAX || now.abs_diff(used) > RETENTION.as_secs();
            if is_excess || space.is_low(is_used) {
                (bytes, count) = (bytes.saturating_sub(size), count.saturating_sub(1));
                space.free += i128::from(size);
                space.missing_inodes = space.missing_inodes.saturating_sub(1);
                victims.push(*key);
            }
        }
        self.added = 0;
        victims
    }
}

impl Cache {
    fn space_after(&self, bytes: u64) -> Option<Space> {
        let disk = rustix::fs::fstatvfs(&self.root()?.top.0).ok()?;
        // Some file systems report no sizes.
        let [total, free] = [disk.f_blocks, disk.f_bavail]
            .map(|blocks| if disk.f_blocks == 0 { 10 << 30 } else { blocks.saturating_mul(disk.f_frsize) });
        let missing_inodes = (disk.f_files / 10).min(UNUSED_MAX as u64).saturating_sub(disk.f_favail);
        Some(Space { total, free: i128::from(free) - i128::from(bytes), missing_inodes })
    }

    /// Evicts blobs before `bytes` are written. Returns whether that write leaves enough space for items. Blocks.
    pub(crate) fn make_space(self: &Arc<Self>, bytes: u64) -> bool {
        let added = {
            let mut index = lock(&self.index);
            if let Some(rest) = index.allowance.checked_sub(bytes.max(BLOCK_BYTES)).filter(|_| bytes > 0) {
                index.allowance = rest;
                return true;
            }
            index.added
        };
        let Some(mut space) = self.space_after(bytes) else { return true };
        if space.is_low(false) || added > space.total / 100 {
            self.evict(bytes + ALLOWANCE_BYTES);
            space = self.space_after(bytes).unwrap_or(space);
        }
        lock(&self.index).allowance = ALLOWANCE_BYTES;
        !space.is_low(true)
    }

    /// Returns whether any blob was evicted.
    fn evict(self: &Arc<Self>, bytes: u64) -> bool {
        let _evicting = lock(&self.evicting);
        self.shares.wait_for_removals();
        let Some(space) = self.space_after(bytes) else { return false };
        let victims = lock(&self.index).victims(space, wall_clock().as_secs());
        for key in &victims {
            let mut index = lock(&self.index);
            if index.entries.get(key).is_some_and(|entry| entry.holders.pin.strong_count() == 0) {
                let claim = self.claim(&mut index, *key);
                drop(index);
                drop(claim);
            }
        }
        !victims.is_empty()
    }

    /// Empties the cache for a batch that has run out of space. Returns whether another attempt has more space, which
    /// is true at most once for a batch.
    pub(crate) async fn yield_to(self: &Arc<Self>, lease: &Lease) -> bool {
        let (cache, was_tight) = (self.clone(), lease.is_tight.swap(true, Ordering::Relaxed));
        blocking(move || Ok(cache.evict(u64::MAX))).await == Ok(true) && !was_tight
    }

    /// Starts a thread that enforces the limits while no item runs.
    pub(super) fn start_expiry(self: &Arc<Self>) {
        let cache = Arc::downgrade(self);
        let _ = std::thread::Builder::new().name("phalanx-cache".into()).spawn(move || {
            loop {
                std::thread::sleep(EXPIRY_INTERVAL);
                let Some(cache) = cache.upgrade() else { return };
                cache.evict(0);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Entry, Holders};
    use super::*;

    #[test]
    fn unused_blobs_are_evicted_first_and_pinned_ones_never() {
        let (lease, pin, mut index) = (Arc::default(), Arc::default(), Index::default());
        let leased = Holders { lease: Arc::downgrade(&lease), ..Holders::default() };
        let pinned = Holders { pin: Arc::downgrade(&pin), ..Holders::default() };
        for (used, holders) in (0..).zip([pinned, leased, Holders::default(), Holders::default()]) {
            index
                .entries
                .insert(Key::new("", used, [0; 32]), Entry { generation: 0, bytes: 50, used, holders });
        }
        for (total, free, missing_inodes, now, expected) in [
            (1_000, 800, 0, 9, &[][..]),
            (999, 800, 0, 9, &[2]),
            (1_000, 800, 1, 9, &[2]),
            (1_000, 800, 0, RETENTION.as_secs() + 9, &[2, 3]),
            (1_000, 50, 0, 9, &[2, 3]),
            (1_000, -500, 0, 9, &[2, 3, 1]),
        ] {
            let victims = index.victims(Space { total, free, missing_inodes }, now);
            assert_eq!(
                victims.iter().map(|key| key.len).collect::<Vec<_>>(),
                expected,
                "{total} {free} {now}"
            );
        }
    }
}
