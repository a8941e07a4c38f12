//! What a task holds in its hands: what it is told, and what it tells its worker and its control node.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use async_channel::{Receiver, Sender};
use phalanx_base::{NodeId, NodeStatus, Spawn, TraceParent};

use super::{BlockingPanicked, Deadlines, FromUser, Refusal, ToTask, blocking};
use crate::class::JobClass;
use crate::codec;
use crate::ending::why_of;
use crate::outcome::{Outcome, Reason};
use crate::program_exit::ProgramExit;
use crate::spans::Scope;
use crate::task_logs::lines_of;
use crate::task_questions::program_of;
use crate::transfer::{OutgoingTransfer, Transfer};
use crate::wire::{CallId, Instance, OnDisconnect, TaskId};

/// What a task is told.
pub enum Signal<C: JobClass> {
    /// A command, and the way to answer it.
    Command(C::Command, CommandReply<C>),
    /// The worker's state has changed.
    Status(NodeStatus),
    /// The task is to end by then, or it is dropped.
    Stop {
        /// By when.
        deadline: Instant,
    },
}

/// The way to answer a command. Dropped without an answer, the caller learns that there will be none.
pub struct CommandReply<C> {
    call: Option<CallId>,
    answers: Sender<FromUser>,
    scope: Option<Box<Scope>>,
    class: PhantomData<fn() -> C>,
}

impl<C: JobClass> CommandReply<C> {
    /// The trace that the command belongs to, and the span in it that lasts until the answer.
    #[must_use]
    pub fn trace(&self) -> Option<TraceParent> {
        self.scope.as_ref().map(|scope| scope.trace())
    }

    /// Answers the command. Waits while the worker's inbox is full; dropping the future gives no answer.
    pub async fn send(mut self, answer: Result<C::CommandReply, C::Error>) {
        if let Some(call) = self.call.take() {
            let outcome = match &answer {
                Ok(reply) => codec::encode_told(reply).map(Outcome::Done),
                Err(error) => codec::encode_told(error).map(Outcome::Failed),
            };
            let outcome = outcome.unwrap_or_else(Outcome::Aborted);
            if let Some(scope) = self.scope.take() {
                scope.end_with(&outcome);
            }
            // The worker shuts down when its inbox is closed: the caller learns that by the lost link.
            let _ = self.answers.send(FromUser::Answer(call, outcome)).await;
        }
    }
}

impl<C> Drop for CommandReply<C> {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            // Where the inbox is full, the deadline of the command says the same a little later.
            let _ = self.answers.try_send(FromUser::Answer(call, Outcome::Aborted(Reason::NoReply)));
        }
    }
}

/// Why an event was not taken.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EmitError {
    /// The event is too large or refuses to be serialised; it has no number.
    #[error("the event is not sent: {0}")]
    Refused(Reason),
    /// The worker shuts down.
    #[error("the worker shuts down")]
    ShuttingDown,
}

/// For `?` in a handler whose error is a text.
impl From<EmitError> for String {
    fn from(error: EmitError) -> Self {
        error.to_string()
    }
}

/// How a task stands to the boot of its worker.
#[derive(Debug, Clone)]
pub(crate) struct TaskLife {
    pub(crate) kept: bool,
    pub(crate) on_disconnect: OnDisconnect,
    pub(crate) told_to_stop: Arc<AtomicBool>,
    pub(crate) deadlines: Arc<Deadlines>,
    /// Where the task was started within a trace.
    pub(crate) scope: Option<Arc<Scope>>,
}

impl TaskLife {
    /// Runs the task's handler so that what it does hangs on the span of its start.
    pub(crate) async fn run_all<F: Future>(&self, handler: F) -> F::Output {
        match &self.scope {
            None => handler.await,
            Some(scope) => scope.run_all(handler).await,
        }
    }
}

/// What a task holds in its hands.
pub struct TaskContext<C: JobClass> {
    pub(crate) task: TaskId,
    pub(crate) instance: Option<Instance>,
    pub(crate) worker: NodeId,
    pub(crate) signals: Receiver<ToTask>,
    pub(crate) transfers: Receiver<Transfer>,
    pub(crate) outgoing: Receiver<OutgoingTransfer>,
    pub(crate) answers: Sender<FromUser>,
    pub(crate) refusal: Arc<Refusal>,
    pub(crate) spawn: Arc<dyn Spawn>,
    pub(crate) life: TaskLife,
    pub(crate) data: Option<PathBuf>,
    pub(crate) class: PhantomData<fn() -> C>,
}

