//! What a node has handlers for: typed on the outside, bytes on the inside.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::Future;
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use async_channel::{Receiver, Sender, TrySendError};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, lazy, poll_fn, ready};
use phalanx_base::{NodeId, Spawn, Work};
use serde::Serialize;

pub(crate) use crate::class::BUILTIN_PREFIX;
use crate::class::{CLASS_NAME_BYTES_MAX, JOB_CLASSES_MAX, JobClass};
use crate::codec;
use crate::context::{FromUser, Refusal, RequestContext, TaskContext, TaskLife, ToTask};
use crate::handler::{EventContext, EventHandler, JobHandler, Kept};
use crate::outcome::{Outcome, Reason, TaskEnd, panic_text};
use crate::shelf::Shelf;
use crate::spans::EventScopes;
use crate::transfer::{OutgoingTransfer, Transfer};
use crate::wire::{CHECKPOINT_BYTES_MAX, ClassId, EventBody, Instance, OnDisconnect, TaskId};

/// Why a handler cannot be registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError {
    /// A class of that name has a handler already.
    #[error("the job class {0:?} has a handler already: register each class once")]
    Twice(&'static str),
    /// The name is empty or longer than [`CLASS_NAME_BYTES_MAX`].
    #[error("the job class name {0:?} is empty or longer than {CLASS_NAME_BYTES_MAX} bytes")]
    Name(&'static str),
    /// The name begins as those of the built-in classes do.
    #[error("the job class name {0:?} begins with \"phalanx.\", which is kept for the built-in classes")]
    Reserved(&'static str),
    /// There are [`JOB_CLASSES_MAX`] classes already.
    #[error("the job class {0:?} is one more than the {JOB_CLASSES_MAX} that a worker can have: join some")]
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

/// The job classes that a worker runs.
#[derive(Clone, Default)]
pub struct JobHandlers {
    classes: BTreeMap<&'static str, Arc<dyn AnyJob>>,
    pub(crate) drain_store: Option<Arc<dyn crate::DrainStore>>,
}

impl JobHandlers {
    /// Adds the worker's half of a class.
    ///
    /// # Errors
    /// [`RegisterError`]; nothing has changed then.
    pub fn register<C: JobClass, H: JobHandler<C>>(&mut self, handler: H) -> Result<(), RegisterError> {
        check_name(C::NAME, self.classes.contains_key(C::NAME))?;
        if self.classes.len() >= JOB_CLASSES_MAX {
            return Err(RegisterError::TooMany(C::NAME));
        }
        self.classes.insert(C::NAME, Arc::new(Job { handler: Arc::new(handler), class: PhantomData }));
        Ok(())
    }

    /// Adds a class that every worker has; it counts for no cap.
    pub(crate) fn register_builtin<C: JobClass, H: JobHandler<C>>(&mut self, handler: H) -> ClassId {
        let job = Job { handler: Arc::new(handler), class: PhantomData };
        let name = job.name();
        self.classes.insert(C::NAME, Arc::new(job));
        name
    }

    /// Names and versions of the classes.
    #[must_use]
    pub fn names(&self) -> Vec<ClassId> {
        self.classes.values().map(|job| job.name()).collect()
    }

    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "the driver runs jobs"))]
    pub(crate) fn class(&self, name: &str) -> Option<(&'static str, Arc<dyn AnyJob>)> {
        self.classes.get_key_value(name).map(|(name, job)| (*name, job.clone()))
    }

    /// All classes, in the order of their names.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "the driver runs jobs"))]
    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<dyn AnyJob>> + '_ {
        self.classes.values().cloned()
    }
}

/// The job classes whose events a control node handles.
#[derive(Clone, Default)]
pub struct EventHandlers {
    classes: BTreeMap<&'static str, Arc<dyn AnyEvents>>,
}

impl EventHandlers {
    /// Adds the control node's half of a class.
    ///
    /// # Errors
    /// [`RegisterError`]; nothing has changed then.
    pub fn register<C: JobClass, H: EventHandler<C>>(&mut self, handler: H) -> Result<(), RegisterError> {
        check_name(C::NAME, self.classes.contains_key(C::NAME))?;
        self.classes.insert(C::NAME, Arc::new(Events { handler: Arc::new(handler), class: PhantomData }));
        Ok(())
    }

    /// Names and versions of the classes.
    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "the driver tells them to its shards"))]
    pub(crate) fn names(&self) -> impl Iterator<Item = ClassId> + '_ {
        self.classes.values().map(|events| events.name())
    }

    #[cfg_attr(not(feature = "tokio"), expect(dead_code, reason = "the driver hands events over"))]
    pub(crate) fn class(&self, class: &ClassId) -> Option<Arc<dyn AnyEvents>> {
        self.classes.get(&*class.name).filter(|events| events.name().version == class.version).cloned()
    }
}

