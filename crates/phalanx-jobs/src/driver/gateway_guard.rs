//! Authorization of gateway calls. The application supplies a guard that approves each call and is notified
//! of its result.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::future::try_join;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use tokio::sync::OnceCell;

use super::control::ControlService;
use super::operation_error::OperationError;
use crate::attempts::Attempts;
use crate::class::JobClass;
use crate::extensions::Extensions;
use crate::operations::{OperationReply, Operations};
use crate::outcome::{Outcome, Reason};
use crate::task_queries::TaskUser;
use crate::wire::{Instance, PAYLOAD_BYTES_MAX, TaskId, Verb};

/// The number of tasks per gateway client whose origin is cached. After an eviction, it is looked up again.
const TASKS_MAX: usize = 1_024;

/// An operation that a gateway client performs on an existing task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskUse {
    /// The client sends the task a command.
    Command,
    /// The client waits for the task to end and reads its output.
    Output,
    /// The client asks the task to stop gracefully.
    Stop,
    /// The client kills the task.
    Kill,
    /// The client transfers data to the task.
    Send,
    /// The client fetches data from the task.
    Fetch,
}

/// An operation that a gateway client requests, as presented to a [`GatewayGuard`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum GatewayUse<'a> {
    /// A request to a job class on a worker.
    #[non_exhaustive]
    Request {
        /// The name of the job class.
        class: &'a str,
        /// The request, in that class's encoding.
        body: &'a Bytes,
    },
    /// The start of a new task.
    #[non_exhaustive]
    Start {
        /// The name of the task's job class.
        class: &'a str,
    },
    /// An operation on a running or finished task.
    #[non_exhaustive]
    Task {
        /// The task that the operation targets.
        task: &'a TaskId,
        /// The name of the task's job class, if the guard [asks for it](GatewayGuard::wants_classes).
        class: Option<&'a str>,
        /// The operation to perform on the task.
        how: TaskUse,
    },
}

/// The attributes of a task that decide who may change it. They are constant while the task exists.
#[doc(hidden)]
#[derive(Debug)]
pub struct TaskOrigin {
    pub class: String,
    pub instance: Option<Instance>,
    /// The user who started the task or owns its job.
    pub user: Option<String>,
}

/// A callback that receives whether a call succeeded. It is dropped without being called if the caller goes
/// away or the outcome is unknown.
pub type Ended = Box<dyn FnOnce(bool) + Send>;

/// An authorization check for the calls of one gateway client.
pub trait GatewayGuard: Send + Sync + 'static {
    /// Returns whether [`begin`](Self::begin) needs the job class of a task to authorize a call to that task.
    /// If so, the gateway asks the worker for the job class, once per task.
    fn wants_classes(&self) -> bool;

    /// Authorizes a call before it starts. Returns a callback for the call's result.
    ///
    /// # Errors
    /// Returns a message for the client that says why the call is denied and what to do.
    fn begin(&self, worker: &NodeId, operation: &GatewayUse<'_>) -> Result<Ended, String>;

    /// Returns whether the client may read the log lines of tasks of this job class. If not, the gateway removes
    /// them from a task's details.
    fn may_read_logs(&self, _class: &str) -> bool {
        true
    }

    /// Returns the user who owns the tasks that the client starts.
    #[doc(hidden)]
    fn user(&self) -> Option<&str> {
        None
    }

    /// Returns the task that a call changes, if the client may change only some tasks.
    #[doc(hidden)]
    fn guarded_task(&self, _call: &GatewayUse<'_>) -> Option<TaskId> {
        None
    }

    /// Authorizes a change to a [guarded task](Self::guarded_task), or a start that would replace a job's task.
    ///
    /// # Errors
    /// Same as [`begin`](Self::begin), which is called next.
    #[doc(hidden)]
    fn check_origin(
        &self,
        _worker: &NodeId,
        _call: &GatewayUse<'_>,
        _origin: &TaskOrigin,
    ) -> Result<(), String> {
        Ok(())
    }
}

/// A guard that allows every call.
pub(super) struct AllowAll;

impl GatewayGuard for AllowAll {
    fn wants_classes(&self) -> bool {
        false
    }

    fn begin(&self, _: &NodeId, _: &GatewayUse<'_>) -> Result<Ended, String> {
        Ok(Box::new(|_| {}))
    }
}

/// Authorizes one gateway client's calls through the application's `GatewayGuard`. Caches the origin of
/// each of the client's tasks.
pub(super) struct Authorizer {
    guard: Arc<dyn GatewayGuard>,
    origins: Mutex<SortedMap<TaskId, Arc<OnceCell<Arc<TaskOrigin>>>>>,
}

impl Authorizer {
    pub(super) fn new(guard: Arc<dyn GatewayGuard>) -> Self {
        Self { guard, origins: Mutex::default() }
    }

