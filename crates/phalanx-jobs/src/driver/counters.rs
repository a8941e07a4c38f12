//! The counters of a control node's callers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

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

    /// Copies these counters into the node's metrics.
    pub(super) fn report(&self, counts: &mut ControlCounts) {
        counts.repeats = self.retries.load(Ordering::Relaxed);
        counts.failures = REASONS.iter().map(|reason| (*reason, 0)).collect();
        counts.failures.extend(&*self.failures.lock().unwrap_or_else(PoisonError::into_inner));
    }
}
