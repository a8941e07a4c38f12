//! Spawns a node's tasks (the framework's on one thread, the user's on others) and stops them all on
//! shutdown.
//!
//! The rest of the node cannot work without a framework task that has panicked, so the node shuts down. See
//! `Running::shut_down_on_panic`.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use phalanx_base::{Spawn, Threads, Work};
use tokio::sync::{SetOnce, oneshot};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::bulk_thread::LazyBulkThread;
use super::dedicated_thread::DedicatedThread;
use super::node_thread::NodeThread;

/// A [`Spawn`] implementation that runs the framework's tasks on one thread. User code runs on that thread
/// too, as long as it is quick. Otherwise it runs on a pool with one thread per core. Up to 32 spare threads
/// are added while handlers block the whole pool.
///
/// Blocking code never delays heartbeats, whether it runs here or on the caller's own runtime. If user code
/// blocks the framework's thread, another thread takes over the framework's tasks.
///
/// The framework uses one thread because a link, its session and their callers wake each other for every
/// packet. On one thread, a wake-up is a queue push. Across threads, it needs a system call and a lock, which
/// accounted for a third of the time of a small call. Transfers and topics each get a separate thread on
/// first use, so that work such as encryption and hashing delays nothing else.
pub struct TokioSpawn {
    node: NodeThread,
    bulk: LazyBulkThread,
    /// The thread for topics, started on first use. `None` if it failed to start.
    topics: OnceLock<Option<DedicatedThread>>,
}

phalanx_base::opaque_debug!(TokioSpawn);

impl TokioSpawn {
    /// Starts the threads.
    ///
    /// # Errors
    /// Returns an error if the threads cannot be started.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { node: NodeThread::start()?, bulk: LazyBulkThread::default(), topics: OnceLock::new() })
    }
}

impl Spawn for TokioSpawn {
    fn spawn(&self, work: Work) {
        self.node.spawn(work);
    }

    fn spawn_bulk(&self, work: Work) {
        match self.bulk.get() {
            Some(bulk) => bulk.spawn(work),
            None => self.node.spawn(work),
        }
    }

    fn spawn_topics(&self, work: Work) {
        let start = || {
            let started = DedicatedThread::start("phalanx-topics", || ());
            started.inspect_err(|error| tracing::warn!(%error, "cannot start the topics thread; using the node's thread instead")).ok()
        };
        match self.topics.get_or_init(start) {
            Some(topics) => topics.spawn(work),
            None => self.node.spawn(work),
        }
    }

    fn spawn_user(&self, work: Work) {
        self.node.spawn_user(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.node.spawn_blocking(work);
    }

    fn spawn_brief(&self, work: Box<dyn FnOnce() + Send>) {
        self.node.spawn_brief(work);
    }

    fn threads(&self) -> Threads {
        self.node.threads()
    }
}

/// A spawner whose tasks are cancelled when the node stops.
pub struct NodeSpawn {
    inner: Arc<dyn Spawn>,
    lifecycle: Arc<Lifecycle>,
}

phalanx_base::opaque_debug!(NodeSpawn);

/// How long a stopping node waits for user code. Non-blocking code ends at once; code that still blocks is
/// abandoned with its thread.
const BLOCKED_GRACE: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Lifecycle {
    tracker: TaskTracker,
    user: TaskTracker,
    stop: CancellationToken,
    /// Whether `stop` is cancelled, readable without a lock.
    is_stopping: AtomicBool,
    /// The panic message of the first framework task that panicked.
    panicked: SetOnce<String>,
}

/// The origin of a task, which determines the effect of a panic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TaskKind {
    /// A framework task. Its panic shuts the node down.
    Framework,
    /// An async task that handles one peer's input. Nothing else in the node depends on this task.
    Peer,
    User,
}

impl Lifecycle {
    /// Records and logs the panic of a framework task.
    fn record_panic(&self, panic: &(dyn Any + Send)) {
        let message = panic.downcast_ref::<&str>().copied().map(str::to_owned);
        let message = message.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        // The first panic is the most informative.
        if self.panicked.set(message.clone()).is_ok() && !self.is_stopping() {
            tracing::error!(
                "the node is shutting down because an internal task panicked: {message}; restart it"
            );
        }
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.stop.cancel();
        self.tracker.close();
        self.user.close();
    }
}

impl NodeSpawn {
    pub(crate) fn new(inner: Arc<dyn Spawn>) -> Self {
        Self { inner, lifecycle: Arc::default() }
    }

