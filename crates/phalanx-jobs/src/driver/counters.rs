//! Collection of a control node's metrics, and the counters of its callers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::control::ControlService;
use super::shard;
use crate::attempts::Next;
use crate::counts::{ControlCounts, REASONS, reason_label};
use crate::outcome::Outcome;

/// The failure and retry counts of the calls made on a node. A call that succeeds on its first attempt
/// updates nothing.
#[derive(Debug, Default)]
pub(super) struct CallerCounts {
    failures: Mutex<BTreeMap<&'static str, u64>>,
    retries: AtomicU64,
}

impl CallerCounts {
    /// Counts the decision taken after an attempt of a call: either a retry or the call's final outcome.
    pub(super) fn record(&self, next: &Next) {
        match next {
            Next::Finish(outcome) => self.record_outcome(outcome),
            Next::Retry { .. } | Next::RetryWithNewId => {
                self.retries.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Records a call's final outcome.
    pub(super) fn record_outcome(&self, outcome: &Outcome) {
        if let Outcome::NotExecuted(reason) | Outcome::Unknown(reason) = outcome {
            let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
            *failures.entry(reason_label(reason)).or_default() += 1;
        }
    }
}

impl ControlService {
    /// Returns this node's counters since it started, and its current gauges. Cancellation safe.
    pub async fn counts(&self) -> ControlCounts {
        let requests = self.0.local.shards().map(|shard| async move {
            let (reply, response) = oneshot::channel();
            shard.send(shard::Input::Counts(reply)).await.ok()?;
            response.await.ok()
        });
        let mut counts = ControlCounts::default();
        join_all(requests).await.into_iter().flatten().for_each(|shard| counts.add(shard));
        counts.lookups = self.locations_asked();
        counts.repeats = self.0.callers.retries.load(Ordering::Relaxed);
        counts.failures = REASONS.iter().map(|reason| (*reason, 0)).collect();
        counts.failures.extend(&*self.0.callers.failures.lock().unwrap_or_else(PoisonError::into_inner));
        counts
    }
}
