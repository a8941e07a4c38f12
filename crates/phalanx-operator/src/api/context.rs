//! The context through which operations are invoked, and in which they run.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx::{Batches, Control, OperatorRole, TraceParent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::drains::Drains;
use super::operation::{ErasedOperation, ErasedResult, Spec, downcast};
use super::snapshot::NodeCache;
use super::staged_chunks::StagedChunks;
use super::{ApiOperation, Snapshot, envelope};
use crate::batch_client::BatchClient;
use crate::batch_service::IDLE_TIMEOUT;
use crate::caller::Caller;
use crate::client::Target;
use crate::forms::{ApiError, Code};
use crate::quorum::RecordAccess;
use crate::service::Service;
use crate::{Calls, Client};

/// The state that outlives one operation. Dropping it ends the drains that are running.
#[derive(Default)]
pub struct State {
    pub(super) drains: Drains,
    pub(super) staged: StagedChunks,
    nodes: NodeCache,
}

phalanx_base::opaque_debug!(State);

/// A message that an operation sends before its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    /// A problem that does not make the operation fail.
    Warning(String),
    /// The result comes from the node's own copy of the records, which may be out of date.
    Stale,
    /// A progress report.
    Progress {
        /// The report for programs.
        json: Value,
        /// The report for people.
        lines: Vec<String>,
        /// Whether this is the final report of a phase.
        is_last: bool,
    },
    /// The position of the response in a longer list.
    Page {
        /// The number of rows that match the filter across all pages, if known.
        total: Option<usize>,
        /// The `after` parameter for the next page, if there is one.
        next: Option<String>,
    },
}

/// One operator's access to a node. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    target: Target,
    /// An open connection that no request uses, and since when.
    idle: Arc<Mutex<Option<(Client, Instant)>>>,
    batches: Arc<OnceLock<BatchClient>>,
    pub(super) state: Arc<State>,
    cache_age: Duration,
    pub(super) trace: Option<TraceParent>,
    body: Bytes,
    notices: Arc<dyn Fn(Notice) + Send + Sync>,
}

phalanx_base::opaque_debug!(Context);

impl Context {
    /// Creates a context for the node that `client` is connected to. `state` serves the operations that run in
    /// this process.
    #[must_use]
    pub fn new(client: Client, state: Arc<State>) -> Self {
        let target = client.target.clone();
        Self { idle: Arc::new(Mutex::new(Some((client, Instant::now())))), ..Self::of(target, state) }
    }

    pub(crate) fn of(target: Target, state: Arc<State>) -> Self {
        Self {
            target,
            idle: Arc::default(),
            batches: Arc::default(),
            state,
            cache_age: Duration::ZERO,
            trace: None,
            body: Bytes::new(),
            notices: Arc::new(drop),
        }
    }

    /// Allows [`snapshot`](Self::snapshot) to return a node list of this age.
    #[must_use]
    pub fn with_cache_age(self, cache_age: Duration) -> Self {
        Self { cache_age, ..self }
    }

    /// Makes the calls to workers part of a trace.
    #[must_use]
    pub fn with_trace(self, trace: Option<TraceParent>) -> Self {
        Self { trace, ..self }
    }

    /// Sets the body for an operation that takes one.
    #[must_use]
    pub fn with_body(self, body: Bytes) -> Self {
        Self { body, ..self }
    }

    /// Passes the operations' notices to `receive`. By default, they are discarded.
    #[must_use]
    pub fn with_notices(self, receive: impl Fn(Notice) + Send + Sync + 'static) -> Self {
        Self { notices: Arc::new(receive), ..self }
    }

    /// Checks that the operator has the role or the class of `spec`, so that a server can refuse a request
    /// before it reads the body. A node in another process is not asked.
    ///
    /// # Errors
    /// Returns [`Code::Denied`], which is audited with `subject`.
    pub fn authorize(&self, spec: &Spec, subject: &str) -> Result<(), ApiError> {
        let Some(Service { caller, audit, .. }) = self.service() else { return Ok(()) };
        caller.check(&spec.requirement()).inspect_err(|_| {
            audit.record_denied(&match spec.is_change() && !spec.action.is_empty() {
                true => caller.audit_event(spec.action, subject.to_owned(), false),
                false => caller.audit_event("ask", spec.name.to_owned(), false),
            });
        })
    }

    /// Invokes an operation. If the node does not know it, runs it here on top of the released requests.
    ///
    /// # Errors
    /// Returns the operation's error, or the reason why it was refused or its outcome is unknown.
    pub async fn invoke<O: ApiOperation>(&self, operation: O) -> Result<O::Response, ApiError> {
        let response = self.invoke_erased(Box::new(operation)).await?;
        Ok(downcast(response))
    }

