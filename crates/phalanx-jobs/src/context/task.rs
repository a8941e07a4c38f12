//! The context of a task: the signals that it receives, and its reports to the worker and the control node.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use async_channel::{Receiver, Sender};
use bytes::Bytes;
use phalanx_base::{NodeId, NodeStatus, Spawn, TraceParent};

use super::{BlockingPanicked, Deadlines, FromUser, ItemShared, Refusal, ToTask, blocking};
use crate::attempt_lease::FencingToken;
use crate::class::JobClass;
use crate::codec;
use crate::events::{Credit, OpenCommand, SendWindow};
use crate::exit_status::normalize_reason;
use crate::extensions::{ExtensionError, Extensions};
use crate::items::artifact::ArtifactSource;
use crate::named::TaskName;
use crate::outcome::{Outcome, Reason};
use crate::program_exit::ProgramExit;
use crate::spans::Scope;
use crate::task_logs::lines_of;
use crate::task_queries::truncate_command_line;
use crate::task_usage::TaskUsage;
use crate::transfer::{OutgoingTransfer, Transfer};
use crate::wire::{CallId, Instance, OnDisconnect, TaskId};

/// A command, status change or stop request delivered to a running task.
pub enum Signal<C: JobClass> {
    /// A command, with the handle for replying to it.
    Command(C::Command, CommandReply<C>),
    /// The worker's state has changed.
    Status(NodeStatus),
    /// A request to stop. The task is dropped if it has not ended by the deadline.
    Stop {
        /// The time by which the task must end.
        deadline: Instant,
    },
}

phalanx_base::opaque_debug!(Signal<C: JobClass>);

/// A handle for replying to a command. Dropping it without replying notifies the caller that no reply will
/// come.
pub struct CommandReply<C> {
    call: Option<CallId>,
    to_driver: Sender<FromUser>,
    scope: Option<Box<Scope>>,
    open: Option<OpenCommand>,
    class: PhantomData<fn() -> C>,
}

phalanx_base::opaque_debug!(CommandReply<C>);

impl<C: JobClass> CommandReply<C> {
    /// Returns the command's trace and its span, which lasts until the reply, if the command is traced.
    #[must_use]
    pub fn trace(&self) -> Option<TraceParent> {
        self.scope.as_ref().map(|scope| scope.trace())
    }

    /// Replies to the command. Waits while the worker's inbox is full. Dropping the future sends no reply.
    pub async fn send(mut self, answer: Result<C::CommandReply, C::Error>) {
        self.open = None;
        if let Some(call) = self.call.take() {
            let outcome = match &answer {
                Ok(reply) => codec::encode_from_worker(reply).map(Outcome::Done),
                Err(error) => codec::encode_from_worker(error).map(Outcome::Failed),
            };
            let outcome = outcome.unwrap_or_else(Outcome::Aborted);
            if let Some(scope) = self.scope.take() {
                scope.end_with(&outcome);
            }
            // A closed inbox means that the worker is shutting down, which the caller sees as a lost link.
            let _ = self.to_driver.send(FromUser::Answer(call, outcome)).await;
        }
    }
}

impl<C> Drop for CommandReply<C> {
    fn drop(&mut self) {
        self.open = None;
        if let Some(call) = self.call.take() {
            // If the inbox is full, the command fails at its deadline instead.
            let _ = self.to_driver.try_send(FromUser::Answer(call, Outcome::Aborted(Reason::NoReply)));
        }
    }
}

/// An error from emitting an event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EmitError {
    /// The event is too large or cannot be serialized. It was not assigned a sequence number.
    #[error("cannot emit the event: {0}")]
    Refused(Reason),
    /// The worker is shutting down.
    #[error("the worker is shutting down")]
    ShuttingDown,
}

/// Allows `?` in a handler whose error type is `String`.
impl From<EmitError> for String {
    fn from(error: EmitError) -> Self {
        error.to_string()
    }
}

