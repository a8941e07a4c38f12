//! The caller's handle to a running task.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream as ChunkStream, stream};
use phalanx_base::{Generation, NodeId, TraceParent, planted};
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};

use super::call::CallResult;
use super::call::EntryPoint;
use super::fetch::Fetch;
use super::now;
use crate::attempts::{Attempts, CallOptions};
use crate::class::JobClass;
use crate::codec;
use crate::command_order::{CommandOrder, Position, Ticket, Turn};
use crate::observer::TaskObservation;
use crate::outcome::{CallError, Outcome, Reason, TaskError};
use crate::transfer::TransferError;
use crate::wire::{CommandStream, Receipt, TaskId, Verb};

/// How long one query for a task's end waits at the worker before it is sent again.
const OUTPUT_ROUND: Duration = Duration::from_secs(60);

/// The delay before asking a worker again for a task's result after the query was refused. It prevents a busy
/// loop when refusals come back immediately.
pub(super) const ROUND_BACKOFF: Duration = Duration::from_millis(100);

/// The outcome of a call that was not executed because the worker has restarted.
const OTHER_BOOT: Outcome = Outcome::NotExecuted(Reason::OtherGeneration);

/// The outcome of a call to a task that did not survive its worker's restart.
const NOT_KEPT: Outcome = Outcome::NotExecuted(Reason::NoSuchTask);

/// The outcome of a command whose predecessor the worker lacks.
const OUT_OF_ORDER: Outcome = Outcome::NotExecuted(Reason::CommandOutOfOrder);

/// A handle to a task on a worker. Cheap to clone. Dropping it does not affect the task.
///
/// # Examples
///
/// ```
/// # use phalanx_jobs::job_class;
/// job_class! {
///     struct Transcode = "transcode", version 1 { task: String => u64, command: () => u64 }
/// }
///
/// # async fn example(worker: phalanx_jobs::WorkerHandle) -> Result<(), Box<dyn std::error::Error>> {
/// let task = worker.start::<Transcode>("intro.mp4".to_owned()).await?;
///
/// // Query the running task with a command, then wait for its output.
/// let frame = task.command(()).await?;
/// println!("task {} is at frame {frame}", task.id());
/// let frames = task.output().await?;
/// println!("transcoded {frames} frames");
/// # Ok(()) }
/// ```
pub struct TaskHandle<C> {
    pub(super) entry_point: EntryPoint,
    worker: NodeId,
    task: TaskId,
    pub(super) options: CallOptions,
    shared: Arc<Shared>,
    class: PhantomData<fn() -> C>,
}

phalanx_base::opaque_debug!(TaskHandle<C>);

impl<C> Clone for TaskHandle<C> {
    fn clone(&self) -> Self {
        Self {
            entry_point: self.entry_point.clone(),
            worker: self.worker.clone(),
            task: self.task.clone(),
            options: self.options.clone(),
            shared: self.shared.clone(),
            class: PhantomData,
        }
    }
}

/// The state shared by a task handle and its clones.
struct Shared {
    /// The generation of the worker process that runs the task. It increases if the task survives a worker
    /// restart.
    generation: Mutex<Generation>,
    order: watch::Sender<CommandOrder>,
    /// A lock held while a command is numbered and sent, so that commands cannot be reordered. It is never
    /// held across an await.
    send_lock: Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// Changes the order of the commands, and wakes those that wait for their turn.
    fn change_order<T>(&self, change: impl FnOnce(&mut CommandOrder) -> T) -> T {
        let mut result = None;
        self.order.send_modify(|order| result = Some(change(order)));
        result.expect("`send_modify` calls its argument")
    }
}

/// A command in flight. It leaves the order when it is dropped.
struct InFlight<'a> {
    shared: &'a Shared,
    ticket: Ticket,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.shared.change_order(|order| order.leave(self.ticket));
    }
}

impl<C: JobClass> TaskHandle<C> {
    pub(super) fn new(
        entry_point: EntryPoint,
        worker: NodeId,
        generation: Generation,
        task: TaskId,
        options: CallOptions,
    ) -> Self {
        let shared = Arc::new(Shared {
            generation: Mutex::new(generation),
            order: watch::Sender::new(CommandOrder::new(CommandStream(entry_point.new_id()))),
            send_lock: Mutex::default(),
        });
        Self { entry_point, worker, task, options, shared, class: PhantomData }
    }