    fn until_stopped(&self, kind: TaskKind, work: Work) -> Work {
        let lifecycle = self.lifecycle.clone();
        let tracker = if kind == TaskKind::User { &self.lifecycle.user } else { &self.lifecycle.tracker };
        Box::pin(tracker.track_future(async move {
            if lifecycle.is_stopping() {
                return;
            }
            let mut work = AssertUnwindSafe(work).catch_unwind();
            // Most tasks finish on their first poll, and need not register for cancellation.
            let ended = match poll_fn(|cx| Poll::Ready(work.poll_unpin(cx))).await {
                Poll::Ready(ended) => ended,
                // A cancelled task counts as finished.
                Poll::Pending => lifecycle.stop.run_until_cancelled(work).await.unwrap_or(Ok(())),
            };
            if let Err(panic) = ended {
                if kind == TaskKind::Framework {
                    lifecycle.record_panic(panic.as_ref());
                }
                // Propagate the panic, so that the runtime ends the task and the simulator reports it.
                resume_unwind(panic);
            }
        }))
    }

    /// Resolves to the panic message when a framework task panics.
    pub(crate) fn panicked(&self) -> impl Future<Output = String> + Send + 'static {
        let life = self.lifecycle.clone();
        async move { life.panicked.wait().await.clone() }
    }

    /// Returns the panic message if a framework task has panicked.
    pub fn panic(&self) -> Option<&String> {
        self.lifecycle.panicked.get()
    }

    /// Returns a spawner for the socket's tasks. Stopping the node does not cancel them, because they must
    /// run until the last packet is sent.
    pub(crate) fn for_socket(&self) -> Arc<dyn Spawn> {
        Arc::new(SocketSpawn { inner: self.inner.clone(), life: self.lifecycle.clone() })
    }

    /// Spawns a task that handles one peer's stream. A panic in it is a bug, but a peer could trigger it on
    /// every node, so it calls `on_panic` instead of shutting the node down.
    pub(crate) fn spawn_for_peer(&self, work: Work, on_panic: impl FnOnce() + Send + 'static) {
        let work = async move {
            if let Err(panic) = AssertUnwindSafe(work).catch_unwind().await {
                on_panic();
                resume_unwind(panic);
            }
        };
        self.inner.spawn(self.until_stopped(TaskKind::Peer, Box::pin(work)));
    }

    /// Spawns user code. The returned future resolves to its output, or to `None` if it panics or the node
    /// stops first.
    pub fn spawn_with_output<F>(&self, code: F) -> impl Future<Output = Option<F::Output>> + Send + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (sender, outcome) = oneshot::channel();
        self.spawn_user(Box::pin(async move {
            // The caller may have dropped the future.
            let _ = sender.send(code.await);
        }));
        async move { outcome.await.ok() }
    }

    /// Spawns a write to the node's store. Shutdown waits for it, so that the store is free for the next
    /// start.
    pub(crate) fn spawn_write(&self, work: impl FnOnce() + Send + 'static) {
        let in_flight = self.lifecycle.tracker.token();
        self.inner.spawn_brief(Box::new(move || {
            work();
            drop(in_flight);
        }));
    }

    /// Cancels all tasks and waits for them to end. User code that blocks for longer than [`BLOCKED_GRACE`]
    /// is left running.
    pub(crate) async fn stop(&self) {
        self.lifecycle.stop();
        self.lifecycle.tracker.wait().await;
        if timeout(BLOCKED_GRACE, self.lifecycle.user.wait()).await.is_err() {
            tracing::warn!(
                left = self.lifecycle.user.len(),
                "handlers or other user code are blocking their threads; stopping the node without \
                 waiting for them"
            );
        }
    }

    /// Cancels all tasks without waiting for them to end.
    pub(crate) fn stop_soon(&self) {
        self.lifecycle.stop();
    }

    /// Returns whether the node has been asked to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.lifecycle.is_stopping()
    }

    /// Resolves when the node is asked to stop.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        self.lifecycle.stop.clone().cancelled_owned()
    }
}

impl Spawn for NodeSpawn {
    fn spawn(&self, work: Work) {
        self.inner.spawn(self.until_stopped(TaskKind::Framework, work));
    }

    fn spawn_bulk(&self, work: Work) {
        self.inner.spawn_bulk(self.until_stopped(TaskKind::Framework, work));
    }