/// The lifecycle state that a task's context shares with the worker's I/O driver.
#[derive(Debug, Clone)]
pub(crate) struct TaskShared {
    pub(crate) kept: bool,
    pub(crate) item: Option<Arc<ItemShared>>,
    pub(crate) extensions: Extensions,
    pub(crate) devices: Vec<(String, String)>,
    pub(crate) reservation: Vec<u8>,
    pub(crate) artifacts: Option<Arc<dyn ArtifactSource>>,
    pub(crate) on_disconnect: OnDisconnect,
    pub(crate) stop_requested: Arc<AtomicBool>,
    pub(crate) deadlines: Arc<Deadlines>,
    pub(crate) window: Arc<SendWindow>,
    /// The span of the task's start, if it was traced.
    pub(crate) scope: Option<Arc<Scope>>,
}

impl TaskShared {
    /// Runs the task's handler with the span of the task's start as the parent span.
    pub(crate) async fn run_all<F: Future>(&self, handler: F) -> F::Output {
        match &self.scope {
            None => handler.await,
            Some(scope) => scope.instrument(handler).await,
        }
    }
}

/// The context passed to a task handler, for receiving signals and reporting events, logs and health.
///
/// # Batch items
///
/// A handler needs no change to run the [items](Self::item) of a batch. An item gets no commands, status changes or
/// transfers. It gets [`Signal::Stop`] in these cases, and is dropped at the deadline:
///
/// | cause | deadline | result |
/// |---|---|---|
/// | The item or its batch is cancelled. | 10 s | cancelled |
/// | The attempt exceeds the batch's timeout. | 10 s | a timeout, whatever the handler returns |
/// | The worker stops. | the grace of `stop_tasks`, or 10 s | see below |
///
/// If a stopping worker's handler returns without having seen the request, its result is recorded. If it has seen the
/// request through [`recv`](Self::recv) or [`is_stop_requested`](Self::is_stop_requested), its output may be partial, so
/// the item runs again without using a retry. A handler without a context cannot clean up, and is dropped at once in the
/// first two cases.
///
/// # Examples
///
/// ```
/// use phalanx_jobs::{Signal, TaskContext, job_class, task_fn};
///
/// job_class! { struct Counter = "counter", version 1 { task: u64 => u64, command: u64 => u64 } }
///
/// let handler = task_fn(async |cx: TaskContext<Counter>, mut total: u64| {
///     cx.log(format!("counting from {total}")).await;
///     while let Some(signal) = cx.recv().await {
///         match signal {
///             Signal::Command(amount, reply) => {
///                 total += amount;
///                 reply.send(Ok(total)).await;
///             }
///             Signal::Stop { .. } => break,
///             Signal::Status(_) => {}
///         }
///     }
///     Ok(total)
/// });
/// # fn register(_: impl phalanx_jobs::JobHandler<Counter>) {}
/// # register(handler);
/// ```
pub struct TaskContext<C: JobClass> {
    pub(crate) task: TaskId,
    pub(crate) instance: Option<Instance>,
    pub(crate) worker: NodeId,
    pub(crate) signals: Receiver<ToTask>,
    pub(crate) transfers: Receiver<Transfer>,
    pub(crate) outgoing: Receiver<OutgoingTransfer>,
    pub(crate) to_driver: Sender<FromUser>,
    pub(crate) refusal: Arc<Refusal>,
    pub(crate) spawn: Arc<dyn Spawn>,
    pub(crate) shared: TaskShared,
    pub(crate) data: Option<PathBuf>,
    pub(crate) class: PhantomData<fn() -> C>,
}

phalanx_base::opaque_debug!(TaskContext<C: JobClass>, id);

impl<C: JobClass> TaskContext<C> {
    /// Returns the task's cluster-wide ID.
    #[must_use]
    pub fn id(&self) -> &TaskId {
        &self.task
    }