    /// Authorizes a call. Commands to one task are authorized in arrival order.
    pub(super) async fn begin(
        &self,
        service: &ControlService,
        worker: &NodeId,
        verb: &Verb,
    ) -> Result<Ended, Reason> {
        let (task, how) = match verb {
            Verb::Request { class, body } => {
                let call = GatewayUse::Request { class: &class.name, body };
                let Some(task) = self.guard.guarded_task(&call) else {
                    return self.authorize(worker, &call, None);
                };
                let origin = Box::pin(self.origin(service, worker, &task)).await?;
                return self.authorize(worker, &call, Some(&origin));
            }
            Verb::Start { class, instance, .. } => {
                let replaced = instance.is_some().then(|| TaskOrigin {
                    class: class.name.to_string(),
                    instance: instance.clone(),
                    user: None,
                });
                return self.authorize(worker, &GatewayUse::Start { class: &class.name }, replaced.as_ref());
            }
            Verb::Command { task, .. } => (task, TaskUse::Command),
            Verb::Output { task } => (task, TaskUse::Output),
            Verb::Stop { task, .. } => (task, TaskUse::Stop),
            Verb::Kill { task } => (task, TaskUse::Kill),
        };

        // Boxed to keep the future of a request small.
        Box::pin(self.begin_with(service, worker, task, how)).await
    }

    /// Authorizes an operation on an existing task.
    pub(super) async fn begin_with(
        &self,
        service: &ControlService,
        worker: &NodeId,
        task: &TaskId,
        how: TaskUse,
    ) -> Result<Ended, Reason> {
        let call = GatewayUse::Task { task, class: None, how };
        let wants_class = self.guard.wants_classes();
        let is_guarded = self.guard.guarded_task(&call).is_some();
        if !wants_class && !is_guarded {
            return self.authorize(worker, &call, None);
        }
        let origin = self.origin(service, worker, task).await?;
        let call = GatewayUse::Task { task, class: Some(&origin.class), how };
        self.authorize(worker, &call, is_guarded.then_some(&*origin))
    }

    /// Makes the client's user the owner of a task that `verb` starts, unless its input leaves no space for the name.
    pub(super) fn add_user(&self, verb: &Verb, attempts: &mut Attempts) {
        let (Verb::Start { body, .. }, Some(user)) = (verb, self.guard.user()) else { return };
        if attempts.forms.is_empty() {
            attempts.forms.push((verb.clone(), Extensions::default()));
        }
        for (_, list) in &mut attempts.forms {
            if let Ok(longer) = list.with(&TaskUser(user.to_owned()))
                && body.len() + longer.as_bytes().len() <= PAYLOAD_BYTES_MAX
            {
                *list = longer;
            }
        }
    }

    /// Removes the log lines that the client may not read from the outcome of a call.
    pub(super) fn redact(&self, verb: &Verb, outcome: &mut Outcome) {
        let (Verb::Request { class, .. }, Outcome::Done(reply)) = (verb, outcome) else { return };
        if class.name == Operations::NAME
            && let Ok(OperationReply::Task(Some(mut details))) = postcard::from_bytes(reply)
            && !self.guard.may_read_logs(&details.class.name)
        {
            details.log.clear();
            let redacted = postcard::to_vec(&OperationReply::Task(Some(details)));
            *reply = redacted.unwrap_or_default().into();
        }
    }

    async fn origin(
        &self,
        service: &ControlService,
        worker: &NodeId,
        task: &TaskId,
    ) -> Result<Arc<TaskOrigin>, Reason> {
        let cell = {
            let mut origins = self.origins.lock().unwrap_or_else(PoisonError::into_inner);
            if origins.len() >= TASKS_MAX && !origins.contains_key(task) {
                origins.clear();
            }
            origins.entry(task.clone()).or_default().clone()
        };
        // Callers that wait for the lookup resume in arrival order.
        cell.get_or_try_init(|| query_origin(service, worker, task)).await.cloned()
    }

    fn authorize(
        &self,
        worker: &NodeId,
        call: &GatewayUse<'_>,
        changed: Option<&TaskOrigin>,
    ) -> Result<Ended, Reason> {
        let allowed = changed.map_or(Ok(()), |origin| self.guard.check_origin(worker, call, origin));
        allowed.and_then(|()| self.guard.begin(worker, call)).map_err(|why| Reason::refused_by_gateway(&why))
    }
}

async fn query_origin(
    service: &ControlService,
    worker: &NodeId,
    task: &TaskId,
) -> Result<Arc<TaskOrigin>, Reason> {
    let worker = service.worker(worker.clone());
    let queries =
        Box::pin(try_join(worker.task_details(task), worker.task_users(std::slice::from_ref(task))));
    let reason = |error: OperationError| error.reason().cloned().unwrap_or(Reason::NotFound);
    let (details, mut users) = queries.await.map_err(reason)?;
    let details = details.ok_or(Reason::NoSuchTask)?;
    Ok(Arc::new(TaskOrigin {
        class: details.class.name.into_owned(),
        instance: details.instance,
        user: users.remove(task),
    }))
}

/// Tells the authorization guard's callback `ended` whether a call succeeded. Does nothing if the call's
/// outcome is unknown.
pub(super) fn report_outcome(ended: Ended, outcome: &Outcome) {
    match outcome {
        Outcome::Done(_) => ended(true),
        Outcome::Failed(_) | Outcome::Aborted(_) | Outcome::NotExecuted(_) => ended(false),
        Outcome::Unknown(_) => {}
    }
}
