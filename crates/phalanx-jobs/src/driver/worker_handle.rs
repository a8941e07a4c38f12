//! The handle through which an application calls a worker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Generation, NodeId, Resources, TraceParent};

use super::call::{CallResult, EntryPoint, Guarded};
use super::control::ControlService;
use super::gateway::Gateway;
use super::gateway_guard::{Authorizer, GatewayGuard};
use super::now;
use super::operation_error::OperationError;
use super::task_handle::TaskHandle;
use crate::attempts::{Attempts, CallOptions};
use crate::class::{JobClass, Nothing};
use crate::codec;
use crate::compat::pin_trailer;
use crate::extensions::Extensions;
use crate::ledger::{Needs, TasksMax};
use crate::operations::{Operation, OperationReply, Operations};
use crate::outcome::{CallError, Outcome, Reason};
use crate::pinned_input::PinId;
use crate::wire::{CallId, ClassId, Instance, OnDisconnect, TaskId, Verb};

/// A handle for calling a worker by name. It is cheap to clone, and creating or dropping it has no side
/// effects.
///
/// # Examples
///
/// ```
/// # use phalanx_jobs::job_class;
/// job_class! {
///     struct Transcode = "transcode", version 1 { request: () => usize, task: String => u64 }
/// }
///
/// # async fn example(worker: phalanx_jobs::WorkerHandle) -> Result<(), Box<dyn std::error::Error>> {
/// // `worker` comes from `control.worker(id)`.
/// let queued = worker.request::<Transcode>(()).await?;
/// if queued < 10 {
///     let task = worker.start::<Transcode>("intro.mp4".to_owned()).await?;
///     println!("transcoded {} frames", task.output().await?);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct WorkerHandle {
    service: EntryPoint,
    worker: NodeId,
    options: CallOptions,
    on_disconnect: OnDisconnect,
    instance: Option<Instance>,
    pin: Option<PinId>,
    pub(super) extensions: Extensions,
    /// The ID of the next start, if it has been recorded.
    pub(super) start_id: Option<Box<CallId>>,
}

phalanx_base::opaque_debug!(WorkerHandle, id);

impl ControlService {
    /// Returns a handle to the worker with the given name. This does no I/O; if the name is unknown, calls
    /// through the handle fail.
    #[must_use]
    pub fn worker(&self, worker: NodeId) -> WorkerHandle {
        WorkerHandle::new(EntryPoint::Control(self.clone()), worker)
    }

    /// Like [`worker`](Self::worker), but permits only the calls and transfers that `guard` allows.
    #[doc(hidden)]
    #[must_use]
    pub fn guarded_worker(&self, worker: NodeId, guard: Arc<dyn GatewayGuard>) -> WorkerHandle {
        let guarded = Guarded { service: self.clone(), authorizer: Authorizer::new(guard) };
        WorkerHandle::new(EntryPoint::Guarded(Arc::new(guarded)), worker)
    }
}

impl Gateway {
    /// Returns a handle to the worker with the given name. This does no I/O; if the name is unknown, calls
    /// through the handle fail.
    #[must_use]
    pub fn worker(&self, worker: NodeId) -> WorkerHandle {
        WorkerHandle::new(EntryPoint::Gateway(self.clone()), worker)
    }
}

impl WorkerHandle {
    pub(super) fn new(service: EntryPoint, worker: NodeId) -> Self {
        let options = CallOptions::default();
        let on_disconnect = OnDisconnect::default();
        Self {
            service,
            worker,
            options,
            on_disconnect,
            instance: None,
            pin: None,
            extensions: Extensions::default(),
            start_id: None,
        }
    }

    /// Returns the worker's name.
    #[must_use]
    pub fn id(&self) -> &NodeId {
        &self.worker
    }

