//! Adapters that turn closures into handlers: `request_fn`, `task_fn` and `event_fn`.
//!
//! Each call runs a clone of the closure, so that the call's future owns its captures. Otherwise the future
//! of an `async` closure would borrow them, and Rust cannot yet express that such a future is `Send`.
//! Captured counters and channels are still shared, because they are behind an `Arc`. A closure that mutates
//! its captures does not compile, because the change would be lost.

use std::future::Future;
use std::marker::PhantomData;

use crate::class::JobClass;
use crate::context::{RequestContext, TaskContext};
use crate::handler::{EventContext, EventHandler, JobHandler};

/// A marker for a handler closure that takes only the message.
#[derive(Debug)]
pub struct Alone;

/// A marker for a handler closure that takes the context and then the message.
#[derive(Debug)]
pub struct WithContext;

/// A request handler created by [`request_fn`].
#[derive(Debug, Clone)]
pub struct RequestFn<F, A>(F, PhantomData<fn() -> A>);

/// A task handler created by [`task_fn`].
#[derive(Debug, Clone)]
pub struct TaskFn<F, A>(F, PhantomData<fn() -> A>);

/// An event handler created by [`event_fn`].
#[derive(Debug, Clone)]
pub struct EventFn<F, A>(F, PhantomData<fn() -> A>);

/// A handler of both requests and tasks, created by [`RequestFn::with`] or [`TaskFn::with`].
#[derive(Debug, Clone)]
pub struct RequestAndTaskFn<R, T> {
    requests: R,
    tasks: T,
}

/// Creates a request handler from a closure that takes either the request, or a [`RequestContext`] and the
/// request.
///
/// ```
/// # use phalanx_jobs::{JobHandlers, RegisterError, RequestContext, job_class, request_fn};
/// job_class! { struct Double = "double", version 1 { request: u64 => u64 } }
/// job_class! { struct Where = "where", version 1 { request: () => String } }
///
/// # let mut jobs = JobHandlers::default();
/// jobs.register::<Double, _>(request_fn(async |number| Ok(2 * number)))?;
/// jobs.register::<Where, _>(request_fn(async |cx: RequestContext, ()| Ok(cx.worker().to_string())))?;
/// # Ok::<(), RegisterError>(())
/// ```
///
/// Each call gets a clone of the closure's captures. Share mutable state through an [`Arc`](std::sync::Arc).
pub fn request_fn<F, A>(answer: F) -> RequestFn<F, A> {
    RequestFn(answer, PhantomData)
}

/// Creates a task handler from a closure that takes either the input, or a [`TaskContext`] and the input. The
/// task lasts as long as the closure's future.
///
/// ```
/// # use phalanx_jobs::{JobHandlers, RegisterError, TaskContext, job_class, task_fn};
/// job_class! { struct Count = "count", version 1 { task: u64 => String, event: u64, error: String } }
///
/// # let mut jobs = JobHandlers::default();
/// jobs.register::<Count, _>(task_fn(async |cx: TaskContext<Count>, end| {
///     for number in 1..=end {
///         cx.send_event(number).await?;
///     }
///     Ok(format!("counted to {end}"))
/// }))?;
/// # Ok::<(), RegisterError>(())
/// ```
///
/// Each task gets a clone of the closure's captures. Share mutable state through an [`Arc`](std::sync::Arc).
pub fn task_fn<F, A>(run: F) -> TaskFn<F, A> {
    TaskFn(run, PhantomData)
}

/// Creates an event handler from a closure that takes either the event, or an [`EventContext`] and the event.
///
/// ```
/// # use phalanx_jobs::{EventContext, EventHandlers, RegisterError, event_fn, job_class};
/// job_class! { struct Count = "count", version 1 { task: u64 => String, event: u64 } }
///
/// # let mut handlers = EventHandlers::default();
/// handlers.register::<Count, _>(event_fn(async |cx: EventContext, number| println!("{} is at {number}", cx.worker)))?;
/// # Ok::<(), RegisterError>(())
/// ```
///
/// Each event gets a clone of the closure's captures. Share mutable state through an [`Arc`](std::sync::Arc).
/// To keep state per task, or to handle gaps and task ends, implement [`EventHandler`] instead.
pub fn event_fn<F, A>(handle: F) -> EventFn<F, A> {
    EventFn(handle, PhantomData)
}

