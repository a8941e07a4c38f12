//! Both sides of [`TaskQuestions`] and [`HealthQuestions`]: the worker's handlers, and the [`WorkerHandle`]
//! methods that send the queries.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::now;
use super::operation_error::{OperationError, UNEXPECTED};
use super::operations::{Pages, STOP_GRACE_MAX};
use super::pages::encoded_bytes;
use super::worker::{Input, WorkerService};
use super::worker_handle::WorkerHandle;
use crate::attempt_lease::WorkerTime;
use crate::class::Nothing;
use crate::context::RequestContext;
use crate::extensions::Extensions;
use crate::handler::JobHandler;
use crate::ledger::ResourceUsage;
use crate::outcome::{CallError, Reason};
use crate::program_exit::ProgramExit;
use crate::task_queries::{
    HealthQuestions, NOTES_PAGE_BYTES_MAX, TaskAnswer, TaskNote, TaskQuestion, TaskQuestions,
};
use crate::task_usage::TaskUsage;
use crate::wire::{Instance, TaskId};
use crate::worker::WorkerCore;

/// The maximum number of tasks in one [`TaskQuestion::Usage`].
const USAGE_TASKS_MAX: usize = 512;

/// A task or health query for the worker's driver, with the channel for its reply.
pub(super) enum PendingQuery {
    Task(TaskQuestion, oneshot::Sender<TaskAnswer>),
    Health(TaskId, oneshot::Sender<Option<bool>>),
}

/// The handler of [`TaskQuestions`]. Forwards each query to the driver, which owns the worker's state.
pub(super) struct TaskQueryHandler {
    /// The driver's inbox. The reference is weak because the driver owns the handlers.
    pub(super) inbox: mpsc::WeakSender<Input>,
}

impl JobHandler<TaskQuestions> for TaskQueryHandler {
    async fn request(&self, cx: RequestContext, query: TaskQuestion) -> Result<TaskAnswer, Nothing> {
        let (reply, answer) = oneshot::channel();
        if let Some(inbox) = self.inbox.upgrade() {
            // A stopped driver drops the query and its reply channel, which is handled below.
            let _ = inbox.send(Input::TaskQuery(PendingQuery::Task(query, reply))).await;
        }
        match answer.await {
            Ok(answer) => Ok(answer),
            Err(_) => cx.refuse().await,
        }
    }
}

/// The handler of [`HealthQuestions`]. Forwards each query to the driver, which owns the worker's state.
pub(super) struct HealthHandler {
    /// The driver's inbox. The reference is weak because the driver owns the handlers.
    pub(super) inbox: mpsc::WeakSender<Input>,
}

impl JobHandler<HealthQuestions> for HealthHandler {
    async fn request(&self, cx: RequestContext, task: TaskId) -> Result<Option<bool>, Nothing> {
        let (reply, answer) = oneshot::channel();
        if let Some(inbox) = self.inbox.upgrade() {
            // A stopped driver drops the query and its reply channel, which is handled below.
            let _ = inbox.send(Input::TaskQuery(PendingQuery::Health(task, reply))).await;
        }
        match answer.await {
            Ok(answer) => Ok(answer),
            Err(_) => cx.refuse().await,
        }
    }
}

/// Answers a query from the worker's state. The reply is discarded if the caller has stopped waiting.
pub(super) fn answer(core: &mut WorkerCore, query: PendingQuery) {
    match query {
        PendingQuery::Task(task_query, reply) => drop(reply.send(answer_task_query(core, &task_query))),
        PendingQuery::Health(task, reply) => drop(reply.send(core.task_health(&task))),
    }
}

