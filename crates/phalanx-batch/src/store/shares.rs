//! Divides a control node's space for files among the users. Each must leave an eighth of their own usage free, so the
//! largest user is held back first, and one user alone can take eight ninths.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_jobs::items::BatchId;
use phalanx_node::Store;
use phalanx_node::internal::ServiceFiles;
use tokio::sync::watch;

use crate::compat::FULL;
use crate::model::entry::Entry;

/// The free space above which no user is held back.
pub(super) const AMPLE_BYTES: u64 = 4 << 30;

/// The number of users that the metrics name, and the name for the rest, for artifacts and for the result cache.
const USERS_MAX: usize = 10;
const OTHER: &str = "(other)";

/// The batches, which only a control node knows.
pub(super) type Entries = Arc<OnceLock<watch::Receiver<SortedMap<BatchId, Entry>>>>;

/// The sizes of the holders that were not used since they were measured. The disk's task and the metrics share them.
#[derive(Clone, Default)]
pub(super) struct HolderSizes(Arc<Mutex<SortedMap<BatchId, u64>>>);

impl HolderSizes {
    fn lock(&self) -> MutexGuard<'_, SortedMap<BatchId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Must be called after a holder's files may have changed.
    pub(super) fn forget(&self, holder: BatchId) {
        self.lock().remove(&holder);
    }
}

/// The disk space of each user's holders. The methods block.
pub(super) struct Shares {
    files: [ServiceFiles; 3],
    entries: Entries,
    sizes: HolderSizes,
}

/// The usage of the largest users, and the space for all files.
#[derive(Clone, Default)]
pub(super) struct Summary {
    pub(super) users: SortedMap<String, u64>,
    pub(super) capacity: u64,
}

impl Shares {
    pub(super) fn new(store: &Arc<dyn Store>, entries: Entries, sizes: HolderSizes) -> Self {
        let files = ["chunks", "packs", "salvaged"].map(|name| ServiceFiles::new(store.clone(), name));
        Self { files, entries, sizes }
    }

    pub(super) fn size(&self, holder: BatchId) -> u64 {
        let measure = || self.files.iter().filter_map(|files| files.allocated(holder.0)).sum();
        // The lock is held during the measurement, so that a concurrent write cannot be missed.
        *self.sizes.lock().entry(holder).or_insert_with(measure)
    }

    fn owners(&self) -> SortedMap<BatchId, String> {
        let owner = |(id, it): (&BatchId, &Entry)| (it.header.spec.group_id(*id), it.header.owner.clone());
        self.entries.get().map(|entries| entries.borrow().iter().map(owner).collect()).unwrap_or_default()
    }

    /// Checks a write to `holder` that would leave `free` bytes for files.
    pub(super) fn check(&self, holder: BatchId, free: u64) -> Result<(), String> {
        let owners = self.owners();
        let Some(user) = owners.get(&holder) else { return Ok(()) };
        let used: u64 = owners.iter().filter(|it| it.1 == user).map(|(id, _)| self.size(*id)).sum();
        match free >= used / 8 {
            true => Ok(()),
            false => Err(format!("{FULL} for {user}, whose batches take {} MiB", used >> 20)),
        }
    }

    /// Returns `None` if the disk cannot be measured.
    pub(super) fn summary(self) -> Option<Summary> {
        let (owners, mut all) = (self.owners(), SortedMap::<&str, u64>::new());
        for holder in self.files[0].list().ok()?.into_iter().map(BatchId) {
            *all.entry(owners.get(&holder).map_or(OTHER, String::as_str)).or_default() += self.size(holder);
        }
        let (available, total) = self.files[0].space()?;
        let capacity = all.values().sum::<u64>() + available.saturating_sub(self.files[0].headroom(total));
        let (mut all, mut users) = (Vec::from_iter(all), SortedMap::new());
        all.shared_sort_by_key(|(_, bytes)| Reverse(*bytes));
        for (rank, (user, bytes)) in all.into_iter().enumerate() {
            *users.entry(if rank < USERS_MAX { user } else { OTHER }.to_owned()).or_default() += bytes;
        }
        Some(Summary { users, capacity })
    }
}
