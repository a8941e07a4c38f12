//! Divides the disk of a control node's data directory among the cluster state, the files of batches and the reserve.
//!
//! As the disk fills, files are refused first, and then the growth of the state. Elections and deletions use the reserve.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::Spawn;
use phalanx_consensus::internal::{Allowance, Consensus, DEFAULT_QUOTA, LOG_BYTES};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::reserve::Reserve;
use super::service_files::{allocated, file_system};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const RESERVE_BYTES_MAX: u64 = 32 << 20;
const LOG_BYTES_MIN: u64 = 256 << 10;

/// The most space that files leave free.
const HEADROOM_BYTES_MAX: u64 = 1 << 30;

/// Returns the space that files must leave free on a disk of `total` bytes. `state` is the space that the node's replica
/// occupies, if it has one. A replica at its default quota takes about three tenths, with its log.
pub(super) fn headroom(total: u64, state: Option<u64>) -> u64 {
    let growth = state.map_or(0, |state| (total / 10 * 3).saturating_sub(state));
    growth.max(total / 10).min(HEADROOM_BYTES_MAX)
}

/// Returns the lower bound of the default quota for a state of `bytes` that an earlier release has written. Blocks.
///
/// Version 0.1.13 allowed [`DEFAULT_QUOTA`] on any disk. Batches may take only half of the quota, so a state above a
/// sixteenth of the disk may already be refusing them. Such a state gets the space to double its batches.
pub(crate) fn quota_floor(state_path: &Path, bytes: u64) -> Option<u64> {
    let (_, total) = file_system(state_path.parent()?)?;
    Some(if bytes > total / 16 { bytes.saturating_mul(4) } else { 0 })
}

/// A measurement of the disk, in bytes.
#[derive(Clone, Copy)]
struct Budget {
    total: u64,
    /// The available space and the reserve.
    unused: u64,
    state: u64,
}

impl Budget {
    fn full_reserve(self) -> u64 {
        (self.total / 32).min(RESERVE_BYTES_MAX)
    }

    /// Returns the size to which the reserve may grow. As much again stays available for files that cannot use it.
    fn reserve(self) -> u64 {
        self.unused.saturating_sub(self.full_reserve()).min(self.full_reserve())
    }

    fn allowance(self, quota: Option<u64>, floor: u64) -> Allowance {
        let is_full = self.reserve() < self.full_reserve();
        // The database rarely shrinks, but reuses the pages of deleted keys. The estimate is rounded, because each
        // change is announced, and is dropped once half of the reserve is gone.
        let fitting = if self.unused < self.full_reserve() / 2 { 0 } else { (self.state / 4) >> 20 << 20 };
        Allowance {
            quota: quota.unwrap_or(DEFAULT_QUOTA.min(floor.max(self.total / 8))),
            log_bytes: match is_full {
                true => LOG_BYTES_MIN.min(self.full_reserve() / 32),
                false => (self.total / 128).clamp(LOG_BYTES_MIN, LOG_BYTES),
            },
            checkpoint_bytes: self.full_reserve() / 8,
            cap: is_full.then_some(fitting),
        }
    }

    /// Measures the disk, and refills the reserve. Blocks.
    fn measure(state_path: &Path) -> Option<Self> {
        let reserve = Reserve::new(state_path);
        let (reserved, (available, total)) = (reserve.bytes(), file_system(state_path.parent()?)?);
        let budget = Self {
            total,
            unused: available.saturating_add(reserved),
            state: allocated(state_path).unwrap_or(0),
        };
        if budget.reserve() > reserved
            && let Err(error) = reserve.grow_to(budget.reserve())
        {
            tracing::debug!(%error, "cannot refill the disk reserve");
        }
        Some(budget)
    }
}

/// Keeps the reserve and the replica's allowance up to date. `quota` is the configured one, and `floor` is the lower
/// bound of the default.
pub(crate) async fn follow_disk(
    state_path: PathBuf,
    quota: Option<u64>,
    mut floor: watch::Receiver<u64>,
    state: Consensus,
    spawn: Arc<dyn Spawn>,
) {
    loop {
        let (path, (sender, measured)) = (state_path.clone(), oneshot::channel());
        spawn.spawn_brief(Box::new(move || _ = sender.send(Budget::measure(&path))));
        if let Ok(Some(budget)) = measured.await {
            let allowance = budget.allowance(quota, *floor.borrow_and_update());
            match (state.allowance().cap, allowance.cap) {
                (None, Some(_)) => tracing::warn!(
                    "the disk of the data directory is full, except for a reserve for elections and deletions; free space"
                ),
                (Some(_), None) => tracing::info!("the disk of the data directory has space again"),
                _ => {}
            }
            state.set_allowance(allowance);
        }
        // On a full disk, the writes of a whole interval could exhaust the reserve.
        tokio::select! {
            biased;
            Ok(()) = floor.changed() => {}
            _ = timeout(MEASURE_INTERVAL, state.checkpointed()) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_stop_before_the_state_and_the_state_before_the_reserve() {
        for total in [16 << 20, 256 << 20, 20 << 30, 4 << 40] {
            for state in [0, total / 2] {
                let budget = Budget { total, unused: headroom(total, Some(state)), state };
                assert_eq!(budget.allowance(None, 0).cap, None);
                let cap = |unused| Budget { unused, ..budget }.allowance(Some(u64::MAX), 0).cap;
                assert_eq!((cap(budget.full_reserve()), cap(0)), (Some(state / 4), Some(0)));
            }
        }
    }

    #[test]
    fn only_the_default_quota_depends_on_the_disk() {
        let quota = |total, quota| Budget { total, unused: total, state: 0 }.allowance(quota, 0).quota;
        assert_eq!([quota(256 << 20, None), quota(1 << 40, None)], [32 << 20, DEFAULT_QUOTA]);
        assert_eq!(quota(256 << 20, Some(1 << 30)), 1 << 30);
    }
}