fn answer_task_query(core: &mut WorkerCore, query: &TaskQuestion) -> TaskAnswer {
    let grace = |milliseconds: u64| Duration::from_millis(milliseconds).min(STOP_GRACE_MAX);
    match query {
        TaskQuestion::SetStopGrace { task, grace_ms } => {
            core.handle_stop_grace(task, grace(*grace_ms));
            TaskAnswer::StopGraceSet
        }
        TaskQuestion::SetShutdownDelay { task, delay_ms } => {
            core.handle_shutdown_delay(task, grace(*delay_ms));
            TaskAnswer::StopGraceSet
        }
        TaskQuestion::SetSuccessor { ended, backoff_ms } => {
            core.handle_successor(now(), ended, backoff_ms.map(grace));
            TaskAnswer::StopGraceSet
        }
        TaskQuestion::StopGracefully { default_grace_ms } => {
            let longest = core.handle_graceful_stop(now(), grace(*default_grace_ms));
            TaskAnswer::Stopping { longest_grace_ms: milliseconds(longest) }
        }
        TaskQuestion::EndExtensions(task) => TaskAnswer::EndExtensions(
            core.task_end_extensions(task).map(|list| list.as_bytes().to_vec().into()),
        ),
        TaskQuestion::GrantLeases { from, attempts } => {
            TaskAnswer::Time(core.handle_lease_grant(now(), *from, attempts))
        }
        TaskQuestion::Resources => TaskAnswer::Resources(core.ledger().usage()),
        TaskQuestion::Usage(tasks) => {
            let usage = |task: &TaskId| Some((task.clone(), core.task_usage(task)?));
            TaskAnswer::Usage(tasks.iter().take(USAGE_TASKS_MAX).filter_map(usage).collect())
        }
        TaskQuestion::Users(tasks) => {
            let user = |task: &TaskId| Some((task.clone(), core.task_user(task)?));
            TaskAnswer::Users(tasks.iter().take(USAGE_TASKS_MAX).filter_map(user).collect())
        }
        TaskQuestion::Unfinished => TaskAnswer::Unfinished(core.unfinished_since_stop(now()) as u64),
        TaskQuestion::State(_) => unreachable!("the driver queues reads of states"),
        TaskQuestion::CheckNamed { from, starts } => {
            let (time, progress) = core.check_named(now(), *from, starts);
            TaskAnswer::Named { time, progress }
        }
        TaskQuestion::Names(tasks) => {
            let name = |task: &TaskId| Some((task.clone(), core.task_name(task)?));
            TaskAnswer::Names(tasks.iter().take(USAGE_TASKS_MAX).filter_map(name).collect())
        }
        TaskQuestion::Exit(task) => TaskAnswer::Exit(core.task_exit(task)),
        TaskQuestion::Note(task) => TaskAnswer::Note(core.task_note(task)),
        TaskQuestion::Notes { ended, after } => {
            let mut all = core.task_notes(*ended, after.as_ref());
            let mut notes = Vec::new();
            let mut bytes = 0;
            while bytes < NOTES_PAGE_BYTES_MAX
                && let Some(note) = all.next()
            {
                bytes += encoded_bytes(&note);
                notes.push(note);
            }
            TaskAnswer::Notes { notes, more: all.next().is_some() }
        }
    }
}

/// Returns whether `error` means that task notes are unavailable: either the worker is too old to support the
/// query, or the gateway's client lacks permission to see the contents of notes.
fn are_notes_unavailable(error: &OperationError) -> bool {
    is_unsupported(error) || error.reason().is_some_and(|reason| reason.gateway_refusal().is_some())
}

