//! The registries of a node's handlers. They accept typed handlers and expose them to the driver with encoded
//! messages.

use std::any::{Any, TypeId, type_name};
use std::future::Future;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use async_channel::{Receiver, Sender, TrySendError};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, lazy, poll_fn, ready};
use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, Spawn, Work};

use crate::admission::Admission;
pub(crate) use crate::class::BUILTIN_PREFIX;
use crate::class::{CLASS_NAME_BYTES_MAX, JOB_CLASSES_MAX, JobClass, Payload};
use crate::codec;
use crate::context::{FromUser, Refusal, RequestContext, TaskContext, TaskShared, ToTask};
use crate::control::Notices;
use crate::handler::{EventContext, EventHandler, JobHandler, Kept};
use crate::items::Launcher;
use crate::items::LocalRoute;
use crate::items::artifact::ArtifactSource;
use crate::items::s3::S3Access;
use crate::observer::Observer;
use crate::outcome::{Outcome, Reason, TaskEnd, panic_text};
use crate::payload::{self, PayloadError};
use crate::pinned_input::Shelf;
use crate::spans::EventScopes;
use crate::transfer::{OutgoingTransfer, Transfer};
use crate::wire::{CHECKPOINT_BYTES_MAX, ClassId, EventBody, Instance, OnDisconnect, TaskId};

/// Why a handler cannot be registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// A class with this name and version already has a handler.
    #[error("the job class {0:?} already has a handler: register each version of a class only once")]
    Twice(&'static str),
    /// The class name is empty or longer than [`CLASS_NAME_BYTES_MAX`].
    #[error("the job class name {0:?} is empty or longer than {CLASS_NAME_BYTES_MAX} bytes")]
    Name(&'static str),
    /// The class name starts with the prefix reserved for built-in classes.
    #[error("the job class name {0:?} starts with \"phalanx.\", which is reserved for built-in classes")]
    Reserved(&'static str),
    /// The worker already has [`JOB_CLASSES_MAX`] classes.
    #[error(
        "cannot register the job class {0:?}: a worker can have at most {JOB_CLASSES_MAX} classes; \
         merge some of them"
    )]
    TooMany(&'static str),
}

fn check_name(name: &'static str, taken: bool) -> Result<(), RegisterError> {
    if name.is_empty() || name.len() > CLASS_NAME_BYTES_MAX {
        return Err(RegisterError::Name(name));
    }
    if name.starts_with(BUILTIN_PREFIX) {
        return Err(RegisterError::Reserved(name));
    }
    if taken { Err(RegisterError::Twice(name)) } else { Ok(()) }
}

/// The handlers of the job classes that a worker runs.
#[derive(Clone, Default)]
pub struct JobHandlers {
    /// The handlers of each class, by version.
    classes: SortedMap<&'static str, SortedMap<u32, Arc<dyn AnyJob>>>,
    pub(crate) artifacts: Option<Arc<dyn ArtifactSource>>,
    s3: Option<Arc<dyn S3Access>>,
    local_route: Option<Arc<dyn LocalRoute>>,
}

phalanx_base::opaque_debug!(JobHandlers);

impl JobHandlers {
    /// Sets the source from which tasks read the artifacts of their jobs.
    #[doc(hidden)]
    pub fn set_artifact_source(&mut self, source: Arc<dyn ArtifactSource>) {
        self.artifacts = Some(source);
    }

    /// Lets the worker transfer the files of batches from and to S3.
    #[doc(hidden)]
    pub fn set_s3(&mut self, access: Arc<dyn S3Access>) {
        self.s3 = Some(access);
    }

    /// Returns the worker's access to S3, if it has any.
    #[doc(hidden)]
    #[must_use]
    pub fn s3(&self) -> Option<&Arc<dyn S3Access>> {
        self.s3.as_ref()
    }

    /// Makes the files of all batches bypass the node's store, because their client is in this process.
    #[doc(hidden)]
    pub fn set_local_route(&mut self, route: Arc<dyn LocalRoute>) {
        self.local_route = Some(route);
    }

    /// Returns the files of the client in this process, if there is one.
    #[doc(hidden)]
    #[must_use]
    pub fn local_route(&self) -> Option<&Arc<dyn LocalRoute>> {
        self.local_route.as_ref()
    }

    /// Registers the worker's handler for class `C`. Each version of a class can have its own.
    ///
    /// # Errors
    ///
    /// Returns a [`RegisterError`] if the class cannot be registered. The registry is then unchanged.
    pub fn register<C: JobClass, H: JobHandler<C>>(&mut self, handler: H) -> Result<(), RegisterError> {
        check_name(
            C::NAME,
            self.classes.get(C::NAME).is_some_and(|versions| versions.contains_key(&C::VERSION)),
        )?;
        if self.all().count() >= JOB_CLASSES_MAX {
            return Err(RegisterError::TooMany(C::NAME));
        }
        self.insert::<C, H>(handler);
        Ok(())
    }

    fn insert<C: JobClass, H: JobHandler<C>>(&mut self, handler: H) {
        let job = Job { handler: Arc::new(handler), class: PhantomData };
        self.classes.entry(C::NAME).or_default().insert(C::VERSION, Arc::new(job));
    }

    /// Registers the handler of a built-in class, without checking the name or the class limit. The name must
    /// start with `phalanx.`. Requests to such a class do not run on the threads for user code, so the handler
    /// must not block.
    #[doc(hidden)]
    pub fn register_builtin<C: JobClass, H: JobHandler<C>>(&mut self, handler: H) -> ClassId {
        self.insert::<C, H>(handler);
        codec::class_id::<C>()
    }

    /// Returns the names and versions of the registered classes.
    #[must_use]
    pub fn names(&self) -> Vec<ClassId> {
        self.all().map(|job| job.name()).collect()
    }

    /// Returns the handler of a class. `version` is called only if the class has several, so that most calls need no lookup.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "the driver runs jobs"))]
    pub(crate) fn class(
        &self,
        name: &str,
        version: impl FnOnce() -> Option<u32>,
    ) -> Option<(&'static str, Arc<dyn AnyJob>)> {
        let (name, versions) = self.classes.get_key_value(name)?;
        let job = if versions.len() == 1 { versions.values().next() } else { versions.get(&version()?) };
        Some((*name, job?.clone()))
    }

    /// Returns the handlers of all classes, ordered by name and version.
    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<dyn AnyJob>> + '_ {
        self.classes.values().flat_map(|versions| versions.values().cloned())
    }
}