/// The ends of a task's channels, before its class is known.
pub(crate) struct TaskParts {
    pub(crate) task: TaskId,
    pub(crate) instance: Option<Instance>,
    pub(crate) worker: NodeId,
    pub(crate) signals: Receiver<ToTask>,
    pub(crate) transfers: Receiver<Transfer>,
    pub(crate) outgoing: Receiver<OutgoingTransfer>,
    pub(crate) answers: Sender<FromUser>,
    pub(crate) spawn: Arc<dyn Spawn>,
    pub(crate) life: TaskLife,
    pub(crate) data: Option<PathBuf>,
}

/// A task that a handler has kept, before its class is known.
pub(crate) struct AnyKept {
    pub(crate) id: TaskId,
    pub(crate) class: ClassId,
    pub(crate) on_disconnect: OnDisconnect,
    pub(crate) instance: Option<Instance>,
    pub(crate) body: Bytes,
}

/// A worker's half without its types.
pub(crate) trait AnyJob: Send + Sync {
    fn name(&self) -> ClassId;
    /// Runs a request, and tells the driver how it has ended unless it was cancelled: one piece of memory for all of that.
    fn request(&self, cx: RequestContext, body: Bytes, answers: Sender<FromUser>) -> Work;
    fn task(&self, parts: TaskParts, body: Bytes) -> BoxFuture<'static, TaskEnd>;
    /// How many tasks it runs at one time, where that is fewer than the worker may.
    fn tasks_max(&self) -> Option<usize>;
    /// The tasks of earlier boots that go on; none of a handler that panics.
    fn kept(&self) -> BoxFuture<'static, Vec<AnyKept>>;
    fn shelf(&self) -> Option<Arc<dyn Shelf>>;
}

struct Job<C, H> {
    handler: Arc<H>,
    class: PhantomData<fn() -> C>,
}

/// How a handler's future has ended.
enum Ran<T> {
    Returned(T),
    Refused,
    Panicked(Reason),
}

/// Polls a handler, and survives its panic.
fn poll_handler<T>(
    handler: Pin<&mut impl Future<Output = std::thread::Result<T>>>,
    cx: &mut Context<'_>,
    refusal: &Refusal,
) -> Poll<Ran<T>> {
    match handler.poll(cx) {
        Poll::Ready(Ok(value)) => Poll::Ready(Ran::Returned(value)),
        Poll::Ready(Err(panic)) => Poll::Ready(Ran::Panicked(Reason::Panicked(panic_text(panic.as_ref())))),
        Poll::Pending if refusal.is_set() => Poll::Ready(Ran::Refused),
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
            let (call, life) = (cx.call.clone(), cx.life.clone());
            // What the handler begins with makes room for its future: this is moved a few times for each request.
            let handling = lazy(|_| match codec::decode(&body) {
                Ok(request) => Either::Left(handler.request(cx, request).map(Ok)),
                Err(reason) => Either::Right(ready(Err(reason))),
            });
            let mut handling = pin!(AssertUnwindSafe(handling.flatten()).catch_unwind());
            let ended =
                life.unless_cancelled(|cx| life.run(|| poll_handler(handling.as_mut(), cx, &life.refusal)));
            let outcome = match ended.await {
                None => return,
                Some(Ran::Returned(Ok(Ok(reply)))) => codec::encode_told(&reply).map(Outcome::Done),
                Some(Ran::Returned(Ok(Err(error)))) => codec::encode_told(&error).map(Outcome::Failed),
                Some(Ran::Refused) => Err(life.refusal.reason()),
                Some(Ran::Returned(Err(reason)) | Ran::Panicked(reason)) => Err(reason),
            };
            let outcome = outcome.unwrap_or_else(Outcome::Aborted);
            life.end(&outcome);
            let answer = FromUser::Answer(call, outcome);
            if let Err(TrySendError::Full(answer)) = answers.try_send(answer) {
                // A driver that has stopped answers no caller.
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
            let (refusal, life) = (Arc::<Refusal>::default(), parts.life.clone());
            let cx: TaskContext<C> = TaskContext {
                task: parts.task,
                instance: parts.instance,
                worker: parts.worker,
                signals: parts.signals,
                transfers: parts.transfers,
                outgoing: parts.outgoing,
                answers: parts.answers,
                refusal: refusal.clone(),
                spawn: parts.spawn,
                life: parts.life,
                data: parts.data,
                class: PhantomData,
            };
            let mut running = pin!(AssertUnwindSafe(async { handler.task(cx, task).await }).catch_unwind());
            let end = match life.run_all(poll_fn(|cx| poll_handler(running.as_mut(), cx, &refusal))).await {
                Ran::Returned(Ok(output)) => codec::encode_told(&output).map(TaskEnd::Done),
                Ran::Returned(Err(error)) => codec::encode_told(&error).map(TaskEnd::Failed),
                Ran::Refused => Err(refusal.reason()),
                Ran::Panicked(reason) => Err(reason),
            };
            end.unwrap_or_else(TaskEnd::Aborted)
        }
        .boxed()
    }

    fn tasks_max(&self) -> Option<usize> {
        self.handler.tasks_max()
    }

    fn shelf(&self) -> Option<Arc<dyn Shelf>> {
        self.handler.shelf()
    }

    fn kept(&self) -> BoxFuture<'static, Vec<AnyKept>> {
        let handler = self.handler.clone();
        async move {
            let named = match AssertUnwindSafe(async { handler.kept().await }).catch_unwind().await {
                Ok(named) => named,
                Err(panic) => {
                    let panic = panic_text(panic.as_ref());
                    tracing::error!(class = C::NAME, panic, "a handler panicked: its kept tasks are lost");
                    return Vec::new();
                }
            };
            let erase = |Kept { id, on_disconnect, instance, task }: Kept<C>| {
                let encoded = codec::encode(&task);
                let body = encoded.inspect_err(
                    |reason| tracing::error!(class = C::NAME, task = %id, %reason, "a kept task is lost"),
                );
                let class = codec::class_id::<C>();
                Some(AnyKept { id, class, on_disconnect, instance, body: body.ok()? })
            };
            named.into_iter().filter_map(erase).collect()
        }
        .boxed()
    }
}