    /// Returns the job instance and attempt that this task runs, if it belongs to a job. Attempt numbers
    /// can repeat after the instance was removed, unlike [fencing tokens](Self::fencing_token).
    #[must_use]
    pub fn instance(&self) -> Option<&Instance> {
        self.instance.as_ref()
    }

    /// Returns the name of a named task, unless it [is kept](Self::is_kept).
    #[must_use]
    pub fn name(&self) -> Option<String> {
        TaskName::in_list(&self.shared.extensions)
    }

    /// Returns a number that is higher than that of every earlier task with this [name](Self::name), or of every earlier
    /// attempt of this job instance, even if the job was removed in between. Send it with each write to an external
    /// system, and make that system reject a token that is lower than the highest one that it has seen for the name or
    /// the instance.
    ///
    /// Returns `None` if the task has neither a name nor a job, if the task [is kept](Self::is_kept), or if the cluster
    /// still had a control node older than 0.1.13 when the task started.
    #[must_use]
    pub fn fencing_token(&self) -> Option<u64> {
        self.shared.extensions.get().ok()?.map(|FencingToken(token)| token)
    }

    /// Returns the user who started the task or owns its job, unless the task [is kept](Self::is_kept).
    #[doc(hidden)]
    #[must_use]
    pub fn user(&self) -> Option<String> {
        crate::task_queries::TaskUser::in_list(&self.shared.extensions)
    }

    /// Returns the index (from 0) and the attempt number (from 1) of the batch item that this task runs, if any.
    #[doc(hidden)]
    #[must_use]
    pub fn batch_item(&self) -> Option<(u64, u32)> {
        self.item().map(|item| (item.index, item.attempt))
    }

    /// Returns the source of artifacts, if the task belongs to a job.
    #[doc(hidden)]
    #[must_use]
    pub fn artifact_source(&self) -> Option<&dyn ArtifactSource> {
        self.instance.as_ref().and(self.shared.artifacts.as_deref())
    }

    /// Returns the name of this node, the worker that runs the task.
    #[must_use]
    pub fn worker(&self) -> &NodeId {
        &self.worker
    }

    /// Returns the trace and span in which the task was started. The span is the parent of the task's work.
    /// Returns `None` if the start was not traced or the worker has restarted since.
    #[must_use]
    pub fn trace(&self) -> Option<TraceParent> {
        self.shared.scope.as_ref().map(|scope| scope.trace())
    }

    /// Returns the path of the task's pinned input object, or `None` if it was started without one. The file
    /// stays readable until the task ends, even if the object is changed or deleted.
    #[must_use]
    pub fn data(&self) -> Option<&Path> {
        self.data.as_deref()
    }

    /// Returns the environment variables that name the devices reserved for the task's needs:
    /// `PHALANX_RESOURCE_<NAME>`, and also `CUDA_VISIBLE_DEVICES` for `gpu`. Each value is a list of device IDs,
    /// separated by commas. A [kept](Self::is_kept) task has them only if its reservation was restored.
    #[must_use]
    pub fn device_variables(&self) -> &[(String, String)] {
        &self.shared.devices
    }

    /// Returns an opaque record of the resources that the task has reserved, which is empty if it has no needs. If the task
    /// outlives the worker, persist the record, and return it from
    /// [`JobHandler::kept_reservation`](crate::JobHandler::kept_reservation).
    #[must_use]
    pub fn reservation(&self) -> &[u8] {
        &self.shared.reservation
    }

    /// Returns the extension list of the task's start. The list is empty if the task [is kept](Self::is_kept), so
    /// a handler whose tasks outlive the worker must persist the values that it needs.
    #[doc(hidden)]
    #[must_use]
    pub fn extensions(&self) -> &Extensions {
        &self.shared.extensions
    }

