//! The clock by which a worker expires data.
//!
//! A worker whose clock runs ahead would delete data that a set still retains. Data therefore expires only
//! when a control node's clock agrees. The worker learns that time from the requests for replica states,
//! which a control node sends every few seconds.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Clock;

pub(crate) struct ExpiryClock {
    own: Clock,
    /// The wall-clock time that a control node sent with its last request for replica states, in
    /// milliseconds. It is 0 before the first request.
    reported_ms: AtomicU64,
}

impl ExpiryClock {
    pub(super) fn new(own: Clock) -> Self {
        Self { own, reported_ms: AtomicU64::new(0) }
    }

    pub(crate) fn report(&self, now_ms: u64) {
        self.reported_ms.store(now_ms, Ordering::SeqCst);
    }

    /// Returns the time by the worker's own clock, which is also the clock behind file timestamps.
    pub(super) fn own_ms(&self) -> u64 {
        (self.own)()
    }

    /// Returns the earlier of this worker's own time and the time that a control node has reported, in
    /// milliseconds. Until a control node reports its time, this is 0, so nothing expires.
    pub(crate) fn agreed_ms(&self) -> u64 {
        self.own_ms().min(self.reported_ms.load(Ordering::SeqCst))
    }
}