/// The event handlers of a control node, by job class.
#[derive(Clone, Default)]
pub struct EventHandlers {
    classes: SortedMap<ClassId, Arc<dyn AnyEvents>>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
}

phalanx_base::opaque_debug!(EventHandlers);

impl EventHandlers {
    /// Registers the control node's event handler for class `C`.
    ///
    /// # Errors
    ///
    /// Returns a [`RegisterError`] if the class cannot be registered. The registry is then unchanged.
    pub fn register<C: JobClass, H: EventHandler<C>>(&mut self, handler: H) -> Result<(), RegisterError> {
        let class = codec::class_id::<C>();
        check_name(C::NAME, self.classes.contains_key(&class))?;
        let events = Events { handler, has_warned: AtomicBool::new(false), class: PhantomData };
        self.classes.insert(class, Arc::new(events));
        Ok(())
    }

    /// Sets the observer of the control node's tasks.
    #[doc(hidden)]
    pub fn set_observer(&mut self, observer: Arc<dyn Observer>) {
        self.observer = Some(observer);
    }

    /// Returns the classes whose handlers await the ends of their tasks, each with its
    /// [`lost_after`](EventHandler::lost_after).
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the driver lists the classes"))]
    pub(crate) fn awaiting_ends(&self) -> SortedMap<ClassId, Duration> {
        self.classes
            .iter()
            .filter_map(|(class, handler)| Some((class.clone(), handler.lost_after()?)))
            .collect()
    }

    /// Returns the type of the state of each handler that is not a closure.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the driver reads states"))]
    pub(crate) fn state_types(&self) -> SortedMap<ClassId, TypeId> {
        let with_state = self.classes.iter().filter(|(_, handler)| handler.lost_after().is_some());
        with_state.map(|(class, handler)| (class.clone(), handler.state_type())).collect()
    }