    pub(super) fn invoke_erased(&self, operation: Box<dyn ErasedOperation>) -> BoxFuture<'_, ErasedResult> {
        Box::pin(async move {
            if !operation.spec().runs_in_node && operation.record_access() == RecordAccess::Read {
                self.dispatch(Box::new(RefreshRecords {})).await?;
            }
            self.dispatch(operation).await
        })
    }

    async fn dispatch(&self, operation: Box<dyn ErasedOperation>) -> ErasedResult {
        let spec = operation.spec();
        let result = match &self.target {
            Target::InProcess(service) if spec.runs_in_node => self.run_in_node(service, operation).await,
            _ => {
                let parameters = operation.parameters().map_err(ApiError::usage)?;
                match envelope::send(self, &spec, parameters).await? {
                    Some(response) => operation.parse_response(response).map_err(envelope::unreadable),
                    None => operation.run_erased(self).await,
                }
            }
        };
        // A reader must not be able to defeat the cache with a dry run.
        if spec.is_change() && spec.role > OperatorRole::Read {
            self.state.nodes.invalidate();
        }
        result
    }

    /// Authorizes an operation and runs it. A change is audited and counted, and completes even if the
    /// operator disconnects.
    async fn run_in_node(&self, service: &Service, operation: Box<dyn ErasedOperation>) -> ErasedResult {
        let spec = operation.spec();
        let (required, access) = (operation.requirement(), operation.record_access());
        let (action, object) = operation.audited_change().unzip();
        let admission = service.admit(action.unwrap_or(spec.name), object, &required, access).await?;
        if admission.is_stale {
            self.notify(Notice::Stale);
        }
        // The operation's requests and calls are still limited to the caller's permissions.
        let mut caller = Caller::clone(&service.caller);
        (caller.is_internal, caller.is_recorded) = (true, spec.is_change());
        let service = Arc::new(Service { caller: Arc::new(caller), ..service.clone() });
        let cx = Self { target: Target::InProcess(service.clone()), batches: Arc::default(), ..self.clone() };
        if admission.entry.is_none() {
            return operation.run_erased(&cx).await;
        }
        let running =
            tokio::spawn(async move { service.finish(admission.entry, operation.run_erased(&cx).await) });
        let interrupted = "the operation was interrupted; its outcome is unknown";
        running.await.map_err(|_| ApiError::new(Code::UnknownOutcome, interrupted))?
    }

    /// Returns a context for work on the side, which sends no notices and does not keep the [`State`] alive.
    pub(crate) fn detached(&self) -> Self {
        Self { idle: self.idle.clone(), ..Self::of(self.target.clone(), Arc::default()) }
    }

    /// Returns the node's typed functions, if the node is in this process.
    pub(super) fn service(&self) -> Option<&Service> {
        if let Target::InProcess(service) = &self.target { Some(service) } else { None }
    }

    /// Returns whether the running operation runs in the node, and not in the caller's process.
    pub(super) fn is_in_node(&self) -> bool {
        self.in_node().is_ok()
    }

    /// Like [`service`](Self::service), but fails unless the node has authorized the running operation.
    pub(super) fn in_node(&self) -> Result<&Service, ApiError> {
        let message = "this node does not support the request: upgrade it, or, if it is part of an application, \
                       enable the feature `json` of phalanx-operator";
        self.service()
            .filter(|it| it.caller.is_internal)
            .ok_or_else(|| ApiError::new(Code::Unsupported, message))
    }

    /// Returns the control node that runs the operation. Only the operation's own permission guards its use.
    pub(crate) fn control(&self) -> Result<&Control, ApiError> {
        self.in_node()?.control()
    }

    /// Like [`control`](Self::control), with the operator on whose behalf the operation runs.
    pub(super) fn control_and_caller(&self) -> Result<(&Control, &Caller), ApiError> {
        Ok((self.control()?, &self.in_node()?.caller))
    }

    /// Returns a connection to a node in another process.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or is in this process.
    pub async fn client(&self) -> Result<Client, ApiError> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).take();
        match idle {
            _ if self.service().is_some() => Err(ApiError::failed("a node cannot connect to itself")),
            Some((client, since)) if since.elapsed() < IDLE_TIMEOUT / 2 => Ok(client),
            _ => Ok(Client::connect(self.target.clone()).await?),
        }
    }

    /// Keeps a connection for the next request.
    pub(super) fn reuse(&self, client: Client) {
        *self.idle.lock().unwrap_or_else(PoisonError::into_inner) = Some((client, Instant::now()));
    }

    /// Returns a handle for calling workers.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or is not a control node.
    pub async fn calls(&self) -> Result<Calls, ApiError> {
        let calls = Calls::start(self.target.clone(), self.target.clone()).await?;
        Ok(self.trace.into_iter().fold(calls, Calls::in_trace))
    }

    /// Returns a handle to the cluster's batches. See [`Client::batches`].
    #[must_use]
    pub fn batches(&self) -> Batches {
        self.batches.get_or_init(|| BatchClient::new(&self.target)).batches.clone()
    }

    /// Returns this context for the control node that [`batches`](Self::batches) has last failed over to.
    pub async fn after_failover(&self) -> Self {
        let Some(batches) = self.batches.get() else { return self.clone() };
        Self { target: batches.target().await, idle: Arc::default(), ..self.clone() }
    }

    /// Returns the cluster's nodes.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or is not a control node.
    pub async fn snapshot(&self) -> Result<Arc<Snapshot>, ApiError> {
        self.state.nodes.get(self, self.cache_age).await
    }

    /// Returns a receiver that is notified after each change that is made with this context's state.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.state.nodes.changes()
    }

    /// Returns the request's body.
    pub(super) fn body(&self) -> Bytes {
        self.body.clone()
    }

    pub(crate) fn notify(&self, notice: Notice) {
        (self.notices)(notice);
    }

    /// Warns if the output of this job class is withheld from the caller, so that it does not seem to be empty.
    pub(super) fn warn_if_output_hidden(&self, class: &str) {
        if self.control_and_caller().is_ok_and(|(_, caller)| caller.check_output(class).is_err()) {
            self.warn(format!(
                "output is hidden: reading it needs the role `logs`, or permission to run {class}"
            ));
        }
    }

    pub(super) fn warn(&self, text: impl Into<String>) {
        self.notify(Notice::Warning(text.into()));
    }
}

/// Bring the node's copy of the records up to date, or get a [`Notice::Stale`]. A command
/// invokes this before released requests, whose replies cannot be marked as stale.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RefreshRecords {}

impl ApiOperation for RefreshRecords {
    const SPEC: Spec = Spec::get("refresh_records", "records");
    type Response = ();

    async fn run(self, _: &Context) -> Result<(), ApiError> {
        // The dispatch has done the work, as for every read of records.
        Ok(())
    }
}
