//! Hooks into the runtime so that an idle node thread spins if `spin` decides so, and sleeps otherwise.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use futures_util::task::AtomicWaker;
use tokio::runtime::Builder;
use tokio::time::Instant;

use super::patience::Patience;

/// The state that controls how one node thread waits when it is idle.
pub(super) struct Waits {
    /// Wakes the future that waits for a reason to leave the runtime. Waking it also keeps the runtime from
    /// sleeping.
    pub(super) leaver: AtomicWaker,
    /// How often a framework task has been polled.
    turns: AtomicU64,
    patience: Mutex<Patience>,
}

impl Waits {
    pub(super) fn new() -> Arc<Self> {
        let patience = Mutex::new(Patience::new(Instant::now()));
        Arc::new(Self { leaver: AtomicWaker::new(), turns: AtomicU64::new(0), patience })
    }

    /// Installs the park and unpark hooks that implement spinning, if the process has cores to spare.
    pub(super) fn guide(self: &Arc<Self>, runtime: &mut Builder) {
        if has_cores_to_spare() {
            let [idle, look] = [self.clone(), self.clone()];
            runtime.on_thread_park(move || idle.handle_idle());
            runtime.on_thread_unpark(move || look.patience().handle_look(Instant::now()));
        }
    }

    /// Counts one poll of a framework task.
    pub(super) fn note_turn(&self) {
        self.turns.fetch_add(1, Ordering::Relaxed);
    }

    fn handle_idle(&self) {
        let turns = self.turns.load(Ordering::Relaxed);
        if self.patience().handle_idle(Instant::now(), turns) {
            thread::yield_now();
            self.leaver.wake();
        }
    }

    fn patience(&self) -> MutexGuard<'_, Patience> {
        self.patience.lock().unwrap_or_else(PoisonError::into_inner)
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