impl<F, A> RequestFn<F, A> {
    /// Combines this request handler with a task handler for the same class:
    /// `request_fn(…).with(task_fn(…))`.
    pub fn with<G, B>(self, tasks: TaskFn<G, B>) -> RequestAndTaskFn<Self, TaskFn<G, B>> {
        RequestAndTaskFn { requests: self, tasks }
    }
}

impl<F, A> TaskFn<F, A> {
    /// Combines this task handler with a request handler for the same class:
    /// `task_fn(…).with(request_fn(…))`.
    pub fn with<G, B>(self, requests: RequestFn<G, B>) -> RequestAndTaskFn<RequestFn<G, B>, Self> {
        RequestAndTaskFn { requests, tasks: self }
    }
}

/// A closure that mutates its captures must not compile, because it would mutate only a clone.
///
/// ```compile_fail,E0525
/// # use phalanx_jobs::{JobHandlers, job_class, request_fn};
/// job_class! { struct Count = "count", version 1 { request: () => u64 } }
/// let mut count = 0;
/// JobHandlers::default().register::<Count, _>(request_fn(async move |()| {
///     count += 1;
///     Ok(count)
/// }));
/// ```
#[cfg(doctest)]
struct MutatingClosureIsRejected;

/// A closure that answers the requests of class `C`, with or without a context argument.
#[diagnostic::on_unimplemented(
    message = "this closure cannot handle requests of `{C}`",
    label = "the request or reply type does not match `{C}`",
    note = "write `async |request| Ok(reply)` or `async |cx: RequestContext, request| Ok(reply)`"
)]
pub trait AnswerRequest<C: JobClass, A>: Send + Sync + 'static {
    /// Answers one request.
    fn answer(
        &self,
        cx: RequestContext,
        request: C::Request,
    ) -> impl Future<Output = Result<C::Reply, C::Error>> + Send;
}

/// A closure that runs the tasks of class `C`, with or without a context argument.
#[diagnostic::on_unimplemented(
    message = "this closure cannot run tasks of `{C}`",
    label = "the input or output type does not match `{C}`",
    note = "write `async |input| Ok(output)`, or `async |cx: TaskContext<{C}>, input| Ok(output)`"
)]
pub trait RunTask<C: JobClass, A>: Send + Sync + 'static {
    /// Runs one task.
    fn run(
        &self,
        cx: TaskContext<C>,
        input: C::Task,
    ) -> impl Future<Output = Result<C::Output, C::Error>> + Send;
}

/// A closure that handles the events of class `C`, with or without a context argument.
#[diagnostic::on_unimplemented(
    message = "this closure cannot handle events of `{C}`",
    label = "the closure must take an event of `{C}` and return `()`",
    note = "write `async |event| {{ … }}`, or `async |cx: EventContext, event| {{ … }}`"
)]
pub trait HandleEvent<C: JobClass, A>: Send + Sync + 'static {
    /// Handles one event.
    fn handle(&self, cx: &EventContext, event: C::Event) -> impl Future<Output = ()> + Send;
}

// The `AsyncFn` bound rejects closures that mutate their captures. The `FnOnce` bound names the future's
// type.

impl<C: JobClass, F, R> AnswerRequest<C, Alone> for F
where
    F: AsyncFn(C::Request) -> Result<C::Reply, C::Error>,
    F: FnOnce(C::Request) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<C::Reply, C::Error>> + Send,
{
    fn answer(
        &self,
        _: RequestContext,
        request: C::Request,
    ) -> impl Future<Output = Result<C::Reply, C::Error>> + Send {
        self.clone()(request)
    }
}

