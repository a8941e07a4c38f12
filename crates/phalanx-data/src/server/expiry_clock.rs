//! The time by which a worker expires data.
//!
//! A clock that runs ahead would delete what a set still keeps. Data therefore expires only when a second clock agrees: that of the
//! control node that last asked for the replica states, which it does every few seconds.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Clock;

pub(crate) struct ExpiryClock {
    own: Clock,
    /// The time in the last such request; 0 before the first one.
    reported_ms: AtomicU64,
}

impl ExpiryClock {
    pub(super) fn new(own: Clock) -> Self {
        Self { own, reported_ms: AtomicU64::new(0) }
    }

    pub(crate) fn report(&self, now_ms: u64) {
        self.reported_ms.store(now_ms, Ordering::SeqCst);
    }

    /// The worker's own time, which the file system uses too.
    pub(super) fn own_ms(&self) -> u64 {
        (self.own)()
    }

    /// A time that both clocks have reached; 0, at which nothing has expired, while there is no second clock.
    pub(crate) fn agreed_ms(&self) -> u64 {
        self.own_ms().min(self.reported_ms.load(Ordering::SeqCst))
    }
}