    /// Returns the task's cluster-wide ID.
    #[must_use]
    pub fn id(&self) -> &TaskId {
        &self.task
    }

    /// Returns the name of the worker that runs the task.
    #[must_use]
    pub fn worker(&self) -> &NodeId {
        &self.worker
    }

    /// Returns this handle with all its calls assigned to `trace`, like
    /// [`WorkerHandle::in_trace`](crate::WorkerHandle::in_trace).
    #[must_use]
    pub fn in_trace(mut self, trace: TraceParent) -> Self {
        self.entry_point = self.entry_point.in_trace(trace);
        self
    }

    /// Sends a command to the task and waits for its reply. Commands from one handle and its clones arrive in
    /// order or not at all: if one fails, the in-flight commands behind it fail too. Dropping the future
    /// stops waiting. The command may still arrive, and later ones do not depend on it.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the task may have received the command.
    pub async fn command(&self, command: C::Command) -> Result<C::CommandReply, CallError<C::Error>> {
        self.encoded_command(Self::encode_command(&command)?).await
    }

    /// Encodes a command, for a caller that may send it to more than one task.
    #[doc(hidden)]
    pub fn encode_command(command: &C::Command) -> Result<Bytes, CallError<C::Error>> {
        codec::encode(command).map_err(CallError::NotExecuted)
    }

    /// Like [`command`](Self::command), for the result of [`encode_command`](Self::encode_command).
    #[doc(hidden)]
    pub async fn encoded_command(&self, body: Bytes) -> Result<C::CommandReply, CallError<C::Error>> {
        let mut attempts = Attempts::new(now(), &self.options, true);
        let boot = Some(self.generation());
        let (result, alone) = self.send_command(boot, body.clone(), &mut attempts).await;
        // Retry on the restarted worker only if no other command was in flight, because an earlier command
        // must not arrive after this one.
        if !alone || result.outcome != OTHER_BOOT {
            return result.outcome.typed();
        }
        let mut attempts = attempts.restart(now());
        let (again, _) = self.send_command(None, body, &mut attempts).await;
        self.merge_retry(result, again).typed()
    }

    /// Sends a command to the worker process with the generation `boot`, or to the current process if `boot`
    /// is `None`. Returns the result, and whether it is the failure of the only command in flight.
    async fn send_command(
        &self,
        boot: Option<Generation>,
        body: Bytes,
        attempts: &mut Attempts,
    ) -> (CallResult, bool) {
        let command =
            InFlight { shared: &self.shared, ticket: self.shared.change_order(CommandOrder::enter) };
        let ticket = command.ticket;

        let result = loop {
            match self.send_in_turn(ticket, boot, body.clone(), attempts).await {
                // The first command of a stream has no predecessor, so sending it again would not help.
                Some((1.., result)) if result.outcome == OUT_OF_ORDER && !planted!("command-not-resent") => {
                    self.shared.change_order(|order| order.requeue(ticket, self.new_stream()));
                }
                Some((_, result)) => break result,
                None => {}
            }

            // Boxed because most commands never wait.
            if let Err(outcome) = Box::pin(self.wait_for_turn(ticket, attempts)).await {
                break CallResult { id: self.entry_point.new_id(), generation: None, outcome };
            }
        };

        let has_failed = matches!(result.outcome, Outcome::NotExecuted(_) | Outcome::Unknown(_));
        if has_failed {
            let is_out_of_order = result.outcome == OUT_OF_ORDER;
            self.entry_point.observe(TaskObservation::CommandFailed { task: &self.task, is_out_of_order });
        }

        let alone = has_failed && self.shared.change_order(|order| order.fail(ticket, self.new_stream()));
        (result, alone)
    }

    /// Sends a command, unless it is another one's turn. Returns its sequence number and its result.
    async fn send_in_turn(
        &self,
        ticket: Ticket,
        boot: Option<Generation>,
        body: Bytes,
        attempts: &mut Attempts,
    ) -> Option<(u64, CallResult)> {
        let mut sending = pin!(async {
            let Position { stream, sequence } = self.shared.change_order(|order| order.send(ticket))?;
            let verb = Verb::Command { task: self.task.clone(), stream, sequence, body };
            Some((sequence, self.entry_point.call_in(&self.worker, &verb, boot, attempts).await))
        });

        // If the worker's location is cached, the first poll sends the call.
        let first = poll_fn(|cx| {
            let _guard = lock(&self.shared.send_lock);
            Poll::Ready(sending.as_mut().poll(cx))
        });
        match first.await {
            Poll::Ready(sent) => sent,
            Poll::Pending => sending.await,
        }
    }

