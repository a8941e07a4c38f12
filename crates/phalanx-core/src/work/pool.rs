//! The worker pool of a run or map: lists the workers and assigns a slot to each task.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::{Entropy, Generation, NodeId, TraceParent};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{ControlService, JobClass, Reason, WorkerHandle};
use phalanx_node_core::internal::NodeSpawn;
use phalanx_placement::NeverPlaceable;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::options::Options;
use super::orphans::Orphans;
use super::scheduler::{Next, Scheduler};
use crate::control::Control;
use crate::locality::ObjectLocation;
use crate::log;
use crate::worker_list::{Listing, WorkerList};
use crate::workforce::{limited, requiring};

/// How long a task waits for a worker before the reason is logged.
const LOG_WAIT_AFTER: Duration = Duration::from_secs(10);

/// The components of a control node that `Control::run` and `Control::map` use. These handles do not keep the
/// node alive: the node stops when its last `Control` is dropped, even if tasks are running.
pub(super) struct NodeHandles {
    pub(super) service: ControlService,
    pub(super) spawn: Arc<NodeSpawn>,
    entropy: Arc<dyn Entropy>,
    workers: WorkerList,
}

pub(super) struct WorkerPool {
    pub(super) handles: NodeHandles,
    pub(super) options: Options,
    pub(super) orphans: Orphans,
    /// The caller's trace context. It is captured here because the tasks are driven from other async tasks,
    /// which lack that context.
    trace: Option<TraceParent>,
    class: ClassId,
    scheduler: Mutex<Scheduler>,
    /// The last known location of the object that the tasks must run next to.
    near: Mutex<Option<ObjectLocation>>,
    has_logged_refusal: AtomicBool,
    /// Signalled when a task ends, which may free a slot.
    freed: Notify,
    /// A fair lock, so that tasks get slots in arrival order.
    turn: tokio::sync::Mutex<()>,
}

/// A task's slot on a worker. Dropping it frees the slot.
pub(super) struct Slot {
    pool: Arc<WorkerPool>,
    worker: NodeId,
    generation: Generation,
}

impl WorkerPool {
    pub(super) fn new<C: JobClass>(control: &Control, options: Options, per_worker_max: u32) -> Arc<Self> {
        let handles = NodeHandles {
            service: control.node.control().service.clone(),
            spawn: control.node.spawn.clone(),
            entropy: control.node.environment.entropy.clone(),
            workers: control.node.service::<WorkerList>().clone(),
        };
        let trace = handles.service.trace_here();
        let (class, requirements) = requiring::<C>(options.requirements.clone());

        Arc::new(Self {
            handles,
            orphans: Orphans::default(),
            trace,
            class,
            scheduler: Mutex::new(Scheduler::new(requirements, options.preferences.clone(), per_worker_max)),
            near: Mutex::default(),
            options,
            has_logged_refusal: AtomicBool::new(false),
            freed: Notify::new(),
            turn: tokio::sync::Mutex::new(()),
        })
    }

    fn scheduler(&self) -> MutexGuard<'_, Scheduler> {
        self.scheduler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a slot for the next task. Cancellation safe.
    pub(super) async fn acquire_slot(self: &Arc<Self>) -> Result<Slot, NeverPlaceable> {
        let _turn = self.turn.lock().await;
        let since = Instant::now();
        let mut is_logged = false;

        loop {
            let freed = self.freed.notified();
            let next = self.scheduler().next(Instant::now().into_std(), self.handles.entropy.bits64());
            match next {
                Next::Start(worker, generation) => {
                    return Ok(Slot { pool: self.clone(), worker, generation });
                }
                Next::Never(why) => return Err(why),
                Next::List => self.list().await,
                Next::Wait { until, why } => {
                    if let Some(why) = why
                        && !is_logged
                        && since.elapsed() >= LOG_WAIT_AFTER
                    {
                        is_logged = true;
                        log::info!(class = %self.class.name, %why, "a task is waiting for an available worker");
                    }

                    tokio::select! {
                        biased;
                        () = freed => {}
                        () = sleep_until(until.into()) => {}
                    }
                }
            }
        }
    }

    async fn list(&self) {
        let begin = Instant::now();
        let Options { requirements, preferences, .. } = &self.options;
        let Listing { workforce, near, is_complete } =
            self.handles.workers.list(&self.class, requirements, preferences).await;
        *self.near.lock().unwrap_or_else(PoisonError::into_inner) = near;

        let now = Instant::now();
        self.scheduler().handle_list(now.into_std(), workforce, now - begin, is_complete);
    }
}

impl Slot {
    pub(super) fn worker(&self) -> &NodeId {
        &self.worker
    }

    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns a worker handle like [`handle`](Self::handle) does, for use in starting the task. If the task
    /// must run on a worker that holds a stored object, the worker first pins (reserves) that object for the
    /// task.
    ///
    /// # Errors
    /// Returns the reason if the worker cannot pin the object.
    pub(super) async fn handle_near(&self, due: Option<Instant>) -> Result<WorkerHandle, Reason> {
        let near = self.pool.near.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let worker = match near {
            Some(near) => near.pin(self.handle(due)).await?,
            None => self.handle(due),
        };
        limited(worker, &self.pool.options.requirements)
    }

    /// Returns a handle to this slot's worker. Calls through the handle time out no later than the task's
    /// deadline `due`.
    pub(super) fn handle(&self, due: Option<Instant>) -> WorkerHandle {
        let mut options = self.pool.options.call_options();
        if let Some(due) = due {
            options.deadline = options.deadline.min(due.saturating_duration_since(Instant::now()));
        }
        let worker = self.pool.handles.service.worker(self.worker.clone()).with(options);
        match self.pool.trace {
            None => worker,
            Some(trace) => worker.in_trace(trace),
        }
    }

    /// Releases the task's slot in the worker pool, after the worker refused the task for a temporary reason.
    pub(super) fn refused(self, reason: &Reason) {
        if reason.is_no_capacity() && !self.pool.has_logged_refusal.swap(true, Ordering::Relaxed) {
            let class = &self.pool.class.name;
            let worker = &self.worker;
            log::info!(%class, %worker, %reason, "a task is waiting for a worker with free capacity");
        }
        self.pool.scheduler().handle_refusal(Instant::now().into_std(), &self.worker);
    }

    /// Releases this task slot, and tells the scheduler that the slot's worker was lost.
    pub(super) fn lost(self) {
        self.pool.scheduler().handle_loss(Instant::now().into_std(), &self.worker);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pool.scheduler().handle_end(&self.worker);
        self.pool.freed.notify_one();
    }
}