    /// Returns whether the gateway connection behind this handle is lost. If so, every further call fails
    /// regardless of the worker's state; get a new handle through another control node. Always `false` for
    /// handles created on a control node.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.service.is_lost()
    }

    /// Returns a handle to the same worker that uses `options` for its calls.
    #[must_use]
    pub fn with(mut self, options: CallOptions) -> Self {
        self.options = options;
        self
    }

    /// Returns a handle whose calls belong to `trace`, as do the calls through the task handles that it
    /// creates.
    ///
    /// Use this in an application that manages its own traces. With a [`Tracer`](crate::Tracer), and inside
    /// handlers, calls pick up their trace automatically.
    ///
    /// ```
    /// # use phalanx_jobs::{TraceParent, WorkerHandle};
    /// fn traced(worker: WorkerHandle, header: &str) -> WorkerHandle {
    ///     // `header` is the `traceparent` header of an HTTP request. Ignore it if it is invalid.
    ///     match header.parse::<TraceParent>() {
    ///         Ok(trace) => worker.in_trace(trace),
    ///         Err(_) => worker,
    ///     }
    /// }
    /// ```
    #[must_use]
    pub fn in_trace(mut self, trace: TraceParent) -> Self {
        self.service = self.service.in_trace(trace);
        self
    }

    /// Sets what the tasks started through this handle do when the worker loses its owner.
    #[must_use]
    pub fn on_disconnect(mut self, on_disconnect: OnDisconnect) -> Self {
        self.on_disconnect = on_disconnect;
        self
    }

    /// Marks a task started through this handle as the given attempt of a job instance.
    ///
    /// The worker uses the attempt number for fencing. It accepts an attempt at once if the number is higher
    /// than any that it has seen for the instance since it last restarted. Otherwise it refuses the attempt
    /// with [`Reason::Superseded`] before anything runs. If an earlier attempt is still running on the
    /// worker, it is asked to stop within [`SUPERSEDED_GRACE`](crate::SUPERSEDED_GRACE), and the new one
    /// stays [`Starting`](crate::TaskState::Starting) until the earlier one has ended.
    #[must_use]
    pub fn for_instance(mut self, instance: Instance) -> Self {
        self.instance = Some(instance);
        self
    }

    /// Attaches a pinned input, which is data that the worker has reserved under the ID `held`, to a task
    /// that is started through this handle. Each pinned input can be used by only one task. See
    /// [`Shelf`](crate::Shelf).
    #[must_use]
    pub fn beside(mut self, held: u128) -> Self {
        self.pin = Some(PinId(held));
        self
    }

    /// Sets the extension list of the tasks that are started through this handle. If the task's handler or a
    /// node on the way does not support a critical extension, the start fails with [`Reason::NotSupported`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_extensions(mut self, extensions: Extensions) -> Self {
        self.extensions = extensions;
        self
    }

    /// Adds to the extension list the resources that each task reserves, and the number of tasks at which the
    /// worker refuses it. Call this after [`with_extensions`](Self::with_extensions).
    ///
    /// # Errors
    ///
    /// Returns [`Reason::Malformed`] if the list has no capacity left.
    #[doc(hidden)]
    pub fn with_limits(mut self, needs: Resources, tasks_max: Option<u32>) -> Result<Self, Reason> {
        if !needs.is_empty() {
            self.extensions = self.extensions.with(&Needs(needs)).map_err(|_| Reason::Malformed)?;
        }
        if let Some(max) = tasks_max {
            self.extensions = self.extensions.with(&TasksMax(max)).map_err(|_| Reason::Malformed)?;
        }
        Ok(self)
    }

    /// Sends a request to the worker and returns its reply. The request runs at most once. Dropping the
    /// future cancels it.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the request ran, and so whether it is safe to retry.
    pub async fn request<C: JobClass>(&self, request: C::Request) -> Result<C::Reply, CallError<C::Error>> {
        let body = codec::encode(&request).map_err(CallError::NotExecuted)?;
        let verb = Verb::Request { class: codec::class_id::<C>(), body };
        self.service.call(&self.worker, &verb, None, &self.options).await.outcome.typed()
    }

    /// Like [`request`](Self::request), for a class that is known only by name, and whose messages are strings,
    /// as [`Json`](crate::Json) is.
    ///
    /// # Errors
    ///
    /// Same as [`request`](Self::request).
    #[doc(hidden)]
    pub async fn request_text(&self, class: ClassId, request: String) -> Result<String, CallError<String>> {
        let verb = Verb::Request { class, body: codec::encode(&request).map_err(CallError::NotExecuted)? };
        self.service.call(&self.worker, &verb, None, &self.options).await.outcome.typed()
    }

    /// Starts a task on the worker. The task starts at most once. Dropping the future does not stop a task
    /// that has started.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the task may have started.
    pub async fn start<C: JobClass>(&self, task: C::Task) -> Result<TaskHandle<C>, CallError<C::Error>> {
        let body = codec::encode(&task).map_err(CallError::NotExecuted)?;
        let split = codec::encode_split::<C>(&task);
        let called = self.start_body(codec::class_id::<C>(), body, split, None).await;
        match (called.outcome, called.generation) {
            (Outcome::Done(_), Some(generation)) => Ok(self.task_handle(generation, TaskId(called.id))),
            (outcome, _) => match outcome.typed::<(), C::Error>() {
                Err(error) => Err(error),
                Ok(()) => Err(CallError::Unknown(Reason::OtherGeneration)),
            },
        }
    }

    /// Returns a handle to an existing task on this worker, which any caller on any control node may have
    /// started. This also works for a finished task while the worker retains its outcome. Dropping the future
    /// cancels the query.
    ///
    /// # Errors
    ///
    /// Returns a [`CallError`] with [`Reason::NoSuchTask`] if the worker has no such task or the task is of
    /// another class, and with [`Reason::OtherVersion`] if its class version differs. Other errors mean that
    /// the worker could not be queried.
    pub async fn task<C: JobClass>(&self, task: &TaskId) -> Result<TaskHandle<C>, OperationError> {
        let body = codec::encode(&Operation::Task { task: task.clone() }).map_err(CallError::NotExecuted)?;
        let verb = Verb::Request { class: codec::class_id::<Operations>(), body };
        let called = self.service.call(&self.worker, &verb, None, &self.options).await;
        let reply = called.outcome.typed::<OperationReply, Nothing>()?;
        let (OperationReply::Task(details), Some(generation)) = (reply, called.generation) else {
            return Err(CallError::Unknown(Reason::Malformed));
        };
        let class = details.ok_or(CallError::NotExecuted(Reason::NoSuchTask))?.class;
        if class.name != C::NAME {
            return Err(CallError::NotExecuted(Reason::NoSuchTask));
        }
        if class.version != C::VERSION {
            let other = Reason::OtherVersion { ours: C::VERSION, theirs: class.version };
            return Err(CallError::NotExecuted(other));
        }
        Ok(self.task_handle(generation, task.clone()))
    }

    /// Asks a task to stop, and kills it if it is still running after `grace`. Has no effect on a finished
    /// task. Returns once the worker has accepted the request. This needs no task handle, so the caller does
    /// not have to know the task's class.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the worker received the request. Its reason is
    /// [`Reason::NoSuchTask`] if the task is unknown or already forgotten.
    pub async fn stop_task(&self, task: &TaskId, grace: Duration) -> Result<(), OperationError> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.call_without_reply(Verb::Stop { task: task.clone(), grace_ms }).await
    }

    /// Kills a task immediately by dropping its future. Has no effect on a finished task.
    ///
    /// # Errors
    ///
    /// Same as [`stop_task`](Self::stop_task).
    pub async fn kill_task(&self, task: &TaskId) -> Result<(), OperationError> {
        self.call_without_reply(Verb::Kill { task: task.clone() }).await
    }

    async fn call_without_reply(&self, verb: Verb) -> Result<(), OperationError> {
        match self.service.call(&self.worker, &verb, None, &self.options).await.outcome {
            Outcome::Done(_) => Ok(()),
            outcome => outcome.typed(),
        }
    }

    /// Starts a task. `split` is the same input with its old encodings replaced by extensions, if it has any.
    pub(super) async fn start_body(
        &self,
        class: ClassId,
        body: Bytes,
        split: Option<(Bytes, Extensions)>,
        bound: Option<Generation>,
    ) -> CallResult {
        let on_disconnect = self.on_disconnect;
        let start =
            |body| Verb::Start { class: class.clone(), body, on_disconnect, instance: self.instance.clone() };
        let verb = start(self.pin.map_or(body.clone(), |pin| pin_trailer::append(&body, pin)));
        let mut attempts = Attempts::new(now(), &self.options, bound.is_some());
        attempts.forms.push((verb.clone(), self.extensions.clone()));
        attempts.id.clone_from(&self.start_id);
        if split.is_some() || self.pin.is_some() {
            let (body, list) = split.unwrap_or((body, Extensions::default()));
            let list = self.pin.map_or(Ok(list.clone()), |pin| list.with(&pin));
            let list = list.and_then(|list| list.with_all(&self.extensions));
            // If the list is too large, only the old encodings can carry the same values.
            attempts.forms.extend(list.map(|list| (start(body), list)));
        }
        self.service.call_in(&self.worker, &verb, bound, &mut attempts).await
    }

    /// Returns a handle to a task of this class, without asking the worker.
    #[doc(hidden)]
    #[must_use]
    pub fn task_handle<C: JobClass>(&self, generation: Generation, task: TaskId) -> TaskHandle<C> {
        let service = self.service.clone();
        let worker = self.worker.clone();
        let options = self.options.clone();
        TaskHandle::new(service, worker, generation, task, options)
    }
}
