//! A thread pool for user code, which adds spare threads while all others are blocked.
//!
//! Tasks wait in one queue, from which a few *runners* take them. A runner polls each task once, and spawns
//! it as a tokio task only if it is still pending. A handler that responds without waiting therefore costs no
//! spawn and no wake-up, and tasks that arrive together run as a batch.
//!
//! Handlers should wrap blocking code in `cx.blocking`. A handler that does not blocks only its own thread
//! and task. The other runners take the queued tasks, and if they are all blocked, a spare thread does.
//!
//! Unresponsive threads are not necessarily blocked by handlers: they may be starved on an overloaded
//! machine. A spare thread does no harm in that case, but a warning is logged only if every thread has stayed
//! inside the same poll of user code.
//!
//! A `pool` is one runtime, a `runner` starts queued tasks, and the `watchdog` detects unresponsive threads.

mod pool;
mod runner;
#[cfg(test)]
mod tests;
mod watchdog;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::{Threads, Work};
use tokio::runtime::{Builder, Handle};

use pool::{PollCounters, Pool, add};
use runner::Runner;
use watchdog::watch;

/// The maximum length of the task queue: several times the number of calls and tasks that a worker accepts at
/// once. Further tasks are spawned directly on the active pool.
const WAITING_MAX: usize = 65_536;

/// The threads that run user code. Dropping this shuts them down without waiting for blocked code.
pub(crate) struct UserThreads {
    system: Handle,
    shared: Arc<Shared>,
}

struct Shared {
    /// Lock order: take `queue` before `pools`.
    queue: Mutex<Queue>,
    pools: Mutex<Vec<Pool>>,
    /// Whether the watchdog task is running.
    is_watched: AtomicBool,
}

struct Queue {
    waiting: VecDeque<Work>,
    /// The number of tasks that runners have started.
    started: u64,
    /// The runtime of the active pool, on which runners are spawned.
    active: Handle,
    /// The index of the active pool.
    active_index: usize,
    /// The poll counters of the active pool.
    polls: Arc<PollCounters>,
    /// The maximum number of runners on the active pool: one per thread.
    runners_max: usize,
    /// The number of runners on the active pool, including blocked ones.
    runners: usize,
    /// Incremented when another pool becomes active. Runners from earlier epochs are no longer counted.
    epoch: u64,
    /// Whether the threads are shutting down, so that no more tasks are started.
    is_shut_down: bool,
}

impl UserThreads {
    /// Starts one thread per core. The watchdog runs on `system`.
    pub(crate) fn start(system: Handle) -> std::io::Result<Self> {
        let first = Pool::new(&mut Builder::new_multi_thread())?;
        let queue = Queue {
            waiting: VecDeque::new(),
            started: 0,
            active: first.runtime.handle().clone(),
            active_index: 0,
            polls: first.polls.clone(),
            runners_max: first.runtime.metrics().num_workers(),
            runners: 0,
            epoch: 0,
            is_shut_down: false,
        };
        let shared = Shared {
            queue: Mutex::new(queue),
            pools: Mutex::new(vec![first]),
            is_watched: AtomicBool::new(false),
        };
        Ok(Self { system, shared: Arc::new(shared) })
    }

    pub(crate) fn spawn(&self, work: Work) {
        {
            let mut queue = self.shared.queue();
            if queue.is_shut_down {
                drop(queue);
                return drop(work);
            }
            if queue.waiting.len() >= WAITING_MAX {
                drop(queue);
                return self.spawn_direct(work);
            }
            queue.waiting.push_back(work);
            self.shared.add_runner(&mut queue);
        }
        if !self.shared.is_watched.load(Ordering::Acquire)
            && !self.shared.is_watched.swap(true, Ordering::AcqRel)
        {
            self.system.spawn(watch(self.shared.clone()));
        }
    }

    pub(crate) fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        if let Some(first) = self.shared.pools().first() {
            drop(first.runtime.spawn_blocking(work));
        }
    }

    /// Spawns a task directly, bypassing the queue. Used for tasks that were first polled elsewhere and are
    /// pending.
    pub(crate) fn spawn_direct(&self, work: Work) {
        let (active, polls) = {
            let queue = self.shared.queue();
            (queue.active.clone(), queue.polls.clone())
        };
        drop(active.spawn(polls.run(work)));
    }

    /// Returns the runtime that user code runs in, which owns its tasks, timers and sockets.
    pub(crate) fn handle(&self) -> Handle {
        self.shared.queue().active.clone()
    }

    /// Returns the number of spare threads and of queued tasks.
    pub(crate) fn threads(&self) -> Threads {
        let mut threads = Threads::default();
        threads.waiting = self.shared.queue().waiting.len() as u64;
        threads.spare = self.shared.pools().len().saturating_sub(1) as u64;
        threads
    }

    /// Shuts the threads down without waiting for blocked code, and drops the queued tasks.
    pub(crate) fn shut_down(&self) {
        let left = {
            let mut queue = self.shared.queue();
            queue.is_shut_down = true;
            std::mem::take(&mut queue.waiting)
        };
        drop(left);
        // Dropping a runtime blocks, which is not allowed in the async context that this is usually called
        // from.
        let pools: Vec<Pool> = self.shared.pools().drain(..).collect();
        for pool in pools {
            pool.runtime.shutdown_background();
        }
    }
}

impl Drop for UserThreads {
    fn drop(&mut self) {
        self.shut_down();
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pools(&self) -> MutexGuard<'_, Vec<Pool>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Spawns a runner if tasks are queued and the active pool has capacity for one.
    fn add_runner(self: &Arc<Self>, queue: &mut Queue) {
        if !queue.is_shut_down && !queue.waiting.is_empty() && queue.runners < queue.runners_max {
            queue.runners += 1;
            let (shared, polls) = (self.clone(), queue.polls.clone());
            let runner = Runner { shared, polls, epoch: queue.epoch, is_counted: true };
            drop(queue.active.spawn(runner.run()));
        }
    }

    /// Makes the first responsive pool the active one, adding a spare pool if none responds.
    fn select_pool(self: &Arc<Self>) {
        let mut queue = self.queue();
        let mut pools = self.pools();
        let Some(index) = pools.iter().position(Pool::is_responsive).or_else(|| add(&mut pools)) else {
            return;
        };
        let Pool { runtime, polls, .. } = &pools[index];
        if queue.active_index != index {
            queue.active = runtime.handle().clone();
            queue.active_index = index;
            queue.polls = polls.clone();
            queue.runners_max = runtime.metrics().num_workers();
            queue.runners = 0;
            queue.epoch += 1;
            self.add_runner(&mut queue);
        }
    }
}
