//! A thread pool for user code, which adds spare threads while all others are blocked.
//!
//! Tasks wait in one queue, from which a few *runners* take them. A runner polls each task once, and spawns
//! it as a tokio task only if it is still pending. A handler that responds without waiting therefore costs no
//! spawn and no wake-up, and tasks that arrive together run as a batch.
//!
//! Handlers should wrap blocking code in `cx.blocking`. A handler that blocks without it holds up only its
//! own thread and task. The other runners take the queued tasks, and if they are all blocked, a spare thread
//! takes them.
//!
//! Unresponsive threads are not necessarily blocked by handlers: they may be starved on an overloaded
//! machine. A spare thread does no harm in that case, but a warning is logged only if every thread has stayed
//! inside the same poll of user code.
//!
//! A `Pool` is one runtime, a `Runner` starts queued tasks, and the watchdog task (`watch`) detects
//! unresponsive threads.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use phalanx_base::{Threads, Work};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::yield_now;
use tokio::time::sleep;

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
    /// The number of tasks that the thread pool's runners have taken from the queue and started.
    started: u64,
    /// The runtime of the active pool, on which runners are spawned.
    active: Handle,
    /// The index of the active pool.
    active_index: usize,
    /// The counters of task polls on the thread pool that is currently in use.
    polls: Arc<PollCounters>,
    /// The maximum number of runners on the active thread pool: one per thread. A runner takes tasks from the
    /// queue and polls them.
    runners_max: usize,
    /// The number of runners (loops that execute queued tasks) on the active thread pool, including blocked
    /// ones.
    runners: usize,
    /// A counter that is incremented when another thread pool becomes active. Runners that were started under
    /// an earlier value no longer count toward `runners`.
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

    /// Returns the number of spare threads in use and of queued tasks.
    pub(crate) fn threads(&self) -> Threads {
        let queue = self.shared.queue();
        let mut threads = Threads::default();
        threads.waiting = queue.waiting.len() as u64;
        // The active pool is the first responsive one. Later pools are only kept for the next stall.
        threads.spare = queue.active_index as u64;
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

    /// Spawns a runner, which is a tokio task that starts the queued user tasks. Does nothing if no tasks are
    /// queued, or if the thread pool in use already has its maximum number of runners.
    fn add_runner(self: &Arc<Self>, queue: &mut Queue) {
        if !queue.is_shut_down && !queue.waiting.is_empty() && queue.runners < queue.runners_max {
            queue.runners += 1;
            let (shared, polls) = (self.clone(), queue.polls.clone());
            let runner = Runner { shared, polls, epoch: queue.epoch, is_counted: true };
            drop(queue.active.spawn(runner.run()));
        }
    }

    /// Selects the thread pool that runs new work: the first pool that is still responsive. If all pools are
    /// blocked, adds a spare pool.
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

// Detects unresponsive user threads, switches to spare threads, and warns if handlers are the cause.

/// How long queued tasks may wait before the pool's threads are considered blocked. This is also the interval
/// between checks. A person barely notices this delay, yet it is much longer than a busy thread needs to
/// reach its next task.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A warning is logged when every thread has been stuck in the same poll of user code for this many
/// consecutive checks. Several checks are required, because even a quick handler can be preempted for a while
/// on an overloaded machine.
const BLOCKED_CHECKS: u32 = 5;

/// Detects when handlers block all threads of the primary pool, once per occurrence.
#[derive(Default)]
struct BlockDetector {
    /// The total number of completed task polls at the last check. `None` unless every thread was busy
    /// polling a task at that time.
    completed_polls: Option<u64>,
    checks: u32,
}

impl BlockDetector {
    /// Records one periodic check of whether all threads are blocked. Returns `true` once, when they have
    /// been blocked for long enough to log a warning.
    fn check(&mut self, completed_polls: Option<u64>) -> bool {
        let is_unchanged = completed_polls.is_some() && completed_polls == self.completed_polls;
        self.completed_polls = completed_polls;
        self.checks = if is_unchanged { self.checks.saturating_add(1) } else { 0 };
        self.checks == BLOCKED_CHECKS
    }
}

/// Monitors the threads while tasks are queued or a spare thread is active.
async fn watch(shared: Arc<Shared>) {
    let sample = |shared: &Shared| {
        let queue = shared.queue();
        (!queue.waiting.is_empty(), queue.active_index, queue.started)
    };
    let mut detector = BlockDetector::default();
    loop {
        let (.., started) = sample(&shared);
        sleep(CHECK_INTERVAL).await;
        let (has_queued, active, started_now) = sample(&shared);
        if detector.check(shared.pools().first().and_then(Pool::polls_if_all_busy)) {
            tracing::warn!("handlers are blocking all user threads; wrap blocking code in `cx.blocking`");
        }
        if has_queued && started_now == started {
            if let Some(pool) = shared.pools().get(active) {
                pool.probe();
            }
            shared.select_pool();
        } else if active > 0 {
            shared.select_pool();
        } else if !has_queued {
            shared.is_watched.store(false, Ordering::Release);
            // A task queued just before the flag was cleared did not start a new watchdog.
            if shared.queue().waiting.is_empty() || shared.is_watched.swap(true, Ordering::AcqRel) {
                return;
            }
        }
    }
}

/// The maximum number of spare threads. Code that blocks more threads than this delays other code.
const SPARES_MAX: usize = 32;

struct Pool {
    runtime: Runtime,
    /// Whether the thread pool has run the latest probe task, which tests that not all of its threads are
    /// blocked.
    is_responsive: Arc<AtomicBool>,
    polls: Arc<PollCounters>,
}

/// Counts how many polls of application futures are in flight on a pool's threads, and how many have
/// finished.
#[derive(Default)]
struct PollCounters {
    in_flight: AtomicUsize,
    ended: AtomicU64,
}

/// A guard that counts a poll as in flight until it is dropped.
struct PollGuard<'a>(&'a PollCounters);

