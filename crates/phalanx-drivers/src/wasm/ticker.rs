//! Times guests with one thread that advances the engine's epoch while any guest runs, and sleeps otherwise.
//!
//! The thread is dedicated, so that a handler that blocks the user code threads cannot give a guest more
//! time. It counts ticks instead of reading a clock, so on an overloaded machine a guest gets slightly more
//! time, never less.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use wasmtime::Engine;

/// The interval at which the WebAssembly engine's epoch counter advances. It bounds how long a guest keeps
/// running after it is told to stop.
const TICK: Duration = Duration::from_millis(10);

/// A timer for WebAssembly guests. It advances the engine's epoch counter while any [`TickGuard`] exists. Its
/// thread exits after the ticker is dropped.
#[derive(Debug)]
pub(super) struct Ticker(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    ticks: AtomicU64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    running: u64,
    is_closed: bool,
}

impl Ticker {
    /// Starts the ticker thread.
    pub(super) fn start(engine: Engine) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let ticking = shared.clone();
        thread::Builder::new().name("phalanx-wasm".to_owned()).spawn(move || {
            while ticking.wait() {
                thread::sleep(TICK);
                ticking.ticks.fetch_add(1, Ordering::Relaxed);
                engine.increment_epoch();
            }
        })?;
        Ok(Self(shared))
    }

    /// Keeps the ticker running until the returned guard is dropped.
    pub(super) fn begin(&self) -> TickGuard {
        self.0.change(|state| state.running += 1);
        TickGuard(self.0.clone())
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.0.change(|state| state.is_closed = true);
    }
}

impl Shared {
    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner));
        self.changed.notify_one();
    }

    /// Waits until a guest is running. Returns `false` once the ticker is dropped and no guest is left.
    fn wait(&self) -> bool {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let idle = |state: &mut State| state.running == 0 && !state.is_closed;
        let state = self.changed.wait_while(state, idle).unwrap_or_else(PoisonError::into_inner);
        state.running > 0
    }
}

/// A guard that keeps the timer thread ticking while one WebAssembly guest runs. It also gives access to the
/// tick count.
#[derive(Debug)]
pub(super) struct TickGuard(Arc<Shared>);

impl TickGuard {
    /// Returns the number of ticks so far.
    pub(super) fn now(&self) -> u64 {
        self.0.ticks.load(Ordering::Relaxed)
    }

    /// Returns the tick count by which at least `time` will have passed from now.
    pub(super) fn after(&self, time: Duration) -> u64 {
        let ticks = time.as_millis().div_ceil(TICK.as_millis());
        // Add one, because part of the current tick has already elapsed.
        self.now().saturating_add(u64::try_from(ticks).unwrap_or(u64::MAX)).saturating_add(1)
    }
}

impl Drop for TickGuard {
    fn drop(&mut self) {
        self.0.change(|state| state.running -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticker_runs_with_guest_and_exits_on_drop() {
        let ticker = Ticker::start(Engine::default()).unwrap();
        let ticking = ticker.begin();
        let end = ticking.after(TICK);
        let other = ticker.begin();
        drop(other);
        test_kit::eventually("the ticker advances", || ticking.now() >= end);
        let shared = Arc::downgrade(&ticker.0);
        drop(ticker);
        drop(ticking);
        test_kit::eventually("the thread exits", || shared.strong_count() == 0);
    }
}