    /// Waits until a command may be sent. The error is the outcome of a command that will not be.
    async fn wait_for_turn(&self, ticket: Ticket, attempts: &Attempts) -> Result<(), Outcome> {
        let mut order = self.shared.order.subscribe();
        let decided = order.wait_for(|order| order.turn(ticket) != Turn::Later);

        match timeout_at(attempts.deadline().into(), decided).await {
            Ok(Ok(order)) if order.turn(ticket) == Turn::Now => Ok(()),
            Ok(_) => Err(OUT_OF_ORDER),
            Err(_) => Err(Outcome::NotExecuted(Reason::DeadlineExceeded)),
        }
    }

    fn new_stream(&self) -> CommandStream {
        CommandStream(self.entry_point.new_id())
    }

    /// Chooses the outcome of a call that was retried because the worker had restarted. Returns the retry's
    /// outcome, or the original refusal if the task did not survive the restart.
    fn merge_retry(&self, first: CallResult, again: CallResult) -> Outcome {
        if again.outcome == NOT_KEPT {
            return first.outcome;
        }
        // A call that the worker did not accept gives no evidence that the new process has the task.
        if !matches!(again.outcome, Outcome::NotExecuted(_) | Outcome::Unknown(_)) {
            self.update_generation(again.generation);
        }
        again.outcome
    }

    fn generation(&self) -> Generation {
        *lock(&self.shared.generation)
    }

    /// Records that the task runs in the worker process with the generation `boot`.
    fn update_generation(&self, boot: Option<Generation>) {
        let mut generation = lock(&self.shared.generation);
        *generation = boot.map_or(*generation, |boot| generation.max(boot));
    }

    /// Waits for the task to end, without a time limit and across lost links and handovers. Cancellation
    /// safe: any caller can query again while the worker keeps the result.
    ///
    /// If the worker's link is lost, this waits up to the retry timeout, [`CallOptions::patience`], for the
    /// worker to reconnect. The timeout starts when the control node notices the loss. The default of 8 s is
    /// enough for most links to recover and for most process supervisors to restart a killed worker. A worker
    /// that returns either continues the task or reports it as [`Lost`](TaskError::Lost). If it does not
    /// return, the result is [`TaskError::Unknown`] with [`Reason::NotConnected`]. The task may still be
    /// running, so query again later instead of starting another. Set the retry timeout to zero to fail as
    /// soon as the control node notices.
    ///
    /// If the worker's control node is down, the wait is four times the retry timeout. If an operator
    /// declares the worker dead (`Control::forget`), its tasks are `Lost` immediately. If the worker is
    /// already disconnected when the query starts, the result is `Unknown` immediately.
    ///
    /// # Errors
    /// Returns a [`TaskError`] if the task ended without an output, or `Unknown` if its worker cannot be
    /// reached.
    pub async fn output(&self) -> Result<C::Output, TaskError<C::Error>> {
        let options = CallOptions { deadline: OUTPUT_ROUND, ..self.options.clone() };
        let mut attempts = Attempts::for_end(now(), &options, true);
        let mut boot = Some(self.generation());

        loop {
            let verb = Verb::Output { task: self.task.clone() };
            let called = self.entry_point.call_in(&self.worker, &verb, boot, &mut attempts).await;
            match called.outcome {
                Outcome::Done(body) => {
                    self.update_generation(called.generation);
                    return codec::decode_end(&body).map_err(TaskError::Aborted)?.typed();
                }
                // The task is still running in the worker process that answered.
                Outcome::Aborted(Reason::DeadlineExceeded) => {
                    self.update_generation(called.generation);
                    boot = called.generation;
                }
                Outcome::Unknown(Reason::DeadlineExceeded)
                | Outcome::NotExecuted(Reason::DeadlineExceeded) => {}
                Outcome::NotExecuted(Reason::OtherGeneration) | Outcome::Unknown(Reason::OtherGeneration) => {
                    // The task may have survived the restart, so ask the worker's current process. If that
                    // has exited too, try the next one.
                    if boot.take().is_none() {
                        sleep(ROUND_BACKOFF).await;
                    }
                    attempts = attempts.restart(now());
                }
                // The restarted worker does not know the task, so it did not survive.
                Outcome::NotExecuted(Reason::NoSuchTask) | Outcome::Unknown(Reason::NoSuchTask)
                    if called.generation != Some(self.generation()) =>
                {
                    return Err(TaskError::Lost);
                }
                Outcome::Failed(_) => return Err(TaskError::Unknown(Reason::Malformed)),
                Outcome::NotExecuted(reason) | Outcome::Unknown(reason)
                    if attempts.waits_for(now(), &reason) =>
                {
                    sleep(ROUND_BACKOFF).await;
                }
                Outcome::Aborted(reason) | Outcome::NotExecuted(reason) | Outcome::Unknown(reason) => {
                    return Err(TaskError::Unknown(reason));
                }
            }

            attempts.begin_round(now() + OUTPUT_ROUND);
        }
    }

