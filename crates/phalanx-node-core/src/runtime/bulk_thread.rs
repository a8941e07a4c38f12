//! The thread that moves transfer data, so that encrypting and hashing it does not delay small messages.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use phalanx_base::Work;

use super::dedicated_thread::DedicatedThread;

/// The amount by which the nice value of the thread for bulk transfers is raised. When all cores are busy,
/// that thread gets a third as much CPU time as other threads.
#[cfg(target_os = "linux")]
const BULK_NICENESS: i32 = 5;

/// A yield that takes this long has given the core to a thread that computes, and not to one with a small message.
const LONG_YIELD: Duration = Duration::from_millis(1);

/// The longest time without a yield. A longer one could follow if the process was suspended during a yield.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// The time before which this thread does not yield.
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// A [`BulkThread`] that starts on first use.
#[derive(Default)]
pub(crate) struct LazyBulkThread(OnceLock<Option<BulkThread>>);

impl LazyBulkThread {
    /// Returns `None` if the thread cannot start.
    pub(crate) fn get(&self) -> Option<&BulkThread> {
        let warn = |error: &io::Error| tracing::warn!(%error, "cannot start the transfer thread; transfers may delay calls");
        self.0.get_or_init(|| BulkThread::start().inspect_err(warn).ok()).as_ref()
    }
}

/// The low-priority thread for transfers. It exits soon after this is dropped.
pub(crate) struct BulkThread(DedicatedThread);

impl BulkThread {
    fn start() -> io::Result<Self> {
        DedicatedThread::start("phalanx-bulk", lower_priority).map(Self)
    }

    pub(crate) fn spawn(&self, mut work: Work) {
        self.0.spawn(poll_fn(move |cx| {
            let polled = work.as_mut().poll(cx);
            yield_to_messages();
            polled
        }));
    }
}

/// Yields, because a thread with a small message may have been woken. Regardless of the nice value, the OS would
/// otherwise let this thread finish its time slice first, which takes milliseconds.
#[expect(
    clippy::disallowed_methods,
    reason = "measures the scheduler of the OS, and no simulation has this thread"
)]
fn yield_to_messages() {
    let start = Instant::now();
    if NEXT_YIELD.get().is_some_and(|next| start < next) {
        return;
    }

    thread::yield_now();
    let end = Instant::now();
    NEXT_YIELD.set(Some(end + backoff(end - start)));
}

/// Returns how long to run without yielding, after a yield that took `waited`.
///
/// While programs keep all cores busy, each yield costs a whole time slice, and a transfer would advance by only one
/// poll in each. The backoff limits such yields to a tenth of the time.
fn backoff(waited: Duration) -> Duration {
    if waited < LONG_YIELD { Duration::ZERO } else { (9 * waited).min(BACKOFF_MAX) }
}

/// Lowers the scheduling priority of the current thread.
fn lower_priority() {
    // Unlike POSIX, Linux has a nice value per thread.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(BULK_NICENESS) {
        tracing::debug!(%error, "cannot lower the priority of the transfer thread");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yield_that_loses_a_time_slice_delays_the_next() {
        assert_eq!(backoff(Duration::from_micros(100)), Duration::ZERO);
        assert_eq!(backoff(Duration::from_millis(4)), Duration::from_millis(36));
        assert_eq!(backoff(Duration::from_secs(600)), BACKOFF_MAX);
    }
}