    /// Returns the names and versions of the registered classes.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the driver lists the classes"))]
    pub(crate) fn names(&self) -> impl Iterator<Item = ClassId> + '_ {
        self.classes.keys().cloned()
    }

    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "only the driver dispatches events"))]
    pub(crate) fn class(&self, class: &ClassId) -> Option<Arc<dyn AnyEvents>> {
        self.classes.get(class).cloned()
    }
}

/// The untyped channels and state from which a task's `TaskContext` is built.
pub(crate) struct TaskParts {
    pub(crate) task: TaskId,
    pub(crate) instance: Option<Instance>,
    pub(crate) worker: NodeId,
    pub(crate) signals: Receiver<ToTask>,
    pub(crate) transfers: Receiver<Transfer>,
    pub(crate) outgoing: Receiver<OutgoingTransfer>,
    pub(crate) answers: Sender<FromUser>,
    pub(crate) spawn: Arc<dyn Spawn>,
    pub(crate) life: TaskShared,
    pub(crate) data: Option<PathBuf>,
}

/// A task that kept running across a restart of its worker. Its input is stored encoded, so that this type
/// works for any job class.
pub(crate) struct AnyKept {
    pub(crate) age: Option<Duration>,
    pub(crate) user: Option<String>,
    pub(crate) id: TaskId,
    pub(crate) class: ClassId,
    pub(crate) on_disconnect: OnDisconnect,
    pub(crate) instance: Option<Instance>,
    pub(crate) body: Bytes,
    pub(crate) reservation: Vec<u8>,
}

/// A type-erased [`JobHandler`].
pub(crate) trait AnyJob: Send + Sync {
    fn name(&self) -> ClassId;
    /// Returns a future that runs a request and, unless it is cancelled, sends the outcome to the driver. All
    /// of this takes a single allocation.
    fn request(&self, cx: RequestContext, body: Bytes, answers: Sender<FromUser>) -> Work;
    fn task(&self, parts: TaskParts, body: Bytes) -> BoxFuture<'static, TaskEnd>;
    /// Returns the handler's limit on concurrent tasks, if it has its own.
    fn tasks_max(&self) -> Option<usize>;
    fn extension_tags(&self) -> &'static [u16];
    fn admission(&self) -> Option<Arc<dyn Admission>>;
    /// Returns the tasks that survived a worker restart and should be resumed. Returns no tasks if the
    /// handler panics.
    fn kept(&self) -> BoxFuture<'static, Vec<AnyKept>>;
    fn shelf(&self) -> Option<Arc<dyn Shelf>>;
    fn launcher(&self) -> Option<Arc<dyn Launcher>>;
    fn is_followed(&self) -> bool;
}

struct Job<C, H> {
    handler: Arc<H>,
    class: PhantomData<fn() -> C>,
}

/// How a handler's future finished.
enum HandlerResult<T> {
    Returned(T),
    Refused,
    Panicked(Reason),
}

/// Polls a handler's future, turning a panic or a refusal into a result.
fn poll_handler<T>(
    handler: Pin<&mut impl Future<Output = std::thread::Result<T>>>,
    cx: &mut Context<'_>,
    refusal: &Refusal,
) -> Poll<HandlerResult<T>> {
    match handler.poll(cx) {
        Poll::Ready(Ok(value)) => Poll::Ready(HandlerResult::Returned(value)),
        Poll::Ready(Err(panic)) => {
            Poll::Ready(HandlerResult::Panicked(Reason::Panicked(panic_text(panic.as_ref()))))
        }
        Poll::Pending if refusal.is_set() => Poll::Ready(HandlerResult::Refused),
        Poll::Pending => Poll::Pending,
    }
}

impl<C: JobClass, H: JobHandler<C>> AnyJob for Job<C, H> {
    fn name(&self) -> ClassId {
        codec::class_id::<C>()
    }