impl<C: JobClass> TaskContext<C> {
    /// The task's name in the cluster.
    #[must_use]
    pub fn id(&self) -> &TaskId {
        &self.task
    }

    /// Which attempt of which instance of a job this task is, if it was started as one. A handler that keeps something under the
    /// instance's name can fence it by the attempt, which is greater than that of each run before.
    #[must_use]
    pub fn instance(&self) -> Option<&Instance> {
        self.instance.as_ref()
    }

    /// The worker that runs the task: this node.
    #[must_use]
    pub fn worker(&self) -> &NodeId {
        &self.worker
    }

    /// The trace that the task was started in, and the span of its start: what the task does hangs on that. `None` in a later boot of the
    /// worker than the one that has started it.
    #[must_use]
    pub fn trace(&self) -> Option<TraceParent> {
        self.life.scope.as_ref().map(|scope| scope.trace())
    }

    /// The object of data that the task was started beside, as a file to read; `None` where it was started beside none. The path is good
    /// until the task ends, whatever becomes of the object meanwhile.
    #[must_use]
    pub fn data(&self) -> Option<&Path> {
        self.data.as_deref()
    }

    /// Whether the task was started in an earlier boot of the worker, and [`JobHandler::kept`](crate::JobHandler::kept) has
    /// named it.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.life.kept
    }

    /// What the task does when its worker has no owner, as its caller has said.
    #[must_use]
    pub fn on_disconnect(&self) -> OnDisconnect {
        self.life.on_disconnect
    }

    /// Whether the task was told to stop. A task that is dropped without it is dropped because its worker ends: work that
    /// outlives the worker's process goes on then.
    #[must_use]
    pub fn is_told_to_stop(&self) -> bool {
        self.life.told_to_stop.load(Ordering::Relaxed)
    }

    /// Says that a command of its class has told the task to stop: it is stopping from now on, and ends as killed, and not as
    /// succeeded, while its output is kept. Its worker gives it no deadline. Cancellation safe: it is said or not.
    pub async fn note_stopping(&self) {
        self.life.told_to_stop.store(true, Ordering::Relaxed);
        // A worker that has stopped does not tell how its tasks end.
        let _ = self.answers.send(FromUser::Stopping(self.task.clone())).await;
    }

    /// Says whether the task's work goes on when the worker's process ends, so that the next boot will be told of it by
    /// [`JobHandler::kept`](crate::JobHandler::kept). A worker that stops as a whole leaves such a task alone, while one that
    /// is told to stop by itself stops. Cancellation safe: it is said or not.
    pub async fn outlive_worker(&self, outlives: bool) {
        // A worker that has stopped does not stop its tasks any more.
        let _ = self.answers.send(FromUser::Outlives(self.task.clone(), outlives)).await;
    }

    /// Waits for the next command or change of state; `None` when the worker shuts down. Cancellation safe. Take what
    /// comes in time: a task with [`COMMANDS_MAX`](crate::COMMANDS_MAX) waiting commands gets no further one.
    pub async fn recv(&self) -> Option<Signal<C>> {
        loop {
            match self.signals.recv().await.ok()? {
                ToTask::Status(status) => return Some(Signal::Status(status)),
                ToTask::Stop(deadline) => return Some(Signal::Stop { deadline }),
                ToTask::Command(call, body, scope) => match codec::decode(&body) {
                    Ok(command) => {
                        let answers = self.answers.clone();
                        return Some(Signal::Command(
                            command,
                            CommandReply { call: Some(call), answers, scope, class: PhantomData },
                        ));
                    }
                    Err(reason) => {
                        let _ = self.answers.send(FromUser::Answer(call, Outcome::Aborted(reason))).await;
                    }
                },
            }
        }
    }

    /// Tells the control node's [`EventHandler`](crate::EventHandler) something. It waits for the worker's own inbox, never
    /// for the network: what does not fit the outbox pushes out the oldest, as a gap with its bounds.
    ///
    /// # Errors
    /// [`EmitError`]: the event has no number and will not come.
    pub async fn emit(&self, event: C::Event) -> Result<(), EmitError> {
        let body = codec::encode_told(&event).map_err(EmitError::Refused)?;
        let message = FromUser::Emit(self.task.clone(), body);
        self.answers.send(message).await.map_err(|_| EmitError::ShuttingDown)
    }

    /// As [`emit`](Self::emit), within another span than the task's own, such as that of a [command](CommandReply::trace). Its handler finds
    /// the trace in [`EventContext::trace`](crate::EventContext::trace).
    ///
    /// # Errors
    /// As [`emit`](Self::emit).
    pub async fn emit_in(&self, trace: TraceParent, event: C::Event) -> Result<(), EmitError> {
        let body = codec::encode_told(&event).map_err(EmitError::Refused)?;
        let message = FromUser::TracedEmit(self.task.clone(), body, Box::new(trace));
        self.answers.send(message).await.map_err(|_| EmitError::ShuttingDown)
    }

    /// Writes a line down, or several: the worker keeps the last [`LOG_LINES_MAX`](crate::LOG_LINES_MAX) of each task, also
    /// for a while after its end, for callers that ask what it was about (`WorkerHandle::task_details`). A line longer than
    /// [`LOG_LINE_BYTES_MAX`](crate::LOG_LINE_BYTES_MAX) is cut. It waits for the worker's own inbox, never for the network;
    /// dropping the future may leave it written or not.
    pub async fn log(&self, text: impl AsRef<str>) {
        let lines = lines_of(text.as_ref());
        // A worker that shuts down keeps nothing.
        let _ = self.answers.send(FromUser::Log(self.task.clone(), lines)).await;
    }

    /// Says how the task's program has ended, which the task's own end does not tell. Call it before the task ends. The worker
    /// keeps it for as long as the task's end, and callers ask for it by `WorkerHandle::task_exit`. Cancellation safe: it is
    /// said or not.
    pub async fn program_ended(&self, exit: ProgramExit) {
        // A worker that shuts down keeps nothing.
        let _ = self.answers.send(FromUser::Exit(self.task.clone(), exit)).await;
    }

    /// Says what the task runs: a program and its arguments, or what comes closest to that. Operators see it in lists, so leave out
    /// what is secret. The worker keeps [`PROGRAM_BYTES_MAX`](crate::PROGRAM_BYTES_MAX) bytes of it. Cancellation safe: it is said
    /// or not.
    pub async fn note_program(&self, program: impl IntoIterator<Item = impl Into<String>>) {
        let program = program_of(program.into_iter().map(Into::into));
        // A worker that shuts down keeps nothing.
        let _ = self.answers.send(FromUser::Program(self.task.clone(), program)).await;
    }

    /// Says why the task is about to end as it does, in a line for operators: such as what an error of its class means, which only its
    /// callers can read. Lists, events and the records of jobs show it. Of a long one the begin is kept, and of several the last.
    /// Cancellation safe: it is said or not.
    pub async fn explain_end(&self, why: impl AsRef<str>) {
        // A worker that shuts down keeps nothing.
        let _ = self.answers.send(FromUser::Why(self.task.clone(), why_of(why.as_ref()))).await;
    }

    /// Says whether the task does its work, each time that it was looked at. A supervisor asks for it where the job
    /// [waits for that](crate::HealthQuestions): an update goes on to the next tasks once this one is well. Cancellation safe: it is said or
    /// not.
    pub async fn note_health(&self, is_healthy: bool) {
        // A worker that shuts down keeps nothing.
        let _ = self.answers.send(FromUser::Health(self.task.clone(), is_healthy)).await;
    }

    /// Waits for the next transfer into this task; `None` when the worker shuts down. Cancellation safe.
    pub async fn transfer(&self) -> Option<Transfer> {
        self.transfers.recv().await.ok()
    }

    /// Waits until bytes of this task are asked for; `None` when the worker shuts down. Cancellation safe. Several may be
    /// answered side by side.
    pub async fn outgoing(&self) -> Option<OutgoingTransfer> {
        self.outgoing.recv().await.ok()
    }

    /// As [`RequestContext::blocking`](crate::RequestContext::blocking).
    ///
    /// # Errors
    /// [`BlockingPanicked`] when the work panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        blocking(self.spawn.as_ref(), work).await
    }

    /// Ends the task as not supported. The future never completes: the handler is dropped. Call it before any effect.
    pub async fn refuse<T>(self) -> T {
        self.refusal.set().await
    }
}
