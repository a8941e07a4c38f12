//! Waiting for cluster conditions, either inline or in the background.

use std::time::{Duration, Instant};

use super::{Demo, millis, now};
use crate::AnyError;
use crate::cluster::{Awaited, PATIENCE, Watch};

/// The maximum number of background watches, which bounds memory when a key is held down.
const WATCHES_MAX: usize = 100;

impl Demo {
    /// Runs the event loop until `condition` holds. Returns the milliseconds from `since` until then, or
    /// `None` on timeout.
    pub(crate) async fn wait(&mut self, awaited: &Awaited, since: Instant) -> Result<Option<u64>, AnyError> {
        let until = now() + PATIENCE;
        loop {
            if let Some(at) = awaited.holds(&self.board, since, now()) {
                return Ok(Some(self.came_true(awaited, at - since)));
            }
            if now() >= until {
                self.complain(&awaited.missed());
                return Ok(None);
            }
            self.step().await?;
        }
    }

    /// Watches `condition` in the background, and logs when it holds or times out.
    pub(crate) fn watch(&mut self, awaited: Awaited) {
        if self.watches.len() < WATCHES_MAX {
            self.watches.push(Watch { awaited, since: now(), until: now() + PATIENCE });
        }
    }

    pub(super) fn look_after_watches(&mut self) {
        for watch in std::mem::take(&mut self.watches) {
            if let Some(at) = watch.awaited.holds(&self.board, watch.since, now()) {
                self.came_true(&watch.awaited, at - watch.since);
            } else if now() >= watch.until {
                self.complain(&watch.awaited.missed());
            } else {
                self.watches.push(watch);
            }
        }
    }

    fn came_true(&mut self, awaited: &Awaited, after: Duration) -> u64 {
        let after_ms = millis(after);
        self.check(&awaited.done(after_ms));
        match awaited {
            Awaited::NotConnected(worker) => self.node_lost(worker),
            Awaited::Balanced => {
                if let Some(change) = self.changes.finish(self.elapsed(), &self.board)
                    && let (Some(workers), Some(partitions)) = (change.workers, change.partitions)
                {
                    self.check(&format!(
                        "workers moved: {} (minimum {}); partitions moved: {} (minimum {})",
                        workers.moved, workers.ideal, partitions.partitions, partitions.ideal
                    ));
                }
            }
            _ => {}
        }
        after_ms
    }
}