impl PollCounters {
    fn begin(&self) -> PollGuard<'_> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        PollGuard(self)
    }

    /// Runs a task to completion, counting its polls.
    async fn run(self: Arc<Self>, mut work: Work) {
        poll_fn(|cx| {
            let _guard = self.begin();
            work.as_mut().poll(cx)
        })
        .await;
    }

    /// If every thread is currently busy polling a future, returns the number of polls completed so far.
    /// Otherwise returns `None`.
    fn polls_if_all_busy(&self, threads: usize) -> Option<u64> {
        let ended = self.ended.load(Ordering::Acquire);
        (self.in_flight.load(Ordering::Acquire) >= threads).then_some(ended)
    }
}

impl Drop for PollGuard<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Release);
        self.0.ended.fetch_add(1, Ordering::Release);
    }
}

impl Pool {
    fn new(builder: &mut Builder) -> std::io::Result<Self> {
        let runtime = builder.thread_name("phalanx-user").enable_all().build()?;
        Ok(Self { runtime, is_responsive: Arc::new(AtomicBool::new(true)), polls: Arc::default() })
    }

    /// Calls [`PollCounters::polls_if_all_busy`] with this pool's thread count.
    fn polls_if_all_busy(&self) -> Option<u64> {
        self.polls.polls_if_all_busy(self.runtime.metrics().num_workers())
    }

    fn probe(&self) {
        self.is_responsive.store(false, Ordering::Relaxed);
        let is_responsive = self.is_responsive.clone();
        self.runtime.spawn(async move { is_responsive.store(true, Ordering::Relaxed) });
    }

    fn is_responsive(&self) -> bool {
        self.is_responsive.load(Ordering::Relaxed)
    }
}

/// Adds a spare pool and returns its index. Returns `None` if the limit is reached or its thread cannot be
/// started.
fn add(pools: &mut Vec<Pool>) -> Option<usize> {
    // An empty list means that the threads have been shut down.
    if pools.is_empty() || pools.len() > SPARES_MAX {
        return None;
    }
    let spare = Pool::new(Builder::new_multi_thread().worker_threads(1)).ok()?;
    pools.push(spare);
    tracing::debug!(
        spares = pools.len() - 1,
        "the user threads are unresponsive; switching to a spare thread"
    );
    Some(pools.len() - 1)
}

// Polls queued user tasks once, and spawns those that are still pending.

/// The number of queued user tasks that a runner starts in a row, before it yields to the other async tasks
/// on its thread.
const BURST_MAX: usize = 32;

/// A tokio task that takes user tasks from the queue and starts them.
struct Runner {
    shared: Arc<Shared>,
    polls: Arc<PollCounters>,
    epoch: u64,
    is_counted: bool,
}

impl Runner {
    async fn run(mut self) {
        loop {
            for _ in 0..BURST_MAX {
                let Some(mut work) = self.next() else { return };
                let guard = self.polls.begin();
                let has_ended = (&mut work).now_or_never().is_some();
                drop(guard);
                if !has_ended {
                    // The spawned task is polled again, which registers its real waker.
                    tokio::spawn(self.polls.clone().run(work));
                }
            }
            yield_now().await;
        }
    }

    /// Takes the next queued task, or returns `None` if the queue is empty and this runner should end. The
    /// task may block this runner, so another runner is spawned first if more tasks are queued.
    fn next(&mut self) -> Option<Work> {
        let shared = self.shared.clone();
        let mut queue = shared.queue();
        let Some(work) = queue.waiting.pop_front() else {
            self.uncount(&mut queue);
            return None;
        };
        queue.started += 1;
        shared.add_runner(&mut queue);
        Some(work)
    }

    fn uncount(&mut self, queue: &mut Queue) {
        if std::mem::take(&mut self.is_counted) && queue.epoch == self.epoch {
            queue.runners -= 1;
        }
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        // A runner that ended by panicking must be replaced.
        if self.is_counted {
            let shared = self.shared.clone();
            let mut queue = shared.queue();
            self.uncount(&mut queue);
            shared.add_runner(&mut queue);
        }
    }
}