    fn request(&self, cx: RequestContext, body: Bytes, answers: Sender<FromUser>) -> Work {
        let handler = self.handler.clone();
        Box::pin(async move {
            let call = cx.call.clone();
            let life = cx.shared.clone();

            // Create the handler's future lazily so that it reuses the space of its arguments. The enclosing
            // future is moved several times per request, so its size matters.
            let handling = lazy(|_| match codec::decode(&body) {
                Ok(request) => Either::Left(handler.request(cx, request).map(Ok)),
                Err(reason) => Either::Right(ready(Err(reason))),
            });
            let mut handling = pin!(AssertUnwindSafe(handling.flatten()).catch_unwind());
            let ended =
                life.unless_cancelled(|cx| life.run(|| poll_handler(handling.as_mut(), cx, &life.refusal)));

            let outcome = match ended.await {
                None => return,
                Some(HandlerResult::Returned(Ok(Ok(reply)))) => {
                    codec::encode_from_worker(&reply).map(Outcome::Done)
                }
                Some(HandlerResult::Returned(Ok(Err(error)))) => {
                    codec::encode_from_worker(&error).map(Outcome::Failed)
                }
                Some(HandlerResult::Refused) => Err(life.refusal.reason()),
                Some(HandlerResult::Returned(Err(reason)) | HandlerResult::Panicked(reason)) => Err(reason),
            };

            let outcome = outcome.unwrap_or_else(Outcome::Aborted);
            life.end(&outcome);
            let answer = FromUser::Answer(call, outcome);
            if let Err(TrySendError::Full(answer)) = answers.try_send(answer) {
                // If the driver has stopped, it cannot deliver the reply anyway.
                let _ = Box::pin(answers.send(answer)).await;
            }
        })
    }

    fn task(&self, parts: TaskParts, body: Bytes) -> BoxFuture<'static, TaskEnd> {
        let handler = self.handler.clone();
        async move {
            let task = match codec::decode(&body) {
                Ok(task) => task,
                Err(reason) => return TaskEnd::Aborted(reason),
            };

            let refusal = Arc::<Refusal>::default();
            let life = parts.life.clone();
            let cx: TaskContext<C> = TaskContext {
                task: parts.task,
                instance: parts.instance,
                worker: parts.worker,
                signals: parts.signals,
                transfers: parts.transfers,
                outgoing: parts.outgoing,
                to_driver: parts.answers,
                refusal: refusal.clone(),
                spawn: parts.spawn,
                shared: parts.life,
                data: parts.data,
                class: PhantomData,
            };

            let mut running = pin!(AssertUnwindSafe(async { handler.task(cx, task).await }).catch_unwind());
            let end = match life.run_all(poll_fn(|cx| poll_handler(running.as_mut(), cx, &refusal))).await {
                HandlerResult::Returned(Ok(output)) => codec::encode_from_worker(&output).map(TaskEnd::Done),
                HandlerResult::Returned(Err(error)) => codec::encode_from_worker(&error).map(TaskEnd::Failed),
                HandlerResult::Refused => Err(refusal.reason()),
                HandlerResult::Panicked(reason) => Err(reason),
            };
            end.unwrap_or_else(TaskEnd::Aborted)
        }
        .boxed()
    }

    fn tasks_max(&self) -> Option<usize> {
        self.handler.tasks_max()
    }

    fn extension_tags(&self) -> &'static [u16] {
        self.handler.extension_tags()
    }

    fn admission(&self) -> Option<Arc<dyn Admission>> {
        self.handler.admission()
    }

    fn shelf(&self) -> Option<Arc<dyn Shelf>> {
        self.handler.shelf()
    }

    fn launcher(&self) -> Option<Arc<dyn Launcher>> {
        self.handler.launcher()
    }

    fn is_followed(&self) -> bool {
        self.handler.is_followed()
    }

    fn kept(&self) -> BoxFuture<'static, Vec<AnyKept>> {
        let handler = self.handler.clone();
        async move {
            let kept_tasks = match AssertUnwindSafe(async { handler.kept().await }).catch_unwind().await {
                Ok(kept_tasks) => kept_tasks,
                Err(panic) => {
                    let panic = panic_text(panic.as_ref());
                    tracing::error!(class = C::NAME, panic, "a handler panicked while listing the tasks that outlived the previous worker \
                         process; they are lost");
                    return Vec::new();
                }
            };

            let erase = |Kept { id, on_disconnect, instance, task }: Kept<C>| {
                let encoded = codec::encode(&task);
                let body = encoded.inspect_err(
                    |reason| tracing::error!(class = C::NAME, task = %id, %reason, "cannot encode the input of a kept task; the task is lost"),
                );
                let class = codec::class_id::<C>();
                let user = handler.kept_user(&id);
                let age = handler.kept_age(&id);
                let reservation = catch_unwind(AssertUnwindSafe(|| handler.kept_reservation(&id))).unwrap_or_default();
                Some(AnyKept { age, user, id, class, on_disconnect, instance, body: body.ok()?, reservation })
            };
            kept_tasks.into_iter().filter_map(erase).collect()
        }
        .boxed()
    }
}