    /// Asks the task to stop, and kills it if it is still running after `grace`. Returns once the worker has
    /// accepted the request. Use [`TaskHandle::output`] to wait for the task to end.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the worker may have received the request.
    pub async fn stop(&self, grace: Duration) -> Result<(), CallError<C::Error>> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        match self.call(Verb::Stop { task: self.task.clone(), grace_ms }).await {
            Outcome::Done(_) => Ok(()),
            outcome => outcome.typed(),
        }
    }

    /// Kills the task immediately by dropping its future. Has no effect on a task that has already ended.
    ///
    /// # Errors
    /// Returns a [`CallError`] that indicates whether the worker may have received the request.
    pub async fn kill(&self) -> Result<(), CallError<C::Error>> {
        match self.call(Verb::Kill { task: self.task.clone() }).await {
            Outcome::Done(_) => Ok(()),
            outcome => outcome.typed(),
        }
    }

    /// Sends data of any length to the task on a dedicated stream. Returns a receipt with the length and hash
    /// that the worker computed. `chunks` is first polled after the worker has accepted the transfer, and no
    /// data is sent twice. Dropping the future also aborts the transfer for the task.
    ///
    /// # Errors
    /// Returns a [`TransferError`] if the transfer fails. The task then sees an incomplete transfer, or none
    /// at all if it was refused.
    pub async fn send<E: std::fmt::Display>(
        &self,
        chunks: impl ChunkStream<Item = Result<Bytes, E>> + Send,
    ) -> Result<Receipt, TransferError> {
        let generation = self.generation();
        self.entry_point.send(&self.worker, generation, &self.task, &self.options, chunks).await
    }

    /// Sends in-memory bytes to the task, like [`TaskHandle::send`].
    ///
    /// # Errors
    /// Fails like [`TaskHandle::send`].
    pub async fn send_bytes(&self, bytes: impl Into<Bytes>) -> Result<Receipt, TransferError> {
        let chunk: Result<Bytes, !> = Ok(bytes.into());
        self.send(stream::iter([chunk])).await
    }

    /// Fetches data of any length from the task on a dedicated stream. `note` selects the data in a
    /// class-specific format, and the task reads it from
    /// [`OutgoingTransfer::note`](crate::OutgoingTransfer::note). Waits without a time limit until the task
    /// starts responding. Dropping the future also aborts the transfer for the task.
    ///
    /// A finished task cannot serve fetches, so it must deliver its results before it returns.
    ///
    /// # Errors
    /// Returns a [`TransferError`] if the transfer cannot start. A note longer than
    /// [`FETCH_NOTE_BYTES_MAX`](crate::wire::FETCH_NOTE_BYTES_MAX) is refused with [`Reason::TooLarge`].
    pub async fn fetch(&self, note: impl Into<Bytes>) -> Result<Fetch, TransferError> {
        let generation = self.generation();
        self.entry_point.fetch(&self.worker, generation, &self.task, &self.options, note.into()).await
    }

    /// Sends a call about this task to the worker process that ran the task. If the worker has restarted
    /// since, retries the call on its current process.
    async fn call(&self, verb: Verb) -> Outcome {
        let mut attempts = Attempts::new(now(), &self.options, true);
        let boot = Some(self.generation());
        let result = self.entry_point.call_in(&self.worker, &verb, boot, &mut attempts).await;
        if result.outcome != OTHER_BOOT {
            return result.outcome;
        }
        let mut attempts = attempts.restart(now());
        let again = self.entry_point.call_in(&self.worker, &verb, None, &mut attempts).await;
        self.merge_retry(result, again)
    }
}
