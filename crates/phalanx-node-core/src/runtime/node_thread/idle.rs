//! Hooks into the runtime so that an idle node thread spins if `spin` decides so, and sleeps otherwise.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use futures_util::task::AtomicWaker;
use tokio::runtime::Builder;
use tokio::time::Instant;

use super::spin::SpinPolicy;

/// The state that controls how one node thread waits when it is idle.
pub(super) struct IdleState {
    /// Wakes the future that the thread's runtime blocks on, which completes when the thread has to leave the
    /// runtime. Spinning also uses this waker, because a wake-up keeps the runtime from going to sleep.
    pub(super) leave_waker: AtomicWaker,
    /// The total number of times that the framework's async tasks have been polled.
    turns: AtomicU64,
    policy: Mutex<SpinPolicy>,
}

impl IdleState {
    pub(super) fn new() -> Arc<Self> {
        let policy = Mutex::new(SpinPolicy::new(Instant::now()));
        Arc::new(Self { leave_waker: AtomicWaker::new(), turns: AtomicU64::new(0), policy })
    }

    /// Installs the runtime's park and unpark hooks, which let the idle thread busy-wait briefly instead of
    /// sleeping. Does nothing unless the process has cores to spare.
    pub(super) fn install_hooks(self: &Arc<Self>, runtime: &mut Builder) {
        if !has_cores_to_spare() {
            return;
        }

        // The waker refers to the runtime, which owns the hooks, so strong references would form a cycle.
        let [on_park, on_unpark] = [(); 2].map(|()| Arc::downgrade(self));
        runtime.on_thread_park(move || {
            if let Some(state) = on_park.upgrade() {
                state.handle_idle();
            }
        });
        runtime.on_thread_unpark(move || {
            if let Some(state) = on_unpark.upgrade() {
                state.policy().handle_poll(Instant::now());
            }
        });
    }

    /// Records that one of the framework's own async tasks was polled.
    pub(super) fn note_turn(&self) {
        self.turns.fetch_add(1, Ordering::Relaxed);
    }

    fn handle_idle(&self) {
        let turns = self.turns.load(Ordering::Relaxed);
        if self.policy().handle_idle(Instant::now(), turns) {
            thread::yield_now();
            self.leave_waker.wake();
        }
    }

    fn policy(&self) -> MutexGuard<'_, SpinPolicy> {
        self.policy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether this process has several cores and no CPU quota. Under a quota, as in a container with a limit,
/// spinning would use up time that real work needs.
fn has_cores_to_spare() -> bool {
    let usable = thread::available_parallelism().map_or(1, usize::from);
    #[cfg(target_os = "linux")]
    let cores = rustix::thread::sched_getaffinity(None).map_or(1, |cores| cores.count() as usize);
    #[cfg(not(target_os = "linux"))]
    let cores = usable;
    usable > 1 && usable >= cores
}