/// An event handler's type-erased state for one task.
pub(crate) type AnyState = Box<dyn Any + Send>;

/// A batch of a task's event log, ready for its handler.
pub(crate) struct Delivery {
    pub(crate) cx: EventContext,
    /// The handler's state, or `None` if it starts from the default.
    pub(crate) state: Option<AnyState>,
    /// Whether the default replaces an earlier state.
    pub(crate) is_state_lost: bool,
    /// The task's name, if it has one and the state is new.
    pub(crate) name: Option<String>,
    pub(crate) notices: Notices,
    pub(crate) entries: Vec<(u64, EventBody)>,
    pub(crate) scopes: Option<EventScopes>,
}

/// A type-erased [`EventHandler`].
pub(crate) trait AnyEvents: Send + Sync {
    /// Returns the handler's [`lost_after`](EventHandler::lost_after), unless it ignores the ends of tasks.
    fn lost_after(&self) -> Option<Duration>;
    fn state_type(&self) -> TypeId;
    /// Decodes a handler state. Returns `None` if that fails.
    fn restore(&self, checkpoint: &[u8]) -> Option<AnyState>;
    /// Encodes a handler state, which may exceed the size of a checkpoint. Returns `None` if that fails.
    fn save(&self, state: &AnyState) -> Option<Bytes>;
    /// Passes the entries to the handler in order. Returns the new state, and its checkpoint if it can be stored.
    fn handle(self: Arc<Self>, delivery: Delivery) -> BoxFuture<'static, (AnyState, Option<Bytes>)>;
}

struct Events<C, H> {
    handler: H,
    /// Whether a state that cannot be stored has been logged.
    has_warned: AtomicBool,
    class: PhantomData<fn() -> C>,
}

/// Why a handler's state cannot be stored.
#[derive(Debug, thiserror::Error)]
enum StateError {
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error("its {0} bytes exceed the limit of {CHECKPOINT_BYTES_MAX}; keep the data elsewhere")]
    TooLarge(usize),
    #[error("it cannot be deserialized as the class's state type")]
    Unreadable,
    #[error("its serde implementation panicked: {0}")]
    Panicked(String),
}

/// Runs an application's serde code, and turns a panic into an error.
fn guarded<T>(code: impl FnOnce() -> Result<T, StateError>) -> Result<T, StateError> {
    catch_unwind(AssertUnwindSafe(code))
        .unwrap_or_else(|panic| Err(StateError::Panicked(panic_text(panic.as_ref()))))
}

fn decode_state<S: Payload>(bytes: &[u8]) -> Result<S, StateError> {
    guarded(|| {
        postcard::from_bytes(bytes).map_err(|error| match error {
            error if payload::needs_field_names(&error) => payload::not_readable::<S>().into(),
            _ => StateError::Unreadable,
        })
    })
}

/// Encodes a state, and checks that a worker can store it and that the next owner can read it.
fn checkpoint<S: Payload>(state: &S) -> Result<Bytes, StateError> {
    let bytes = match guarded(|| Ok(payload::encode(state)?)) {
        Ok(bytes) if bytes.len() > CHECKPOINT_BYTES_MAX => return Err(StateError::TooLarge(bytes.len())),
        Err(StateError::Payload(PayloadError::TooLarge { bytes, .. })) => {
            return Err(StateError::TooLarge(bytes));
        }
        encoded => encoded?,
    };
    decode_state::<S>(&bytes)?;
    Ok(bytes)
}

impl<C: JobClass, H: EventHandler<C>> Events<C, H> {
    async fn handle_entry(&self, cx: &EventContext, state: &mut H::State, body: EventBody) {
        match body {
            EventBody::Emitted(body) => match codec::decode(&body) {
                Ok(event) => self.handler.event(cx, state, event).await,
                Err(reason) => tracing::error!(
                    class = C::NAME, task = %cx.task, sequence = cx.sequence, %reason,
                    "cannot decode an event"
                ),
            },
            EventBody::Gap { through } => self.handler.gap(cx, state, cx.sequence..=through).await,
            EventBody::Ended(end) => self.handler.ended(cx, state, end.typed()).await,
        }
    }