impl<C: JobClass, F, R> AnswerRequest<C, WithContext> for F
where
    F: AsyncFn(RequestContext, C::Request) -> Result<C::Reply, C::Error>,
    F: FnOnce(RequestContext, C::Request) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<C::Reply, C::Error>> + Send,
{
    fn answer(
        &self,
        cx: RequestContext,
        request: C::Request,
    ) -> impl Future<Output = Result<C::Reply, C::Error>> + Send {
        self.clone()(cx, request)
    }
}

impl<C: JobClass, F, R> RunTask<C, Alone> for F
where
    F: AsyncFn(C::Task) -> Result<C::Output, C::Error>,
    F: FnOnce(C::Task) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<C::Output, C::Error>> + Send,
{
    fn run(
        &self,
        _: TaskContext<C>,
        input: C::Task,
    ) -> impl Future<Output = Result<C::Output, C::Error>> + Send {
        self.clone()(input)
    }
}

impl<C: JobClass, F, R> RunTask<C, WithContext> for F
where
    F: AsyncFn(TaskContext<C>, C::Task) -> Result<C::Output, C::Error>,
    F: FnOnce(TaskContext<C>, C::Task) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<C::Output, C::Error>> + Send,
{
    fn run(
        &self,
        cx: TaskContext<C>,
        input: C::Task,
    ) -> impl Future<Output = Result<C::Output, C::Error>> + Send {
        self.clone()(cx, input)
    }
}

impl<C: JobClass, F, R> HandleEvent<C, Alone> for F
where
    F: AsyncFn(C::Event),
    F: FnOnce(C::Event) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = ()> + Send,
{
    fn handle(&self, _: &EventContext, event: C::Event) -> impl Future<Output = ()> + Send {
        self.clone()(event)
    }
}

impl<C: JobClass, F, R> HandleEvent<C, WithContext> for F
where
    F: AsyncFn(EventContext, C::Event),
    F: FnOnce(EventContext, C::Event) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = ()> + Send,
{
    fn handle(&self, cx: &EventContext, event: C::Event) -> impl Future<Output = ()> + Send {
        self.clone()(cx.clone(), event)
    }
}

impl<C: JobClass, F: AnswerRequest<C, A>, A: 'static> JobHandler<C> for RequestFn<F, A> {
    fn request(
        &self,
        cx: RequestContext,
        request: C::Request,
    ) -> impl Future<Output = Result<C::Reply, C::Error>> + Send {
        self.0.answer(cx, request)
    }
}

impl<C: JobClass, F: RunTask<C, A>, A: 'static> JobHandler<C> for TaskFn<F, A> {
    fn task(
        &self,
        cx: TaskContext<C>,
        input: C::Task,
    ) -> impl Future<Output = Result<C::Output, C::Error>> + Send {
        self.0.run(cx, input)
    }
}

impl<C: JobClass, R: JobHandler<C>, T: JobHandler<C>> JobHandler<C> for RequestAndTaskFn<R, T> {
    fn request(
        &self,
        cx: RequestContext,
        request: C::Request,
    ) -> impl Future<Output = Result<C::Reply, C::Error>> + Send {
        self.requests.request(cx, request)
    }

    fn task(
        &self,
        cx: TaskContext<C>,
        input: C::Task,
    ) -> impl Future<Output = Result<C::Output, C::Error>> + Send {
        self.tasks.task(cx, input)
    }
}

impl<C: JobClass, F: HandleEvent<C, A>, A: 'static> EventHandler<C> for EventFn<F, A> {
    type State = ();

    fn event(&self, cx: &EventContext, (): &mut (), event: C::Event) -> impl Future<Output = ()> + Send {
        self.0.handle(cx, event)
    }

    fn ignores_ends(&self) -> bool {
        true
    }
}