/// Returns whether `error` means that the worker is too old to support the query.
pub(super) fn is_unsupported(error: &OperationError) -> bool {
    matches!(error.reason(), Some(Reason::NoSuchClass | Reason::Malformed))
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl WorkerService {
    /// The local equivalent of [`WorkerHandle::stop_tasks_gracefully`].
    #[doc(hidden)]
    pub async fn stop_tasks_gracefully(&self, default_grace: Duration) -> Duration {
        let (reply, answer) = oneshot::channel();
        let query = TaskQuestion::StopGracefully { default_grace_ms: milliseconds(default_grace) };
        self.send_input(Input::TaskQuery(PendingQuery::Task(query, reply))).await;
        match answer.await {
            Ok(TaskAnswer::Stopping { longest_grace_ms }) => Duration::from_millis(longest_grace_ms),
            // The worker has already stopped.
            _ => default_grace,
        }
    }
}

impl WorkerHandle {
    /// Returns how many requests, events and ends would be lost if a stopped worker's machine were removed. Requests that
    /// have arrived since the stop do not count. A worker older than 0.1.16 reports none.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn unfinished(&self) -> Result<u64, OperationError> {
        match self.request::<TaskQuestions>(TaskQuestion::Unfinished).await {
            Ok(TaskAnswer::Unfinished(count)) => Ok(count),
            Ok(_) => Err(UNEXPECTED),
            Err(error) if is_unsupported(&error) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Returns the worker's total and reserved resources, or `None` if the worker is older than 0.1.13.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    pub async fn resources(&self) -> Result<Option<ResourceUsage>, OperationError> {
        match self.request::<TaskQuestions>(TaskQuestion::Resources).await {
            Ok(TaskAnswer::Resources(usage)) => Ok(Some(usage)),
            Ok(_) => Err(UNEXPECTED),
            Err(error) if is_unsupported(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the CPU and memory usage of those of `tasks` that are running and have been measured. A worker
    /// older than 0.1.13 reports none.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn task_usage(&self, tasks: &[TaskId]) -> Result<BTreeMap<TaskId, TaskUsage>, OperationError> {
        let mut all = BTreeMap::new();
        for page in tasks.chunks(USAGE_TASKS_MAX) {
            match self.request::<TaskQuestions>(TaskQuestion::Usage(page.to_vec())).await {
                Ok(TaskAnswer::Usage(usage)) => all.extend(usage),
                Ok(_) => return Err(UNEXPECTED),
                Err(error) if is_unsupported(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// Returns the users who own `tasks`. Omits the tasks of the application, and all tasks if the
    /// worker or the gateway is older than 0.1.14.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn task_users(&self, tasks: &[TaskId]) -> Result<BTreeMap<TaskId, String>, OperationError> {
        self.task_texts(tasks, TaskQuestion::Users).await
    }

    /// Returns the names of those of `tasks` that have one. Omits all if the worker or the gateway is older than 0.1.16.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn task_names(&self, tasks: &[TaskId]) -> Result<BTreeMap<TaskId, String>, OperationError> {
        self.task_texts(tasks, TaskQuestion::Names).await
    }

    async fn task_texts(
        &self,
        tasks: &[TaskId],
        query: fn(Vec<TaskId>) -> TaskQuestion,
    ) -> Result<BTreeMap<TaskId, String>, OperationError> {
        let mut all = BTreeMap::new();
        for page in tasks.chunks(USAGE_TASKS_MAX) {
            match self.request::<TaskQuestions>(query(page.to_vec())).await {
                Ok(TaskAnswer::Users(texts) | TaskAnswer::Names(texts)) => all.extend(texts),
                Ok(_) => return Err(UNEXPECTED),
                Err(error) if are_notes_unavailable(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// Sets the time that a task gets to stop when its worker shuts down or its timeout expires. Idempotent. Succeeds without effect
    /// if the task has ended, or if the worker is older than 0.1.13. A worker forgets the value when it restarts.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn set_stop_grace(&self, task: &TaskId, grace: Duration) -> Result<(), OperationError> {
        self.set_timing(TaskQuestion::SetStopGrace { task: task.clone(), grace_ms: milliseconds(grace) })
            .await
    }

    /// Like [`set_stop_grace`](Self::set_stop_grace), for the time between the withdrawal of a task's endpoint and
    /// its stop signal.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn set_shutdown_delay(&self, task: &TaskId, delay: Duration) -> Result<(), OperationError> {
        let delay_ms = milliseconds(delay);
        self.set_timing(TaskQuestion::SetShutdownDelay { task: task.clone(), delay_ms }).await
    }

    /// Makes the worker retain the resources of an attempt for a successor that starts after `backoff`, or free them
    /// if that is `None`. Has no effect if the worker retains nothing for the attempt.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn set_successor(
        &self,
        ended: Instance,
        backoff: Option<Duration>,
    ) -> Result<(), OperationError> {
        self.set_timing(TaskQuestion::SetSuccessor { ended, backoff_ms: backoff.map(milliseconds) }).await
    }

    async fn set_timing(&self, query: TaskQuestion) -> Result<(), OperationError> {
        match self.request::<TaskQuestions>(query).await {
            Ok(TaskAnswer::StopGraceSet) => Ok(()),
            Ok(_) => Err(UNEXPECTED),
            Err(error) if is_unsupported(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Grants each of `attempts` a lease that counts from `from`, if given. Returns the worker's time, or
    /// `None` if the worker is older than 0.1.13. Idempotent.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn grant_leases(
        &self,
        from: Option<WorkerTime>,
        attempts: Vec<Instance>,
    ) -> Result<Option<WorkerTime>, OperationError> {
        match self.request::<TaskQuestions>(TaskQuestion::GrantLeases { from, attempts }).await {
            Ok(TaskAnswer::Time(time)) => Ok(Some(time)),
            Ok(_) => Err(UNEXPECTED),
            Err(error) if is_unsupported(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`stop_tasks`](Self::stop_tasks), but each task gets its own [stop grace](Self::set_stop_grace), or `default_grace` if it
    /// has none. Returns the longest grace given, and at least `default_grace`. A worker older than 0.1.13 gives all tasks the default.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    #[doc(hidden)]
    pub async fn stop_tasks_gracefully(&self, default_grace: Duration) -> Result<Duration, OperationError> {
        let query = TaskQuestion::StopGracefully { default_grace_ms: milliseconds(default_grace) };
        match self.request::<TaskQuestions>(query).await {
            Ok(TaskAnswer::Stopping { longest_grace_ms }) => Ok(Duration::from_millis(longest_grace_ms)),
            Ok(_) => Err(UNEXPECTED),
            Err(error) if is_unsupported(&error) => {
                self.stop_tasks(default_grace).await.map(|_| default_grace)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the exit code or signal of a task's program, as reported by its handler with
    /// [`TaskContext::program_ended`](crate::TaskContext::program_ended).
    ///
    /// Returns `None` if the handler has not reported one, if the task is unknown or already forgotten, or if
    /// the worker runs 0.1.0 and does not support the query. Dropping the future cancels the query.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    pub async fn task_exit(&self, task: &TaskId) -> Result<Option<ProgramExit>, OperationError> {
        match self.request::<TaskQuestions>(TaskQuestion::Exit(task.clone())).await {
            Ok(TaskAnswer::Exit(exit)) => Ok(exit),
            Ok(_) => Err(UNEXPECTED),
            Err(error) if error.reason() == Some(&Reason::NoSuchClass) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the extension list of a finished task's end, which includes its [`ProgramExit`] if it has one.
    /// `known` lists the tags that the caller supports.
    ///
    /// Returns `None` if the task has not ended, or is unknown or already forgotten. A worker older than 0.1.13
    /// reports only the program's exit, so its tasks without one also yield `None`.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info). The reason is [`Reason::NotSupported`] if the list has a critical extension
    /// that is not in `known`.
    #[doc(hidden)]
    pub async fn task_end_extensions(
        &self,
        task: &TaskId,
        known: &[u16],
    ) -> Result<Option<Extensions>, OperationError> {
        let list = match self.request::<TaskQuestions>(TaskQuestion::EndExtensions(task.clone())).await {
            Ok(TaskAnswer::EndExtensions(list)) => list.map(|bytes| Extensions::decode(&bytes)),
            Ok(_) => return Err(UNEXPECTED),
            Err(error) if is_unsupported(&error) => {
                self.task_exit(task).await?.map(|exit| Extensions::default().with(&exit))
            }
            Err(error) => return Err(error),
        };
        let Some(list) = list.transpose().map_err(|_| UNEXPECTED)? else { return Ok(None) };
        list.check(known).map_err(|_| CallError::Aborted(Reason::NotSupported))?;
        Ok(Some(list))
    }

    /// Returns a summary of what a task runs and how it ended.
    ///
    /// Returns `None` if the task is unknown or already forgotten, or if the worker runs 0.1.0 and
    /// does not support the query. Dropping the future cancels the query.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    pub async fn task_note(&self, task: &TaskId) -> Result<Option<TaskNote>, OperationError> {
        match self.request::<TaskQuestions>(TaskQuestion::Note(task.clone())).await {
            Ok(TaskAnswer::Note(note)) => Ok(note),
            Ok(_) => Err(UNEXPECTED),
            Err(error) if are_notes_unavailable(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the [`task_note`](Self::task_note) of every retained finished task if `ended` is true, or of
    /// every unfinished task otherwise, ordered by task ID.
    ///
    /// Returns `None` if the worker runs 0.1.0. The list is fetched page by page, like
    /// [`tasks`](Self::tasks).
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    pub async fn task_notes(&self, ended: bool) -> Result<Option<Vec<TaskNote>>, OperationError> {
        let mut pages = Pages::<TaskNote>::default();
        loop {
            let after = pages.all.last().map(|last| last.task.clone());
            match self.request::<TaskQuestions>(TaskQuestion::Notes { ended, after }).await {
                Ok(TaskAnswer::Notes { notes, more }) => {
                    if !pages.append(notes, more)? {
                        return Ok(Some(pages.all));
                    }
                }
                Ok(_) => return Err(UNEXPECTED),
                Err(error) if are_notes_unavailable(&error) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns whether a task passed its latest health check, as reported with
    /// [`TaskContext::note_health`](crate::TaskContext::note_health).
    ///
    /// Returns `None` before the first result, if the task is not running on the worker, or if the worker is
    /// of version 0.1.0 and does not support the query. Dropping the future cancels the query.
    ///
    /// # Errors
    ///
    /// Same as [`info`](Self::info).
    pub async fn task_health(&self, task: &TaskId) -> Result<Option<bool>, OperationError> {
        match self.request::<HealthQuestions>(task.clone()).await {
            Err(error) if error.reason() == Some(&Reason::NoSuchClass) => Ok(None),
            answer => answer,
        }
    }
}
