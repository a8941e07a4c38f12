//! The two sides of a job class that applications implement: the worker's [`JobHandler`] and the control
//! node's [`EventHandler`].

use std::future::Future;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Generation, NodeId, TraceParent};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admission::Admission;
use crate::class::JobClass;
use crate::context::{RequestContext, TaskContext};
use crate::items::Launcher;
use crate::outcome::TaskError;
use crate::pinned_input::Shelf;
use crate::spans::current_trace;
use crate::wire::{Instance, OnDisconnect, TaskId};

/// The worker's side of a job class, which answers requests and runs tasks.
///
/// `request` and `task` refuse the call by default, so a handler implements only what its class needs. A
/// panic or an error ends only the affected request or task, with a reason. The futures run on threads
/// reserved for user code. A handler that blocks therefore delays no heartbeats, but it does delay other
/// handlers, so wrap long blocking work in `cx.blocking`.
///
/// # Examples
///
/// ```
/// use std::collections::HashMap;
///
/// use phalanx_jobs::{JobHandler, RequestContext, job_class};
///
/// job_class! { struct Stock = "stock", version 1 { request: String => u32, error: String } }
///
/// // Register this handler with `.job::<Stock>(warehouse)` on the worker's builder.
/// struct Warehouse {
///     stock: HashMap<String, u32>,
/// }
///
/// impl JobHandler<Stock> for Warehouse {
///     async fn request(&self, _cx: RequestContext, sku: String) -> Result<u32, String> {
///         self.stock.get(&sku).copied().ok_or_else(|| format!("unknown product {sku}"))
///     }
/// }
/// ```
pub trait JobHandler<C: JobClass>: Send + Sync + 'static {
    /// Answers a request. The future is dropped when the deadline passes or the caller goes away.
    fn request(
        &self,
        cx: RequestContext,
        request: C::Request,
    ) -> impl Future<Output = Result<C::Reply, C::Error>> + Send {
        let _ = request;
        async move { cx.refuse().await }
    }

    /// Runs a task. The task lasts as long as the returned future, and survives lost links and moves of the
    /// worker's proxy. If the task is asked to stop and does not finish within the grace period, the future
    /// is dropped.
    fn task(
        &self,
        cx: TaskContext<C>,
        task: C::Task,
    ) -> impl Future<Output = Result<C::Output, C::Error>> + Send {
        let _ = task;
        async move { cx.refuse().await }
    }

    /// Returns the maximum number of tasks that this handler runs concurrently, or `None` if only the
    /// worker's limit applies. The worker calls this once, at startup.
    ///
    /// If a task that belongs to a job would exceed this limit, the worker refuses to start it, so that the
    /// job supervisor picks another worker. A task that a caller starts directly is not refused this way. It
    /// still reaches the handler, and the caller gets the handler's own error.
    fn tasks_max(&self) -> Option<usize> {
        None
    }

    /// Returns this handler's tasks that outlived the previous worker process. Such a task either is still
    /// running outside the worker, or has ended without its end being reported.
    ///
    /// The worker calls this once, before it has an owner. It resumes each task under its original ID by
    /// calling [`JobHandler::task`] with [`TaskContext::is_kept`] set. All other tasks from before the
    /// restart are lost.
    ///
    /// If this method panics or takes longer than [`KEPT_TIMEOUT`](crate::KEPT_TIMEOUT), its future is
    /// dropped and none of the handler's tasks are resumed.
    fn kept(&self) -> impl Future<Output = Vec<Kept<C>>> + Send {
        async { Vec::new() }
    }

    /// Returns the value that [`TaskContext::reservation`] had for a task that [`kept`](Self::kept) has just reported.
    /// The worker reserves the same amounts and devices again, before it accepts other work.
    fn kept_reservation(&self, task: &TaskId) -> Vec<u8> {
        let _ = task;
        Vec::new()
    }

    /// Returns the store that provides pinned inputs to tasks of every class on this worker. At most one
    /// handler per worker may have one.
    fn shelf(&self) -> Option<Arc<dyn Shelf>> {
        None
    }

    /// Returns the tags of the extensions that the handler reads from [`TaskContext::extensions`]. The worker
    /// refuses a start that has any other critical extension.
    #[doc(hidden)]
    fn extension_tags(&self) -> &'static [u16] {
        &[]
    }

    /// Returns the value that [`TaskContext::user`] had for a [kept](Self::kept) task before the restart.
    #[doc(hidden)]
    fn kept_user(&self, _task: &TaskId) -> Option<String> {
        None
    }

    /// Returns how long ago a [kept](Self::kept) task was first started.
    #[doc(hidden)]
    fn kept_age(&self, _task: &TaskId) -> Option<Duration> {
        None
    }

    /// Returns the hook that reserves what the class's tasks need. The worker calls this once, at startup.
    #[doc(hidden)]
    fn admission(&self) -> Option<Arc<dyn Admission>> {
        None
    }

    /// Returns whether the class's requests and transfers follow the output of its tasks. Such calls can last as long as a
    /// task, so a worker that shuts down does not wait for them, and serves them to the end.
    #[doc(hidden)]
    fn is_followed(&self) -> bool {
        false
    }

    /// Returns the launcher of the class's batch items. Without one, each item is a call of [`task`](Self::task).
    #[doc(hidden)]
    fn launcher(&self) -> Option<Arc<dyn Launcher>> {
        None
    }
}

