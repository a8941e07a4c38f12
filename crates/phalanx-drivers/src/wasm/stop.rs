//! The flag that stops a running guest from outside. The guest checks it on each tick.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

const RUNNING: u8 = 0;
const STOPPED: u8 = 1;
const TIMED_OUT: u8 = 2;

/// The reason why a guest is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    /// No caller is waiting for the guest any more.
    Stopped,
    /// The task's total time limit has expired.
    TimedOut,
}

/// The flag that stops a running WebAssembly guest, as seen by the guest, which checks it on each tick.
#[derive(Debug, Clone, Default)]
pub(super) struct Stop(Arc<AtomicU8>);

impl Stop {
    pub(super) fn reason(&self) -> Option<StopReason> {
        match self.0.load(Ordering::Relaxed) {
            RUNNING => None,
            STOPPED => Some(StopReason::Stopped),
            _ => Some(StopReason::TimedOut),
        }
    }
}

/// A guard held by the caller that waits for a guest. Dropping it stops the guest.
#[derive(Debug, Default)]
pub(super) struct StopGuard(Stop);

impl StopGuard {
    pub(super) fn stop(&self) -> Stop {
        self.0.clone()
    }

    /// Stops the guest because its task's total time limit has expired.
    pub(super) fn time_out(&self) {
        self.0.0.store(TIMED_OUT, Ordering::Relaxed);
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        // Keep a reason that was set earlier.
        let _ = self.0.0.compare_exchange(RUNNING, STOPPED, Ordering::Relaxed, Ordering::Relaxed);
    }
}
