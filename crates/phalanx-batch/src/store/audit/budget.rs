//! The rate limit of the audit. Each step is followed by a rest in proportion to its duration, so the audit takes the
//! same small share of a slow disk or a busy processor as of a fast one.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The audit works for one part in this many.
const DUTY_DIVISOR: u32 = 80;

/// The most that one step is charged. A longer step has mostly waited for a node.
const CHARGE_MAX: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Budget {
    /// The end of the rest that the steps so far have earned.
    rested_at: watch::Sender<Option<Instant>>,
}

impl Budget {
    /// Waits until at most `burst` of earlier work still lacks its rest.
    pub(super) async fn wait(&self, burst: Duration) {
        let rest = self.rested_at.borrow().map_or(Duration::ZERO, |end| end - Instant::now());
        sleep(rest.saturating_sub(burst * DUTY_DIVISOR)).await;
    }

    pub(super) async fn charge<T>(&self, step: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let outcome = step.await;

        let cost = started.elapsed().min(CHARGE_MAX) * DUTY_DIVISOR;
        self.rested_at.send_modify(|end| *end = Some(end.map_or(started, |end| end.max(started)) + cost));
        outcome
    }
}
