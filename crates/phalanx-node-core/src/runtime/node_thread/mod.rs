//! The thread that runs the framework, and also application code as long as that is fast.
//!
//! Handing a small request to another thread and its response back takes several times as long as the request
//! itself. So the node thread runs such work itself, in *breaks* between rounds of polling the framework's
//! tasks. During a break it leaves the framework's runtime, which any other thread can then enter.
//!
//! Correctness does not depend on the work being fast. A thread that does not return from its break in time
//! is *relieved*: another thread enters the runtime and takes over. So a blocking handler delays a heartbeat
//! by only a few milliseconds. After a slow break, work goes to the user threads for a while.
//!
//! Suspended work resumes where it is woken. Work that the framework wakes, such as with the response to a
//! call, resumes in the next break. Other work resumes on the user threads.
//!
//! A watcher thread monitors the breaks, `FrameworkTask` defers the framework's wake-ups during them, and
//! `idle` decides when the node thread sleeps.

mod idle;
mod spin;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use async_task::Runnable;
use futures_util::FutureExt;
use phalanx_base::{Threads, Work};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::Instant;

use self::idle::IdleState;
use super::user_threads::UserThreads;

/// The maximum number of work items queued for the next break, the period in which the node thread runs
/// application code. The framework produces at most this many items between two breaks. Further items go to
/// the user threads.
const WAITING_MAX: usize = 256;

/// The maximum time for which the node thread runs application code before it returns to the framework's
/// tasks. Any remaining work goes to the user threads.
const BREAK_MAX: Duration = Duration::from_micros(500);

/// If work items take longer than this on average, they should run on the user threads instead of the node
/// thread. This time is about what it costs to wake a user thread.
const QUICK_MAX: Duration = Duration::from_micros(50);

/// The initial and the maximum number of work items that are sent to the user threads after application code
/// was slow on the node thread. The number doubles each time this happens, so that code which is usually slow
/// is seldom tried on the node thread.
const OFFLOAD_COUNT: (u32, u32) = (64, 65_536);

thread_local! {
    /// The node that the current thread runs, and the number of the thread's current break. A break is a
    /// short interval in which the node thread runs application code.
    static CONTEXT: Cell<ThreadContext> = const { Cell::new(ThreadContext { node: 0, break_number: 0 }) };
}

/// Records which node a thread works for, and whether the thread is in a *break*: a period in which it has
/// left the framework's runtime to run application code.
#[derive(Debug, Clone, Copy)]
struct ThreadContext {
    /// Identifies the node that this thread runs, by the memory address of that node's [`Shared`] state. It
    /// is 0 on a thread that runs no node.
    node: usize,
    /// The number of the thread's current break, or 0 while the thread is inside the framework's runtime. A
    /// break is a period in which the node thread leaves the runtime to run application code.
    break_number: u64,
}

/// A piece of application code that is ready to run.
enum WorkItem {
    New(Work),
    Woken(Runnable),
}

/// The thread that runs a node's framework. The thread and its tasks end soon after this is dropped.
pub(crate) struct NodeThread(Arc<Shared>);

struct Shared {
    system: Handle,
    user: UserThreads,
    waiting: Mutex<Waiting>,
    idle: Arc<IdleState>,
    is_stopped: AtomicBool,
    /// A counter that is odd while the node thread is taking a break from the framework to run application
    /// code. If a thread returns from its break and finds the counter changed, another thread has taken over
    /// from it.
    breaks: AtomicU64,
    /// The thread that detects when application code blocks the node thread for too long. `is_watched` is
    /// whether it is currently watching.
    watcher: Mutex<Option<Thread>>,
    is_watched: AtomicBool,
    /// The number of times that application code blocked the node's thread, so that another thread took over
    /// running the framework.
    reliefs: AtomicU64,
}

/// The state that the node thread queues as it alternates between polling the framework and running
/// application work: the work to run next, and the wake-ups deferred until that work is done.
#[derive(Default)]
struct Waiting {
    /// The wakers of the framework tasks that were woken during the current break, the period in which the
    /// node thread runs application code.
    woken: Vec<Waker>,
    due: VecDeque<WorkItem>,
    /// The number of upcoming work items that go to the thread pool for user code instead of running on the
    /// node thread.
    offload_remaining: u32,
    /// How many work items were sent to the user threads after the last time that application code ran too
    /// long on the node thread.
    offload_count: u32,
}

/// The reason why the node thread stops polling the framework's runtime: to run queued application work, or
/// because the node has stopped.
enum Leave {
    Break,
    End,
}

