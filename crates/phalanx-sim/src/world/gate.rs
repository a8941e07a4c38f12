//! Kills, pauses and slows down all async tasks of a simulated process together, including quinn's and the
//! user's.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use phalanx_base::{Spawn, Work};
use tokio::sync::Notify;
use tokio::time::Sleep;

/// A callback that receives the panic message of an async task.
pub(crate) type OnPanic = Arc<dyn Fn(&str) + Send + Sync>;

/// The scheduling state of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunState {
    Running,
    /// Suspended as by SIGSTOP: no task runs, and expired timers fire when the process resumes.
    Paused,
    Dead,
}

struct State {
    run_state: RunState,
    /// The delay before each poll of a task.
    lag: Duration,
    /// How many times the process was paused or resumed, or had its speed changed.
    disruptions: u64,
    /// The wakers of the simulated process's async tasks, in spawn order. All are woken when the process is
    /// killed, paused, resumed or slowed down.
    tasks: BTreeMap<u64, Waker>,
    next_task: u64,
    /// The blocking work that waits for the disk, or `None` unless the disk hangs.
    stalled: Option<Vec<Box<dyn FnOnce() + Send>>>,
}

/// Controls when the async tasks of one simulated process may run.
pub(crate) struct Gate {
    state: Mutex<State>,
    died: Notify,
    on_panic: OnPanic,
}

impl Gate {
    pub(crate) fn new(on_panic: OnPanic) -> Arc<Self> {
        let state = State {
            run_state: RunState::Running,
            lag: Duration::ZERO,
            disruptions: 0,
            tasks: BTreeMap::new(),
            next_task: 0,
            stalled: None,
        };
        Arc::new(Self { state: Mutex::new(state), died: Notify::new(), on_panic })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Kills the process immediately. None of its tasks runs again.
    pub(crate) fn kill(&self) {
        self.change(|state| state.run_state = RunState::Dead);
        self.died.notify_waiters();
        self.hang_disk(false);
    }

    /// Holds back all blocking work of the process, or runs that work in its original order.
    pub(crate) fn hang_disk(&self, hangs: bool) {
        if hangs {
            self.lock().stalled.get_or_insert_default();
        } else {
            let stalled = self.lock().stalled.take();
            stalled.into_iter().flatten().for_each(|work| self.run_blocking(work));
        }
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        if self.is_dead() {
            return;
        }
        if let Some(stalled) = &mut self.lock().stalled {
            return stalled.push(work);
        }
        if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
            (self.on_panic)(panic_message(&*panic));
        }
    }

    /// Waits until the process is killed.
    pub(crate) async fn dead(&self) {
        let mut died = pin!(self.died.notified());
        died.as_mut().enable();
        if !self.is_dead() {
            died.await;
        }
    }

    /// Pauses or resumes the process. Has no effect on a killed process.
    pub(crate) fn pause(&self, paused: bool) {
        self.change(|state| {
            if state.run_state != RunState::Dead {
                state.run_state = if paused { RunState::Paused } else { RunState::Running };
                state.disruptions += 1;
            }
        });
    }

    /// Delays each poll of the process's tasks by `lag`.
    pub(crate) fn slow_down(&self, lag: Duration) {
        self.change(|state| {
            state.lag = lag;
            state.disruptions += 1;
        });
    }

    /// Returns whether the process is neither paused nor killed. It may be slowed down.
    pub(crate) fn is_running(&self) -> bool {
        self.lock().run_state == RunState::Running
    }

    /// Returns a counter that increases whenever the process is paused, resumed or changes speed.
    pub(crate) fn disruptions(&self) -> u64 {
        self.lock().disruptions
    }

    /// Returns whether the process is currently slowed down.
    pub(crate) fn is_slow(&self) -> bool {
        !self.lock().lag.is_zero()
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.lock().run_state == RunState::Dead
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let wakers: Vec<Waker> = {
            let mut state = self.lock();
            change(&mut state);
            state.tasks.values().cloned().collect()
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Wraps `work` in a future that belongs to this simulated process, so that it is paused and killed with
    /// the process.
    pub(crate) fn run(self: &Arc<Self>, work: Work) -> Gated {
        let id = {
            let mut state = self.lock();
            state.next_task += 1;
            state.next_task
        };
        Gated { gate: self.clone(), id, work: Some(work), poll_delay: None }
    }
}

/// A future that makes progress only while its process is running.
pub(crate) struct Gated {
    gate: Arc<Gate>,
    id: u64,
    work: Option<Work>,
    /// The timer that delays the next poll while the process is slowed down.
    poll_delay: Option<Pin<Box<Sleep>>>,
}

impl Future for Gated {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let (run_state, lag) = {
            let mut state = this.gate.lock();
            match state.tasks.get(&this.id) {
                Some(known) if known.will_wake(cx.waker()) => {}
                _ => drop(state.tasks.insert(this.id, cx.waker().clone())),
            }
            (state.run_state, state.lag)
        };
        match run_state {
            RunState::Dead => {
                this.work = None;
                return Poll::Ready(());
            }
            RunState::Paused => return Poll::Pending,
            RunState::Running => {}
        }
        if this.poll_delay.is_some() || !lag.is_zero() {
            let poll_delay = this.poll_delay.get_or_insert_with(|| Box::pin(tokio::time::sleep(lag)));
            if poll_delay.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            this.poll_delay = None;
        }
        let Some(work) = &mut this.work else { return Poll::Ready(()) };
        match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx))) {
            Ok(outcome) => outcome,
            Err(panic) => {
                (this.gate.on_panic)(panic_message(&*panic));
                Poll::Ready(())
            }
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("a panic without a message")
}

impl Drop for Gated {
    fn drop(&mut self) {
        // Drop the future before taking the lock, because its destructor may access the gate.
        self.work = None;
        self.gate.lock().tasks.remove(&self.id);
    }
}

/// Spawns work as tasks of one process. Blocking work runs inline, because a simulation has only one thread.
pub(crate) struct GatedSpawn(pub(crate) Arc<Gate>);

impl Spawn for GatedSpawn {
    fn spawn(&self, work: Work) {
        tokio::spawn(self.0.run(work));
    }

    fn spawn_user(&self, work: Work) {
        tokio::spawn(self.0.run(work));
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.run_blocking(work);
    }
}
