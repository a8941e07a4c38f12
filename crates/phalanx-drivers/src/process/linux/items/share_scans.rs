//! Lets consecutive short items of a slot share one scan of its shared files.
//!
//! No result is reported before a scan that began after its program had exited. If that scan finds a change, any of its
//! items may have caused it, so they all run again.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_jobs::items::{Cause, ItemFailure};
use tokio::time::{Instant, sleep};

use crate::items::directory::Directory;
use crate::items::{Share, lock};

/// The number of shared entries from which a scan costs more than a short program.
const ENTRIES_MIN: usize = 256;

/// A program gets its own scan if it has run this many times as long as one takes.
const RUN_TIME_FACTOR: u32 = 4;

/// The time after which a result waits for no further item.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) type DeferredScan = BoxFuture<'static, Result<(), ItemFailure>>;

#[derive(Default)]
struct State {
    /// The number of items that have ended in the slot, and the number of those that a scan has cleared.
    exits: u64,
    cleared: u64,
    /// The duration of the last scan.
    cost: Duration,
    failure: Option<ItemFailure>,
}

#[derive(Default)]
pub(super) struct ShareScans {
    state: Mutex<State>,
    turn: tokio::sync::Mutex<()>,
}

impl ShareScans {
    pub(super) fn has_failed(&self) -> bool {
        lock(&self.state).failure.is_some()
    }

    /// Returns the number of the item that has just ended, and whether all earlier ones are cleared.
    fn count_exit(&self) -> (u64, bool) {
        let mut state = lock(&self.state);
        state.exits += 1;
        (state.exits, state.cleared + 1 == state.exits)
    }

    /// Checks the shared files for the item that has just ended.
    pub(super) async fn check_now(
        &self,
        share: &Arc<Share>,
        slot: &Arc<Directory>,
    ) -> Result<(), ItemFailure> {
        let (item, is_alone) = self.count_exit();
        let checked = self.clear(item, share, slot).await;
        if is_alone { checked } else { checked.map_err(without_blame) }
    }

    /// Like [`check_now`](Self::check_now), but waits while further items end. Returns `None` if that would gain little.
    pub(super) fn defer(
        self: &Arc<Self>,
        share: &Arc<Share>,
        slot: &Arc<Directory>,
        run_time: Duration,
    ) -> Option<DeferredScan> {
        let cost = lock(&self.state).cost;
        if share.entries() < ENTRIES_MIN || run_time >= RUN_TIME_FACTOR * cost {
            return None;
        }

        let (item, _) = self.count_exit();
        let scans = self.clone();
        let share = share.clone();
        let slot = slot.clone();
        Some(Box::pin(async move {
            scans.wait_for_pause(item, WAIT_MAX.min(cost + 2 * run_time)).await;
            scans.clear(item, &share, &slot).await.map_err(without_blame)
        }))
    }

    /// Waits until no item has ended for the time `pause`, or another item's scan has cleared this one.
    async fn wait_for_pause(&self, item: u64, pause: Duration) {
        let deadline = Instant::now() + WAIT_MAX;
        let mut exits = item;
        while Instant::now() < deadline {
            sleep(pause).await;
            let state = lock(&self.state);
            if std::mem::replace(&mut exits, state.exits) == state.exits || state.cleared >= item {
                return;
            }
        }
    }

    async fn clear(&self, item: u64, share: &Arc<Share>, slot: &Arc<Directory>) -> Result<(), ItemFailure> {
        let _turn = self.turn.lock().await;
        let covered = match &*lock(&self.state) {
            State { cleared, .. } if *cleared >= item => return Ok(()),
            State { failure: Some(failure), .. } => return Err(failure.clone()),
            State { exits, .. } => *exits,
        };

        let started = Instant::now();
        let checked = share.check(Some(slot.clone())).await;

        let mut state = lock(&self.state);
        state.cost = started.elapsed();
        match &checked {
            Ok(()) => state.cleared = covered,
            Err(failure) => state.failure = Some(failure.clone()),
        }
        checked
    }
}

/// Makes an attempt that may be innocent run again, as after the loss of a worker.
fn without_blame(failure: ItemFailure) -> ItemFailure {
    if failure.cause == Cause::Aborted {
        ItemFailure { cause: Cause::WorkerLost, ..failure }
    } else {
        failure
    }
}