impl NodeThread {
    /// Starts the node thread, a watchdog thread that detects when it is blocked, and the threads for
    /// application code.
    pub(crate) fn start() -> io::Result<Self> {
        let (idle, mut runtime) = (IdleState::new(), Builder::new_current_thread());
        idle.install_hooks(&mut runtime);
        let runtime = runtime.enable_all().build()?;
        let system = runtime.handle().clone();
        let user = UserThreads::start(system.clone())?;
        let shared = Arc::new(Shared {
            system,
            user,
            waiting: Mutex::default(),
            idle,
            is_stopped: AtomicBool::new(false),
            breaks: AtomicU64::new(0),
            watcher: Mutex::default(),
            is_watched: AtomicBool::new(false),
            reliefs: AtomicU64::new(0),
        });
        let runtime = Arc::new(runtime);
        start_watcher(&shared, &runtime)?;
        let node = shared.clone();
        thread::Builder::new().name("phalanx-node".into()).spawn(move || run(&node, runtime))?;
        Ok(Self(shared))
    }

    pub(crate) fn spawn(&self, work: Work) {
        self.0.system.spawn(FrameworkTask { shared: self.0.clone(), work, waker: None });
    }

    pub(crate) fn spawn_user(&self, work: Work) {
        self.0.schedule(WorkItem::New(work));
    }

    pub(crate) fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.user.spawn_blocking(work);
    }

    pub(crate) fn spawn_brief(&self, work: Box<dyn FnOnce() + Send>) {
        drop(self.0.system.spawn_blocking(work));
    }

    pub(crate) fn threads(&self) -> Threads {
        let mut threads = self.0.user.threads();
        threads.reliefs = self.0.reliefs.load(Ordering::Relaxed);
        threads
    }
}

impl Drop for NodeThread {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Release);
        self.0.idle.leave_waker.wake();
        self.0.wake_watcher();
        self.0.user.shut_down();
        // Drop the queued work. Work that is woken from now on has no thread to run it, and is dropped too.
        let left = std::mem::take(&mut self.0.waiting().due);
        drop(left);
    }
}

