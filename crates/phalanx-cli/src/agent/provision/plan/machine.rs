//! The lifecycle of one provisioned machine.

use std::time::{Duration, Instant};

/// The initial backoff after a failure. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// `start` has run, and the worker has not connected yet.
    Starting { since: Instant },
    /// The worker takes tasks.
    Serving { idle_since: Option<Instant> },
    /// The worker is being drained, and its machine will be stopped afterwards.
    Draining,
    /// The worker has disconnected, or never connected. The machine may still exist.
    Lost { stop_at: Instant },
    /// `stop` has succeeded. The machine is tracked for a while longer, because its worker may linger in the
    /// cluster's node lists.
    Stopped { since: Instant, is_connected: bool },
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) state: State,
    /// Whether the machine's disk may hold replicas.
    pub(super) has_data: bool,
    /// Whether an operator has run `node forget` on the worker since it was last connected.
    pub(super) is_forgotten: bool,
    /// Whether an operator has made the worker refuse new tasks.
    pub(super) is_cordoned: bool,
    /// Whether the worker's last drain was postponed because its replicas could not move.
    pub(super) is_pinned: bool,
    /// Delays the next attempt to drain or stop the machine.
    pub(super) backoff: Backoff,
    /// The reason why the machine could not be stopped.
    pub(super) error: Option<String>,
}

impl Machine {
    pub(super) fn new(state: State, has_data: bool) -> Self {
        Self {
            state,
            has_data,
            is_forgotten: false,
            is_cordoned: false,
            is_pinned: false,
            backoff: Backoff::default(),
            error: None,
        }
    }

    pub(super) fn idle_since(&self) -> Option<Instant> {
        match self.state {
            State::Serving { idle_since } => idle_since,
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    pub(super) fn fail(&mut self, now: Instant) {
        self.wait_until(now + BACKOFF_MIN.saturating_mul(1 << self.failures.min(10)).min(BACKOFF_MAX));
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) fn wait_until(&mut self, until: Instant) {
        self.until = Some(until);
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| until <= now)
    }
}
