//! The worker pool of a run or map: lists the workers and assigns a slot to each task.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::{Entropy, Generation, NodeId, TraceParent};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{ControlService, JobClass, Reason, WorkerHandle};
use phalanx_membership::ClusterView;
use phalanx_placement::NeverPlaceable;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::options::Options;
use super::places::{Next, Places};
use super::strays::Strays;
use crate::choosing::{Workforce, requiring};
use crate::control::Control;
use crate::data::{DataSets, Near};
use crate::runtime::spawn::NodeSpawn;

/// How long a task waits for a worker before the reason is logged.
const TOLD_AFTER: Duration = Duration::from_secs(10);

/// The control node's components that a run or map uses. They do not keep the node alive: it stops when its
/// last handle is dropped, even if tasks are running.
pub(super) struct Hands {
    pub(super) service: ControlService,
    pub(super) spawn: Arc<NodeSpawn>,
    view: watch::Receiver<Arc<ClusterView>>,
    entropy: Arc<dyn Entropy>,
    data: DataSets,
}

pub(super) struct Crew {
    pub(super) hands: Hands,
    pub(super) options: Options,
    pub(super) strays: Strays,
    /// The caller's trace, captured because its tasks are driven from other async tasks.
    trace: Option<TraceParent>,
    class: ClassId,
    places: Mutex<Places>,
    /// The last known location of the object that the tasks must run next to.
    near: Mutex<Option<Near>>,
    /// Signalled when a task ends, which may free a slot.
    freed: Notify,
    /// A fair lock, so that tasks get slots in arrival order.
    turn: tokio::sync::Mutex<()>,
}

/// A task's slot on a worker. Dropping it frees the slot.
pub(super) struct Place {
    crew: Arc<Crew>,
    worker: NodeId,
    generation: Generation,
}

impl Crew {
    pub(super) fn new<C: JobClass>(control: &Control, options: Options, per_worker_max: u32) -> Arc<Self> {
        let hands = Hands {
            service: control.handles.service.clone(),
            spawn: control.node.spawn.clone(),
            view: control.cluster(),
            entropy: control.handles.entropy.clone(),
            data: control.handles.data.clone(),
        };
        let trace = hands.service.trace_here();
        let (class, requirements) = requiring::<C>(options.requirements.clone());
        Arc::new(Self {
            hands,
            strays: Strays::default(),
            trace,
            class,
            places: Mutex::new(Places::new(requirements, options.preferences.clone(), per_worker_max)),
            near: Mutex::default(),
            options,
            freed: Notify::new(),
            turn: tokio::sync::Mutex::new(()),
        })
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a slot for the next task. Cancellation safe.
    pub(super) async fn place(self: &Arc<Self>) -> Result<Place, NeverPlaceable> {
        let _turn = self.turn.lock().await;
        let (since, mut is_told) = (Instant::now(), false);
        loop {
            let freed = self.freed.notified();
            let next = self.places().next(Instant::now().into_std(), self.hands.entropy.bits64());
            match next {
                Next::Start(worker, generation) => {
                    return Ok(Place { crew: self.clone(), worker, generation });
                }
                Next::Never(why) => return Err(why),
                Next::List => self.list().await,
                Next::Wait { until, why } => {
                    if let Some(why) = why
                        && !is_told
                        && since.elapsed() >= TOLD_AFTER
                    {
                        is_told = true;
                        tracing::info!(class = %self.class.name, %why, "a task is waiting for an available worker");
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
        let nodes = self.hands.service.nodes().await;
        let is_whole = {
            let view = self.hands.view.borrow();
            !nodes.silent.iter().any(|control| view.is_alive(control))
        };
        let mut workforce = Workforce::new(nodes, self.hands.entropy.bits64());
        if let Some(object) = self.options.requirements.object() {
            let near = Near::look(&self.hands.data, object).await;
            workforce.note_near(&near);
            *self.near.lock().unwrap_or_else(PoisonError::into_inner) = Some(near);
        }
        if !self.options.preferences.spreads().is_empty() {
            workforce.count(&self.hands.service.tasks().await, &self.class);
        }
        let now = Instant::now();
        self.places().handle_list(now.into_std(), workforce, now - begin, is_whole);
    }
}

impl Place {
    pub(super) fn worker(&self) -> &NodeId {
        &self.worker
    }

    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    /// Like [`handle`](Self::handle), for starting the task. If the task must run next to an object, the
    /// worker pins that object first.
    ///
    /// # Errors
    /// Returns the reason if the worker cannot pin the object.
    pub(super) async fn handle_near(&self, due: Option<Instant>) -> Result<WorkerHandle, Reason> {
        let near = self.crew.near.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match near {
            Some(near) => near.hold(self.handle(due)).await,
            None => Ok(self.handle(due)),
        }
    }

    /// Returns a handle to the worker whose calls time out no later than the task's deadline `due`.
    pub(super) fn handle(&self, due: Option<Instant>) -> WorkerHandle {
        let mut options = self.crew.options.call_options();
        if let Some(due) = due {
            options.deadline = options.deadline.min(due.saturating_duration_since(Instant::now()));
        }
        let worker = self.crew.hands.service.worker(self.worker.clone()).with(options);
        match self.crew.trace {
            None => worker,
            Some(trace) => worker.in_trace(trace),
        }
    }

    /// Releases the slot after the worker refused the task for a temporary reason.
    pub(super) fn refused(self) {
        self.crew.places().handle_refusal(Instant::now().into_std(), &self.worker);
    }

    /// Releases the slot after the worker was lost.
    pub(super) fn lost(self) {
        self.crew.places().handle_loss(Instant::now().into_std(), &self.worker);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.crew.places().handle_end(&self.worker);
        self.crew.freed.notify_one();
    }
}