impl Shared {
    fn address(self: &Arc<Self>) -> usize {
        Arc::as_ptr(self).addr()
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Schedules a work item, on the node thread if possible and otherwise on the user threads.
    fn schedule(self: &Arc<Self>, due: WorkItem) {
        if let Some(due) = self.try_queue(due) {
            self.offload(due);
        }
    }

    /// Sends a work item to the user threads.
    fn offload(self: &Arc<Self>, due: WorkItem) {
        let runnable = match due {
            WorkItem::New(work) => self.task(work),
            WorkItem::Woken(runnable) => runnable,
        };
        self.user.spawn(Box::pin(async move {
            runnable.run();
        }));
    }

    /// Wraps `work` in an async task. Each time the task is woken, this node's scheduler chooses the thread
    /// that continues it.
    fn task(self: &Arc<Self>, work: Work) -> Runnable {
        let shared = self.clone();
        // Most handlers await once and then respond. That last step belongs on the node thread, whichever
        // thread woke them.
        let resumes_inline = AtomicBool::new(self.is_in_break(CONTEXT.get()));
        let (runnable, task) = async_task::spawn(work, move |runnable| {
            if resumes_inline.swap(false, Ordering::Relaxed) {
                shared.resume_inline(runnable);
            } else {
                shared.schedule(WorkItem::Woken(runnable));
            }
        });
        task.detach();
        runnable
    }

    /// Queues application work for the node thread, which runs it between rounds of polling the framework's
    /// tasks. Gives the item back if the caller is not on the node thread, or if the item must run on another
    /// thread.
    fn try_queue(self: &Arc<Self>, due: WorkItem) -> Option<WorkItem> {
        let context = CONTEXT.get();
        if context.node != self.address() {
            return Some(due);
        }
        let mut waiting = self.waiting();
        if waiting.offload_remaining > 0 {
            waiting.offload_remaining -= 1;
            return Some(due);
        }
        // No thread drains the queue after the node has stopped.
        if waiting.due.len() >= WAITING_MAX || self.is_stopped.load(Ordering::Acquire) {
            return Some(due);
        }
        waiting.due.push_back(due);
        let is_first = waiting.due.len() == 1;
        // During a break, this thread finds the item without a wake-up.
        let must_wake = is_first && !self.is_in_break(context);
        drop(waiting);
        if must_wake {
            self.idle.leave_waker.wake();
        }
        None
    }

    /// Queues a woken application task for the node thread to run between two rounds of framework work. Can
    /// be called from any thread. The task goes to the user threads instead if the queue is full, or if
    /// application work is currently being offloaded to them.
    fn resume_inline(self: &Arc<Self>, runnable: Runnable) {
        let mut waiting = self.waiting();
        let is_full = waiting.due.len() >= WAITING_MAX || self.is_stopped.load(Ordering::Acquire);
        if waiting.offload_remaining > 0 || is_full {
            waiting.offload_remaining = waiting.offload_remaining.saturating_sub(1);
            drop(waiting);
            return self.offload(WorkItem::Woken(runnable));
        }
        waiting.due.push_back(WorkItem::Woken(runnable));
        let is_first = waiting.due.len() == 1;
        drop(waiting);
        // A thread that is in a break checks the queue afterwards.
        if is_first && self.breaks.load(Ordering::SeqCst).is_multiple_of(2) {
            self.idle.leave_waker.wake();
        }
    }

    /// Returns whether the thread with this context is running application code as this node's framework
    /// thread. Returns `false` if the code took so long that another thread has taken over.
    fn is_in_break(self: &Arc<Self>, context: ThreadContext) -> bool {
        context.node == self.address()
            && context.break_number != 0
            && self.breaks.load(Ordering::Acquire) == context.break_number
    }

    /// Resolves when the thread should leave the framework's runtime, either because application work is
    /// waiting to run on it or because the node has stopped.
    async fn leave(&self) -> Leave {
        poll_fn(|cx| {
            self.idle.leave_waker.register(cx.waker());
            let (woken, is_idle) = {
                let mut waiting = self.waiting();
                (std::mem::take(&mut waiting.woken), waiting.due.is_empty())
            };
            woken.into_iter().for_each(Waker::wake);
            if self.is_stopped.load(Ordering::Acquire) {
                Poll::Ready(Leave::End)
            } else if is_idle {
                Poll::Pending
            } else {
                Poll::Ready(Leave::Break)
            }
        })
        .await
    }

    /// Takes a break from the framework's tasks to run the queued application work. Returns `false` if the
    /// break took so long that another thread took over the framework's tasks.
    fn take_break(self: &Arc<Self>) -> bool {
        // The watcher clears `is_watched` and then reads `breaks`. With `SeqCst`, at least one side sees the
        // other's write.
        let this = self.breaks.fetch_add(1, Ordering::SeqCst) + 1;
        if !self.is_watched.load(Ordering::SeqCst) {
            self.wake_watcher();
        }
        CONTEXT.set(ThreadContext { node: self.address(), break_number: this });
        let begin = Instant::now();
        let (mut done, mut took) = (0, Duration::ZERO);
        {
            let user = self.user.handle();
            let _entered = user.enter();
            while took < BREAK_MAX && self.breaks.load(Ordering::Acquire) == this {
                let Some(due) = self.waiting().due.pop_front() else { break };
                self.run(due);
                done += 1;
                took = begin.elapsed();
            }
        }
        let is_back =
            self.breaks.compare_exchange(this, this + 1, Ordering::AcqRel, Ordering::Acquire).is_ok();
        if is_back {
            self.adapt_offloading(took > QUICK_MAX * done);
        }
        is_back
    }

    /// Runs a work item until it completes or suspends. A new item gets an async task only if it suspends,
    /// because most new items complete at once.
    fn run(self: &Arc<Self>, due: WorkItem) {
        // A panic ends the item, as it would end a task. A handler that panics has already notified its
        // caller.
        let _ = catch_unwind(AssertUnwindSafe(|| match due {
            WorkItem::New(mut work) => {
                if (&mut work).now_or_never().is_none() {
                    // Poll it again as a task, so that it registers a real waker.
                    self.task(work).run();
                }
            }
            WorkItem::Woken(runnable) => {
                runnable.run();
            }
        }));
    }

    /// Adjusts how much application work is offloaded to the user threads. The node thread runs such work
    /// itself in *breaks* between rounds of polling. If the last break was slow (`was_long`), more work is
    /// offloaded, and otherwise less. Also offloads any work that the break did not finish.
    fn adapt_offloading(self: &Arc<Self>, was_long: bool) {
        let mut waiting = self.waiting();
        if was_long {
            waiting.offload_count = (waiting.offload_count * 2).clamp(OFFLOAD_COUNT.0, OFFLOAD_COUNT.1);
            waiting.offload_remaining = waiting.offload_count;
        } else {
            waiting.offload_count /= 2;
        }
        if was_long || !waiting.due.is_empty() {
            let left = std::mem::take(&mut waiting.due);
            drop(waiting);
            left.into_iter().for_each(|due| self.offload(due));
        }
    }
}

/// Alternates between polling the framework's tasks and running application code. Returns when the node
/// stops, or when another thread has taken over because the application code ran too long.
fn run(shared: &Arc<Shared>, mut runtime: Arc<Runtime>) {
    loop {
        CONTEXT.set(ThreadContext { node: shared.address(), break_number: 0 });
        let leave = runtime.block_on(shared.leave());
        if matches!(leave, Leave::End) {
            return;
        }
        // Hold the runtime weakly, so that code which blocks in a break does not keep it alive after the node
        // stops.
        let left = Arc::downgrade(&runtime);
        drop(runtime);
        if !shared.take_break() {
            return;
        }
        let Some(present) = left.upgrade() else { return };
        runtime = present;
    }
}

// Wraps framework tasks so that wake-ups from application code during a break are deferred until the break
// ends.

/// A framework task on the node thread. Its waker defers wake-ups while the thread is outside the runtime,
/// running application work.
struct FrameworkTask {
    shared: Arc<Shared>,
    work: Work,
    /// The runtime's waker, and a wrapper around it that defers wake-ups while the node thread runs
    /// application code.
    waker: Option<(Waker, Waker)>,
}

impl Future for FrameworkTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { shared, work, waker } = self.get_mut();
        shared.idle.note_turn();
        let (_, own) = match waker {
            Some(known) if known.0.will_wake(cx.waker()) => known,
            _ => {
                let inner = cx.waker().clone();
                let own = Arc::new(DeferringWaker { shared: shared.clone(), inner: inner.clone() });
                waker.insert((inner, own.into()))
            }
        };
        work.as_mut().poll(&mut Context::from_waker(own))
    }
}

