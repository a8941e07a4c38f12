//! Monitors the node thread's breaks, and takes over from a thread that does not return from one.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::runtime::Runtime;

use super::{Shared, run};

/// How often the watcher checks the node thread. A thread that is in the same break at two consecutive checks
/// is relieved.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The number of checks without a break after which the watcher parks until the next break.
const IDLE_CHECKS_MAX: u32 = 200;

impl Shared {
    pub(super) fn wake_watcher(&self) {
        self.is_watched.store(true, Ordering::Release);
        if let Some(watcher) = &*self.watcher.lock().unwrap_or_else(PoisonError::into_inner) {
            watcher.unpark();
        }
    }

    /// Takes over from the thread that is in break `number`. Returns `false` if that break has already ended.
    fn relieve(&self, number: u64) -> bool {
        number % 2 == 1
            && self.breaks.compare_exchange(number, number + 1, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Starts a thread that monitors the node thread's breaks.
pub(super) fn start_watcher(shared: &Arc<Shared>, runtime: &Arc<Runtime>) -> io::Result<()> {
    let (shared, runtime) = (shared.clone(), runtime.clone());
    let watched = shared.clone();
    let started =
        thread::Builder::new().name("phalanx-relief".into()).spawn(move || watch(&shared, &runtime))?;
    *watched.watcher.lock().unwrap_or_else(PoisonError::into_inner) = Some(started.thread().clone());
    Ok(())
}

/// Monitors breaks, and becomes the node thread if the current one does not return from its break.
fn watch(shared: &Arc<Shared>, runtime: &Arc<Runtime>) {
    let (mut seen, mut idle_checks) = (0, 0);
    while !shared.is_stopped.load(Ordering::Acquire) {
        thread::park_timeout(CHECK_INTERVAL);
        let number = shared.breaks.load(Ordering::Acquire);
        if number != seen {
            (seen, idle_checks) = (number, 0);
        } else if number % 2 == 1 {
            // Take over only once a new watcher runs, or no thread could relieve this one. Otherwise keep
            // watching and retry.
            if start_watcher(shared, runtime).is_ok() {
                if shared.relieve(number) {
                    tracing::debug!("a handler is blocking the node thread; a relief thread takes over");
                    shared.reliefs.fetch_add(1, Ordering::Relaxed);
                    shared.adapt_offloading(true);
                    run(shared, runtime.clone());
                }
                return;
            }
        } else if idle_checks < IDLE_CHECKS_MAX {
            idle_checks += 1;
        } else {
            shared.is_watched.store(false, Ordering::SeqCst);
            // A break that began just now may still have seen `is_watched` set, so check `breaks` too. See
            // `take_break`.
            while shared.breaks.load(Ordering::SeqCst) == seen
                && !shared.is_watched.load(Ordering::SeqCst)
                && !shared.is_stopped.load(Ordering::Acquire)
            {
                thread::park();
            }
            shared.is_watched.store(true, Ordering::Release);
            idle_checks = 0;
        }
    }
}