/// A handler's state for one task, without its type.
pub(crate) type AnyState = Box<dyn Any + Send>;

/// A control node's half without its types.
pub(crate) trait AnyEvents: Send + Sync {
    fn name(&self) -> ClassId;
    /// The state that a checkpoint holds, or the first one.
    fn restore(&self, checkpoint: Option<&[u8]>) -> AnyState;
    /// The bytes of a state, however many; `None` where it does not encode.
    fn save(&self, state: &AnyState) -> Option<Bytes>;
    /// Hands entries over in order; returns the state, and its checkpoint where it fits.
    fn handle(
        &self,
        cx: EventContext,
        state: AnyState,
        entries: Vec<(u64, EventBody)>,
        scopes: Option<EventScopes>,
    ) -> BoxFuture<'static, (AnyState, Option<Bytes>)>;
}

struct Events<C, H> {
    handler: Arc<H>,
    class: PhantomData<fn() -> C>,
}

impl<C: JobClass, H: EventHandler<C>> Events<C, H> {
    async fn one(handler: &H, cx: &EventContext, state: &mut H::State, body: EventBody) {
        match body {
            EventBody::Emitted(body) => match codec::decode(&body) {
                Ok(event) => handler.event(cx, state, event).await,
                Err(reason) => tracing::error!(
                    class = C::NAME, task = %cx.task, sequence = cx.sequence, %reason,
                    "an event does not decode"
                ),
            },
            EventBody::Gap { through } => handler.gap(cx, state, cx.sequence..=through).await,
            EventBody::Ended(end) => handler.ended(cx, state, end.typed()).await,
        }
    }
}

impl<C: JobClass, H: EventHandler<C>> AnyEvents for Events<C, H> {
    fn name(&self) -> ClassId {
        codec::class_id::<C>()
    }

    fn restore(&self, checkpoint: Option<&[u8]>) -> AnyState {
        let state: H::State = match checkpoint.map(postcard::from_bytes) {
            Some(Ok(state)) => state,
            Some(Err(_)) => {
                tracing::error!(
                    class = C::NAME,
                    "a checkpoint does not decode: its task begins with the first state"
                );
                H::State::default()
            }
            None => H::State::default(),
        };
        Box::new(state)
    }

    fn save(&self, state: &AnyState) -> Option<Bytes> {
        let state = state.downcast_ref::<H::State>()?;
        postcard::to_stdvec(state).ok().map(Bytes::from)
    }

    fn handle(
        &self,
        mut cx: EventContext,
        state: AnyState,
        entries: Vec<(u64, EventBody)>,
        scopes: Option<EventScopes>,
    ) -> BoxFuture<'static, (AnyState, Option<Bytes>)> {
        let handler = self.handler.clone();
        async move {
            let mut state = state.downcast::<H::State>().unwrap_or_default();
            for (sequence, body) in entries {
                cx.sequence = sequence;
                let one = AssertUnwindSafe(Self::one(&handler, &cx, &mut state, body)).catch_unwind();
                let about = (sequence, &cx.worker, &cx.task);
                if let Err(panic) = EventScopes::run_all(scopes.as_ref(), about, one).await {
                    tracing::error!(
                        class = C::NAME, task = %cx.task, sequence, panic = panic_text(panic.as_ref()),
                        "an event handler panicked: the event counts as handled"
                    );
                }
            }
            let checkpoint = checkpoint(state.as_ref());
            (state as AnyState, checkpoint)
        }
        .boxed()
    }
}

/// The bytes of a state, where they fit what a worker keeps.
fn checkpoint<S: Serialize>(state: &S) -> Option<Bytes> {
    let bytes = postcard::to_stdvec(state).ok()?;
    (bytes.len() <= CHECKPOINT_BYTES_MAX).then(|| bytes.into())
}
