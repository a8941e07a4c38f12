//! Waiting for cluster conditions, either inline or in the background.

use std::time::{Duration, Instant};

use super::{Demo, millis, now};
use crate::AnyError;
use crate::cluster::{Condition, WAIT_TIMEOUT, Watch};

/// The maximum number of background watches, which bounds memory when a key is held down.
const WATCHES_MAX: usize = 100;

impl Demo {
    /// Runs the event loop until `condition` holds. Returns the milliseconds from `since` until then, or
    /// `None` on timeout.
    pub(crate) async fn wait(
        &mut self,
        condition: &Condition,
        since: Instant,
    ) -> Result<Option<u64>, AnyError> {
        let until = now() + WAIT_TIMEOUT;
        loop {
            if let Some(at) = condition.holds(&self.cluster, since, now()) {
                return Ok(Some(self.condition_met(condition, at - since)));
            }
            if now() >= until {
                self.log_error(&condition.timeout_message());
                return Ok(None);
            }
            self.step().await?;
        }
    }

    /// Watches `condition` in the background, and logs when it holds or times out.
    pub(crate) fn watch(&mut self, condition: Condition) {
        if self.watches.len() < WATCHES_MAX {
            self.watches.push(Watch { condition, since: now(), deadline: now() + WAIT_TIMEOUT });
        }
    }

    pub(super) fn poll_watches(&mut self) {
        for watch in std::mem::take(&mut self.watches) {
            if let Some(at) = watch.condition.holds(&self.cluster, watch.since, now()) {
                self.condition_met(&watch.condition, at - watch.since);
            } else if now() >= watch.deadline {
                self.log_error(&watch.condition.timeout_message());
            } else {
                self.watches.push(watch);
            }
        }
    }

    fn condition_met(&mut self, condition: &Condition, after: Duration) -> u64 {
        let after_ms = millis(after);
        self.log_success(&condition.success_message(after_ms));
        match condition {
            Condition::NotConnected(worker) => self.node_lost(worker),
            Condition::Balanced => {
                if let Some(change) = self.changes.finish(self.elapsed(), &self.cluster)
                    && let (Some(workers), Some(partitions)) = (change.workers, change.partitions)
                {
                    self.log_success(&format!(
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