/// A task that survived a restart of its worker's process.
#[derive(Debug, Clone)]
pub struct Kept<C: JobClass> {
    /// The ID that the task had before the restart.
    pub id: TaskId,
    /// What the task does when the worker has no owner: the value of [`TaskContext::on_disconnect`] before
    /// the restart.
    pub on_disconnect: OnDisconnect,
    /// The job, instance and attempt that the task belongs to: the value of [`TaskContext::instance`] before
    /// the restart.
    pub instance: Option<Instance>,
    /// The input passed to [`JobHandler::task`] to resume the task. It need not contain all of the original
    /// input.
    pub task: C::Task,
}

/// The origin and sequence number of a task's event.
#[derive(Debug, Clone)]
pub struct EventContext {
    /// The worker that runs the task.
    pub worker: NodeId,
    /// The generation of the worker's process. Together with `task` and `sequence`, it identifies the event
    /// uniquely.
    pub generation: Generation,
    /// The task that emitted the event.
    pub task: TaskId,
    /// The event's sequence number within its task, starting at 1. After a control node crashes, an event may
    /// be redelivered with the same number. A call that handles no event gets the number of the next one.
    pub sequence: u64,
}

impl EventContext {
    /// Returns the event's trace and the handler's span in it. Call this directly in the handler: async tasks
    /// and threads that the handler spawns do not inherit the trace.
    #[must_use]
    pub fn trace(&self) -> Option<TraceParent> {
        current_trace()
    }
}

/// The control node's side of a job class, which handles the events of its tasks.
///
/// The handler is each task's *controller*. It runs on the control node that owns the task's worker, and its state moves
/// with the worker. It acts through `EventContext::task`, and any control node reads the state with `TaskHandle::state`.
///
/// The events of one task are delivered one at a time, in order. An event is acknowledged to the worker only
/// after the handler returns, so if the control node crashes, the event is redelivered rather than lost.
///
/// A handover of the worker waits 30 seconds for a running handler. The handler's future is then dropped, and the
/// worker's next owner gets the unacknowledged events again.
pub trait EventHandler<C: JobClass>: Send + Sync + 'static {
    /// The state that the handler keeps for each task. It moves with the worker's proxy. The worker also
    /// stores it as a checkpoint, provided that it passes [`check_payload`](crate::check_payload) and does not exceed
    /// [`CHECKPOINT_BYTES_MAX`](crate::wire::CHECKPOINT_BYTES_MAX). See [`state_lost`](Self::state_lost).
    type State: Default + Serialize + DeserializeOwned + Send + 'static;

    /// Initializes the state of a task that has started. `name` is set for a named task.
    ///
    /// This is the first call for each state, so it is repeated before [`state_lost`](Self::state_lost). It is also repeated
    /// if the task changes its owner before the worker has stored any state.
    fn started(
        &self,
        cx: &EventContext,
        state: &mut Self::State,
        name: Option<&str>,
    ) -> impl Future<Output = ()> + Send {
        let _ = (cx, state, name);
        async {}
    }

    /// Handles one event of a task.
    fn event(
        &self,
        cx: &EventContext,
        state: &mut Self::State,
        event: C::Event,
    ) -> impl Future<Output = ()> + Send;

    /// Handles a gap: the events with the `missing` sequence numbers did not fit in the worker's outbox and
    /// are lost. The gap before the end of a lost task reaches to `u64::MAX`, because its last event is unknown.
    fn gap(
        &self,
        cx: &EventContext,
        state: &mut Self::State,
        missing: RangeInclusive<u64>,
    ) -> impl Future<Output = ()> + Send {
        let _ = (cx, state, missing);
        async {}
    }

    /// Handles the end of a task. No more events of the task follow.
    ///
    /// The end is [`TaskError::Lost`] if the task's worker has restarted without it, was forgotten, or has been absent
    /// for [`lost_after`](Self::lost_after).
    fn ended(
        &self,
        cx: &EventContext,
        state: &mut Self::State,
        end: Result<C::Output, TaskError<C::Error>>,
    ) -> impl Future<Output = ()> + Send {
        let _ = (cx, state, end);
        async {}
    }

    /// Handles a link to a task's worker that has been lost for a second. The task may still be running. Either
    /// [`resumed`](Self::resumed) or [`ended`](Self::ended) follows, possibly on another control node.
    fn disconnected(&self, cx: &EventContext, state: &Self::State) -> impl Future<Output = ()> + Send {
        let _ = (cx, state);
        async {}
    }

    /// Handles a new link to a task's worker: the worker has reconnected, or has moved here from another control node.
    fn resumed(&self, cx: &EventContext, state: &Self::State) -> impl Future<Output = ()> + Send {
        let _ = (cx, state);
        async {}
    }

    /// Handles the loss of a task's state, which has been replaced by a new one. This is called before the next event, gap
    /// or end, and may rebuild the state.
    ///
    /// A state is lost if its task moves to another control node while the state cannot be stored or read back, if the
    /// task survives a restart of its worker, and if a named task is lost together with its owner.
    fn state_lost(&self, cx: &EventContext, state: &mut Self::State) -> impl Future<Output = ()> + Send {
        let _ = (cx, state);
        async {}
    }

    /// Returns how long a task's worker may be unreachable before the task [ends](Self::ended) as lost. If the worker
    /// returns later, the task is stopped, and the handler is not called again.
    ///
    /// The default is one day. A worker whose process is known to have crashed gets at most two minutes, and a named task
    /// ends when it loses its name. The control node calls this once, at startup.
    fn lost_after(&self) -> Duration {
        Duration::from_secs(24 * 60 * 60)
    }

    /// Returns whether the handler has no use for the ends of tasks, so that none needs to be declared lost.
    #[doc(hidden)]
    fn ignores_ends(&self) -> bool {
        false
    }
}