    /// Sets the extension list of the task's end. Call this before the task ends. The worker adds the
    /// [program's exit](Self::program_ended), and keeps the list as long as the task's result. Cancellation safe.
    ///
    /// # Errors
    /// Fails if the list has no capacity left for the program's exit.
    #[doc(hidden)]
    pub async fn set_end_extensions(&self, extensions: Extensions) -> Result<(), ExtensionError> {
        extensions.with(&ProgramExit::Code(i64::MIN))?;
        // Ignore the error: a worker that is shutting down discards the report.
        let _ = self.to_driver.send(FromUser::EndExtensions(self.task.clone(), extensions)).await;
        Ok(())
    }

    /// Returns whether the task was started before the worker last restarted, and was resumed because
    /// [`JobHandler::kept`](crate::JobHandler::kept) reported it.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.shared.kept
    }

    /// Returns the policy, chosen by the caller, for what happens to this task while its worker has no owner.
    #[must_use]
    pub fn on_disconnect(&self) -> OnDisconnect {
        self.shared.on_disconnect
    }

    /// Returns whether the task was asked to stop. If a task is dropped while this is `false`, its worker is
    /// exiting, and any work that outlives the worker's process should be left running.
    #[must_use]
    pub fn is_stop_requested(&self) -> bool {
        if self.shared.item.as_ref().is_some_and(|item| (item.must_stop)()) {
            self.note_stop_seen();
            return true;
        }
        self.shared.stop_requested.load(Ordering::Relaxed)
    }

    /// The former name of [`is_stop_requested`](Self::is_stop_requested).
    #[deprecated(since = "0.1.13", note = "renamed to `is_stop_requested`")]
    #[must_use]
    pub fn is_told_to_stop(&self) -> bool {
        self.is_stop_requested()
    }

    /// Reports that the task was asked to stop by a command of its own job class. The task is then shown as
    /// stopping. If it finishes successfully, it is reported as killed, but its output is kept. The worker
    /// sets no deadline for the stop.
    ///
    /// Cancellation safe: the report is sent entirely or not at all.
    pub async fn note_stopping(&self) {
        self.shared.stop_requested.store(true, Ordering::Relaxed);
        // A stopped worker no longer reports how its tasks end.
        let _ = self.to_driver.send(FromUser::Stopping(self.task.clone())).await;
    }

    /// Sets whether the task's work continues after the worker's process exits.
    /// [`JobHandler::kept`](crate::JobHandler::kept) must then report the task to the restarted worker. Such
    /// a task is left running when the whole worker stops, but still stops on a request for that task.
    /// Cancellation safe: the setting is sent entirely or not at all.
    pub async fn outlive_worker(&self, outlives: bool) {
        // A stopped worker no longer stops its tasks.
        let _ = self.to_driver.send(FromUser::Outlives(self.task.clone(), outlives)).await;
    }

    /// Waits for the next command, status change or stop request. Returns `None` when the worker shuts down.
    /// Cancellation safe.
    ///
    /// Call this promptly: while [`COMMANDS_MAX`](crate::COMMANDS_MAX) commands are waiting, further commands
    /// are refused.
    pub async fn recv(&self) -> Option<Signal<C>> {
        loop {
            match self.signals.recv().await.ok()? {
                ToTask::Status(status) => return Some(Signal::Status(status)),
                ToTask::Stop(deadline) => {
                    self.note_stop_seen();
                    return Some(Signal::Stop { deadline });
                }
                ToTask::Command(call, ..) if !self.shared.deadlines.may_take_command() => {
                    // If the inbox is full, the command fails at its deadline instead.
                    let refusal = Outcome::NotExecuted(Reason::TaskEnded);
                    let _ = self.to_driver.try_send(FromUser::Answer(call, refusal));
                }
                ToTask::Command(call, body, scope, open) => match codec::decode(&body) {
                    Ok(command) => {
                        let reply = CommandReply {
                            call: Some(call),
                            to_driver: self.to_driver.clone(),
                            scope,
                            open: Some(open),
                            class: PhantomData,
                        };
                        return Some(Signal::Command(command, reply));
                    }
                    Err(reason) => {
                        drop(open);
                        let _ = self.to_driver.send(FromUser::Answer(call, Outcome::Aborted(reason))).await;
                    }
                },
            }
        }
    }

    /// Sends an event to the control node's [`EventHandler`](crate::EventHandler), without loss. Waits while too many
    /// of the task's events are unacknowledged, so a slow handler or a lost link slows the task down. The event is lost
    /// only if the worker's process ends before it can deliver the event.
    ///
    /// The handler may send commands to this task. While a command is unanswered, the task can send up to
    /// [`outbox_bytes_max`](crate::Config::outbox_bytes_max) before it waits, so that it can reach
    /// [`recv`](Self::recv) and reply.
    ///
    /// Cancellation safe: if the future is dropped, the event was not sent.
    ///
    /// # Errors
    /// Returns an [`EmitError`] if the event was not accepted. It then has no sequence number and is never
    /// delivered.
    pub async fn send_event(&self, event: C::Event) -> Result<(), EmitError> {
        let body = codec::encode_from_worker(&event).map_err(EmitError::Refused)?;
        let credit = self.shared.window.reserve(body.len()).await;
        self.queue_event(body, None, Some(credit)).await
    }

    /// Sends an event like [`send_event`](Self::send_event), but never waits for the handler or the network. If the
    /// worker's outbox is full, the oldest emitted events are dropped, and the handler gets a gap instead. Use this for
    /// events that later ones supersede, such as progress.
    ///
    /// # Errors
    /// Fails like [`send_event`](Self::send_event).
    pub async fn emit(&self, event: C::Event) -> Result<(), EmitError> {
        let body = codec::encode_from_worker(&event).map_err(EmitError::Refused)?;
        self.queue_event(body, None, None).await
    }

    /// Sends an event like [`emit`](Self::emit), but within the tracing span `trace` instead of the task's
    /// own span. For example, pass the span of a [command](CommandReply::trace). The event handler gets the
    /// trace from [`EventContext::trace`](crate::EventContext::trace).
    ///
    /// # Errors
    /// Fails like [`emit`](Self::emit).
    pub async fn emit_in(&self, trace: TraceParent, event: C::Event) -> Result<(), EmitError> {
        let body = codec::encode_from_worker(&event).map_err(EmitError::Refused)?;
        self.queue_event(body, Some(Box::new(trace)), None).await
    }

    async fn queue_event(
        &self,
        body: Bytes,
        trace: Option<Box<TraceParent>>,
        credit: Option<Credit>,
    ) -> Result<(), EmitError> {
        let message = FromUser::Emit(self.task.clone(), body, trace, credit);
        self.to_driver.send(message).await.map_err(|_| EmitError::ShuttingDown)
    }

    /// Appends one or more lines to the task's log. The worker keeps each task's last
    /// [`LOG_LINES_MAX`](crate::LOG_LINES_MAX) lines for `WorkerHandle::task_details`, including for a while
    /// after the task ends. Lines longer than [`LOG_LINE_BYTES_MAX`](crate::LOG_LINE_BYTES_MAX) are
    /// truncated.
    ///
    /// Waits only for the worker's inbox, never for the network. If the future is dropped, the lines may or
    /// may not have been logged.
    pub async fn log(&self, text: impl AsRef<str>) {
        let lines = lines_of(text.as_ref());
        // Ignore the error: a worker that is shutting down discards the lines.
        let _ = self.to_driver.send(FromUser::Log(self.task.clone(), lines)).await;
    }

    /// Reports how the task's program exited, which the task's result does not include. Call this before the
    /// task ends. The worker keeps the report as long as the task's result, and callers read it with
    /// `WorkerHandle::task_exit`. Cancellation safe: the report is sent entirely or not at all.
    pub async fn program_ended(&self, exit: ProgramExit) {
        // Ignore the error: a worker that is shutting down discards the report.
        let _ = self.to_driver.send(FromUser::Exit(self.task.clone(), exit)).await;
    }

    /// Reports the program and arguments that the task runs, or the closest equivalent. Operators see them in
    /// task lists, so omit secrets. The worker keeps the first
    /// [`PROGRAM_BYTES_MAX`](crate::PROGRAM_BYTES_MAX) bytes. Cancellation safe: the report is sent entirely
    /// or not at all.
    pub async fn note_program(&self, program: impl IntoIterator<Item = impl Into<String>>) {
        let program = truncate_command_line(program.into_iter().map(Into::into));
        // Ignore the error: a worker that is shutting down discards the report.
        let _ = self.to_driver.send(FromUser::Program(self.task.clone(), program)).await;
    }

    /// Reports in one line why the task is about to end, for example to explain a class-specific error that
    /// only callers can decode. Operators see the line in task lists, events and job records. A long line is
    /// truncated, and a later call replaces an earlier one. Cancellation safe: the report is sent entirely or
    /// not at all.
    pub async fn explain_end(&self, why: impl AsRef<str>) {
        // Ignore the error: a worker that is shutting down discards the report.
        let _ = self
            .to_driver
            .send(FromUser::ExitReason(self.task.clone(), normalize_reason(why.as_ref())))
            .await;
    }

    /// Reports the result of a health check of the task. If the job [waits for health
    /// checks](crate::HealthQuestions), its supervisor continues a rolling update only once this task is
    /// healthy. Cancellation safe: the report is sent entirely or not at all.
    pub async fn note_health(&self, is_healthy: bool) {
        // Ignore the error: a worker that is shutting down discards the report.
        let _ = self.to_driver.send(FromUser::Health(self.task.clone(), is_healthy)).await;
    }

    /// Reports the name and host port of each port on which the task's running program listens. The worker
    /// publishes them as an endpoint: at once, or if `is_checked`, while the task [is healthy](Self::note_health).
    #[doc(hidden)]
    pub async fn note_ports(&self, ports: Vec<(String, u16)>, is_checked: bool) {
        // Ignore the error: a worker that is shutting down discards the report.
        let _ = self.to_driver.send(FromUser::Ports(self.task.clone(), ports, is_checked)).await;
    }

    /// Reports the task's CPU and memory usage, or that it is no longer known. Call this periodically: the
    /// report is dropped if the worker's inbox is full.
    #[doc(hidden)]
    pub fn note_usage(&self, usage: Option<TaskUsage>) {
        let _ = self.to_driver.try_send(FromUser::Usage(self.task.clone(), usage));
    }

    /// Hints that the caller will soon start a transfer or a fetch, so that the worker can set up the connection for it.
    #[doc(hidden)]
    pub fn expect_transfer(&self) {
        let _ = self.to_driver.try_send(FromUser::TransferExpected);
    }

    /// Waits for the next incoming transfer. Returns `None` when the worker shuts down. Cancellation safe.
    pub async fn transfer(&self) -> Option<Transfer> {
        self.transfers.recv().await.ok()
    }

    /// Waits for the next request to fetch data from this task. Returns `None` when the worker shuts down.
    /// Several fetches may be served concurrently. Cancellation safe.
    pub async fn outgoing(&self) -> Option<OutgoingTransfer> {
        self.outgoing.recv().await.ok()
    }

    /// Runs blocking work on a dedicated thread pool, like
    /// [`RequestContext::blocking`](crate::RequestContext::blocking).
    ///
    /// An attempt of a batch item lasts until the work returns, even after its timeout, so that a retry cannot overlap it.
    ///
    /// # Errors
    /// Returns [`BlockingPanicked`] if the work panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        let guard = self.shared.item.as_ref().and_then(|item| item.closures.upgrade());
        blocking(self.spawn.as_ref(), move || {
            let _guard = guard;
            work()
        })
        .await
    }

    /// Rejects the task as unsupported. The future never completes, because the handler is dropped. Call this
    /// before causing any side effect.
    pub async fn refuse<T>(self) -> T {
        self.refusal.set().await
    }
}