    async fn report_lost_state(&self, cx: &EventContext, state: &mut H::State) {
        tracing::warn!(
            class = C::NAME, task = %cx.task, state = type_name::<H::State>(),
            "an event handler has lost its state for a task, and continues from the default"
        );

        Self::notify("state_lost", cx, async { self.handler.state_lost(cx, state).await }).await;
    }

    /// Runs a method of the handler that handles no event, and logs a panic.
    async fn notify(method: &str, cx: &EventContext, call: impl Future<Output = ()>) {
        if let Err(panic) = AssertUnwindSafe(call).catch_unwind().await {
            let panic = panic_text(panic.as_ref());
            tracing::error!(class = C::NAME, task = %cx.task, panic, "an event handler panicked in `{method}`");
        }
    }

    async fn report_link(&self, cx: &EventContext, state: &mut H::State, notices: Notices) {
        // The futures capture the mutable reference, because a state need not be `Sync`.
        if notices.is_disconnected {
            let state = &mut *state;
            Self::notify("disconnected", cx, async move { self.handler.disconnected(cx, state).await }).await;
        }
        if notices.is_resumed {
            Self::notify("resumed", cx, async move { self.handler.resumed(cx, state).await }).await;
        }
    }

    fn checkpoint(&self, state: &H::State) -> Option<Bytes> {
        let stored = checkpoint(state);
        if let Err(reason) = &stored
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                class = C::NAME, state = type_name::<H::State>(), %reason,
                "cannot store the state of an event handler; it will be lost if this control node fails"
            );
        }
        stored.ok()
    }
}

impl<C: JobClass, H: EventHandler<C>> AnyEvents for Events<C, H> {
    fn lost_after(&self) -> Option<Duration> {
        (!self.handler.ignores_ends()).then(|| self.handler.lost_after())
    }

    fn state_type(&self) -> TypeId {
        TypeId::of::<H::State>()
    }

    fn restore(&self, checkpoint: &[u8]) -> Option<AnyState> {
        match decode_state::<H::State>(checkpoint) {
            Ok(state) => Some(Box::new(state)),
            Err(reason) => {
                let state = type_name::<H::State>();
                tracing::error!(class = C::NAME, state, %reason, "cannot read the state of an event handler");
                None
            }
        }
    }

    fn save(&self, state: &AnyState) -> Option<Bytes> {
        let state = state.downcast_ref::<H::State>()?;
        guarded(|| Ok(payload::encode(state)?)).ok()
    }

    fn handle(self: Arc<Self>, delivery: Delivery) -> BoxFuture<'static, (AnyState, Option<Bytes>)> {
        async move {
            let Delivery { mut cx, state, is_state_lost, name, notices, entries, scopes } = delivery;
            let is_new = state.is_none();
            let mut state: Box<H::State> = state.and_then(|state| state.downcast().ok()).unwrap_or_default();
            if is_new {
                let starting = async { self.handler.started(&cx, &mut state, name.as_deref()).await };
                Self::notify("started", &cx, starting).await;
            }
            if is_state_lost {
                self.report_lost_state(&cx, &mut state).await;
            }
            self.report_link(&cx, &mut state, notices).await;

            let has_ended = entries.last().is_some_and(|(_, body)| body.end().is_some());
            for (sequence, body) in entries {
                cx.sequence = sequence;
                let handling = AssertUnwindSafe(self.handle_entry(&cx, &mut state, body)).catch_unwind();
                let event_id = (sequence, &cx.worker, &cx.task);
                if let Err(panic) = EventScopes::instrument(scopes.as_ref(), event_id, handling).await {
                    tracing::error!(
                        class = C::NAME, task = %cx.task, sequence, panic = panic_text(panic.as_ref()),
                        "an event handler panicked: the event counts as handled"
                    );
                }
            }

            let checkpoint = if has_ended { None } else { self.checkpoint(&state) };
            (state as AnyState, checkpoint)
        }
        .boxed()
    }
}