    fn spawn_topics(&self, work: Work) {
        self.inner.spawn_topics(self.until_stopped(TaskKind::Framework, work));
    }

    fn spawn_user(&self, work: Work) {
        self.inner.spawn_user(self.until_stopped(TaskKind::User, work));
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.inner.spawn_blocking(work);
    }

    fn spawn_brief(&self, work: Box<dyn FnOnce() + Send>) {
        let life = self.lifecycle.clone();
        self.inner.spawn_brief(Box::new(move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
                life.record_panic(panic.as_ref());
                resume_unwind(panic);
            }
        }));
    }

    fn threads(&self) -> Threads {
        self.inner.threads()
    }
}

/// A spawner for the tasks of a node's socket. It records their panics but never cancels them.
struct SocketSpawn {
    inner: Arc<dyn Spawn>,
    life: Arc<Lifecycle>,
}

impl SocketSpawn {
    fn record_panics(&self, work: Work) -> Work {
        let life = self.life.clone();
        Box::pin(async move {
            if let Err(panic) = AssertUnwindSafe(work).catch_unwind().await {
                life.record_panic(panic.as_ref());
                resume_unwind(panic);
            }
        })
    }
}

impl Spawn for SocketSpawn {
    fn spawn(&self, work: Work) {
        self.inner.spawn(self.record_panics(work));
    }

    fn spawn_bulk(&self, work: Work) {
        self.inner.spawn_bulk(self.record_panics(work));
    }

    fn spawn_topics(&self, work: Work) {
        self.inner.spawn_topics(self.record_panics(work));
    }

    fn spawn_user(&self, work: Work) {
        self.inner.spawn_user(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.inner.spawn_blocking(work);
    }

    fn spawn_brief(&self, work: Box<dyn FnOnce() + Send>) {
        self.inner.spawn_brief(work);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn node_stops_despite_blocked_handler() {
        let spawn = NodeSpawn::new(Arc::new(TokioSpawn::new().unwrap()));
        let (_never, blocked) = mpsc::sync_channel::<()>(0);
        let (begin, begun) = oneshot::channel();
        drop(spawn.spawn_with_output(async move {
            begin.send(()).unwrap();
            blocked.recv()
        }));
        begun.await.unwrap();
        timeout(TIMEOUT, spawn.stop()).await.unwrap();
    }

    #[tokio::test]
    async fn only_framework_panics_are_recorded() {
        let spawn = NodeSpawn::new(Arc::new(TokioSpawn::new().unwrap()));
        assert_eq!(
            timeout(TIMEOUT, spawn.spawn_with_output(async { panic!("user panic") })).await.unwrap(),
            None::<()>
        );
        let (sender, receiver) = oneshot::channel();
        spawn.spawn_for_peer(Box::pin(async { panic!("peer panic") }), move || sender.send(()).unwrap());
        timeout(TIMEOUT, receiver).await.unwrap().unwrap();
        assert_eq!(spawn.panic(), None);
        spawn.spawn(Box::pin(async {
            tokio::task::yield_now().await;
            panic!("framework {}", "panic");
        }));
        assert_eq!(timeout(TIMEOUT, spawn.panicked()).await.unwrap(), "framework panic");
        for start in [
            |spawn: &NodeSpawn| spawn.for_socket().spawn(Box::pin(async { panic!("socket panic") })),
            |spawn: &NodeSpawn| spawn.spawn_brief(Box::new(|| panic!("disk panic"))),
        ] {
            let spawn = NodeSpawn::new(Arc::new(TokioSpawn::new().unwrap()));
            start(&spawn);
            assert_ne!(timeout(TIMEOUT, spawn.panicked()).await.unwrap(), "");
        }
    }

    /// A store write must complete even while user code blocks more threads than tokio's blocking pool has.
    #[tokio::test]
    async fn blocked_user_code_does_not_delay_store_writes() {
        let spawn = NodeSpawn::new(Arc::new(TokioSpawn::new().unwrap()));
        let (release, blocked) = mpsc::sync_channel::<()>(0);
        let blocked = Arc::new(std::sync::Mutex::new(blocked));
        for _ in 0..600 {
            let blocked = blocked.clone();
            spawn.spawn_blocking(Box::new(move || assert!(blocked.lock().unwrap().recv().is_err())));
        }
        let (written, is_written) = oneshot::channel();
        spawn.spawn_write(move || written.send(()).unwrap());
        timeout(TIMEOUT, is_written).await.unwrap().unwrap();
        drop(release);
    }
}