/// A waker for a framework task. While the node thread is running application code (a *break*), the wake-up
/// is deferred until that break ends.
struct DeferringWaker {
    shared: Arc<Shared>,
    inner: Waker,
}

impl Wake for DeferringWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.shared.wake_later(&self.inner) {
            self.inner.wake_by_ref();
        }
    }
}

impl Shared {
    /// Defers a wake-up until the node thread has finished its application work and re-entered the runtime.
    /// Inside the runtime, a wake-up costs only a queue push, whereas outside it costs a system call.
    ///
    /// Returns `false` if the wake-up was not deferred. The caller must then wake the task at once.
    fn wake_later(self: &Arc<Self>, waker: &Waker) -> bool {
        let context = CONTEXT.get();
        if context.break_number == 0 || context.node != self.address() {
            return false;
        }
        let mut waiting = self.waiting();
        // Check under the lock. A relief thread drains the list after it takes over, so no wake-up is lost.
        let is_deferred = self.is_in_break(context);
        if is_deferred {
            waiting.woken.push(waker.clone());
        }
        is_deferred
    }
}

// Monitors the node thread's breaks, and takes over from a thread that does not return from one.

/// How often the watchdog checks the node thread. If that thread is in the same run of application code at
/// two consecutive checks, another thread takes over the framework's work.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// After this many checks in which the node thread has run no application code, the watcher thread parks. It
/// is woken when the node thread next runs application code.
const IDLE_CHECKS_MAX: u32 = 200;

impl Shared {
    fn wake_watcher(&self) {
        self.is_watched.store(true, Ordering::Release);
        if let Some(watcher) = &*self.watcher.lock().unwrap_or_else(PoisonError::into_inner) {
            watcher.unpark();
        }
    }

    /// Takes over from the node thread, which is stuck in application code. `number` identifies that break
    /// (one interval of running application code). Returns `false` if the break has already ended.
    fn relieve(&self, number: u64) -> bool {
        number % 2 == 1
            && self.breaks.compare_exchange(number, number + 1, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Starts a watchdog thread, which detects when the node thread spends too long running application code.
fn start_watcher(shared: &Arc<Shared>, runtime: &Arc<Runtime>) -> io::Result<()> {
    let (shared, runtime) = (shared.clone(), runtime.clone());
    let watched = shared.clone();
    let started =
        thread::Builder::new().name("phalanx-relief".into()).spawn(move || watch(&shared, &runtime))?;
    *watched.watcher.lock().unwrap_or_else(PoisonError::into_inner) = Some(started.thread().clone());
    Ok(())
}

/// Watches the node thread, which runs application code in short intervals called breaks. If the node thread
/// does not return from a break in time, the calling thread takes over as the node thread.
fn watch(shared: &Arc<Shared>, runtime: &Arc<Runtime>) {
    let (mut seen, mut idle_checks) = (0, 0);
    while !shared.is_stopped.load(Ordering::Acquire) {
        thread::park_timeout(CHECK_INTERVAL);
        let number = shared.breaks.load(Ordering::Acquire);
        if number != seen {
            (seen, idle_checks) = (number, 0);
        } else if number % 2 == 1 {
            // Start a new watcher before taking over, because otherwise no thread could relieve this one. If
            // the new watcher cannot start, keep watching and retry.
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
