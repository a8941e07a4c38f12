//! The thread that moves transfer data, so that encrypting and hashing it does not delay small messages.

use std::future::poll_fn;
use std::io;
use std::thread;

use phalanx_base::Work;

use super::dedicated_thread::DedicatedThread;

/// The amount by which the nice value of the thread for bulk transfers is raised. When all cores are busy,
/// that thread gets a third as much CPU time as other threads.
#[cfg(target_os = "linux")]
const BULK_NICENESS: i32 = 5;

/// The low-priority thread for transfers. It exits soon after this is dropped.
pub(crate) struct BulkThread(DedicatedThread);

impl BulkThread {
    pub(crate) fn start() -> io::Result<Self> {
        DedicatedThread::start("phalanx-bulk", lower_priority).map(Self)
    }

    pub(crate) fn spawn(&self, mut work: Work) {
        self.0.spawn(poll_fn(move |cx| {
            let polled = work.as_mut().poll(cx);
            // Yield, because a thread with a small message may have been woken meanwhile. Regardless of the
            // nice value, the OS would otherwise let this thread finish its time slice first, which takes
            // milliseconds.
            thread::yield_now();
            polled
        }));
    }
}

/// Lowers the scheduling priority of the current thread.
fn lower_priority() {
    // Unlike POSIX, Linux has a nice value per thread.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(BULK_NICENESS) {
        tracing::debug!(%error, "cannot lower the priority of the transfer thread");
    }
}
