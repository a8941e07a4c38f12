//! The public interface of this node's worker: its settings, its handle and a view of its state. The driver
//! does the work.

mod counters;
mod driver;
mod pinned_inputs;
mod spans;
mod state_reads;
mod tasks;

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::{Address, Fence, Generation, Lane, NodeId, NodeStatus, Spawn, Usage};
use tokio::sync::{mpsc, oneshot, watch};

use self::driver::Driver;
use super::dial::Dial;
use super::operations::OperationRequest;
use super::shutdown::Unfinished;
use super::{INBOX_MAX, builtin_classes, task_queries};
use crate::carrier::{Carrier, Stream};
use crate::config::Config;
use crate::counts::WorkerCounts;
use crate::items::EventSink;
use crate::ledger::Ledger;
use crate::observer::Observer;
use crate::operations::{Operation, OperationReply};
use crate::ownership::FinderConfig;
use crate::registry::JobHandlers;
use crate::session::LinkNumber;
use crate::spans::Tracer;
use crate::tasks::TaskEndpoint;
use crate::wire::{TaskId, TransferId};
use crate::worker::{ShutdownStage, WorkerCore, WorkerIdentity};

/// The settings for starting a [`WorkerService`].
pub struct WorkerSettings {
    /// The worker's identity, which it presents to control nodes.
    pub identity: WorkerIdentity,
    /// The worker's timeouts, intervals and limits.
    pub config: Config,
    /// The handlers of the job classes that the worker runs.
    pub jobs: JobHandlers,
    /// The spawner for the worker's async tasks and blocking work.
    pub spawn: Arc<dyn Spawn>,
    /// The observer that is notified of the worker's decisions.
    pub observer: Arc<dyn Observer>,
    /// How the worker finds its owner: the finder's configuration, a seed for retry jitter, and the dialer.
    /// `None` on a control node, which is already linked to all other control nodes.
    pub finder: Option<(FinderConfig, u64, Arc<dyn Dial>)>,
}

phalanx_base::opaque_debug!(WorkerSettings);

/// A snapshot of a worker's state, published by [`WorkerService::view`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerView {
    /// The worker's lifecycle state.
    pub status: NodeStatus,
    /// The control node that hosts the worker's proxy, if any.
    pub owner: Option<NodeId>,
    /// The number of running tasks.
    pub tasks: usize,
    /// The number of running tasks that outlive the worker's process. The worker leaves these running when it
    /// stops.
    pub outliving: usize,
}

impl WorkerView {
    fn from_core(core: &WorkerCore) -> Self {
        Self {
            status: core.status(),
            owner: core.owner().cloned(),
            tasks: core.running_tasks(),
            outliving: core.outliving_tasks(),
        }
    }
}

/// A message to the worker's driver.
pub(super) enum Input {
    Link(Arc<dyn Carrier>),
    LinkLost(LinkNumber),
    Session(LinkNumber, Lane, Stream),
    Transfer(WorkerTransfer),
    Discovered(Vec<Address>),
    Operation(OperationRequest),
    TaskQuery(task_queries::PendingQuery),
    Usage(Usage),
    Counts(oneshot::Sender<WorkerCounts>),
    /// Requests a notification once job supervisors have learned how the worker's tasks ended.
    AwaitEndsReported(oneshot::Sender<()>),
    /// Advances the shutdown to this stage, and requests what it still waits for.
    Shutdown(ShutdownStage, oneshot::Sender<Unfinished>),
}

/// A transfer that a control node has opened to or from a task.
pub(super) struct WorkerTransfer {
    pub(super) link: LinkNumber,
    pub(super) fence: Fence,
    pub(super) generation: Generation,
    pub(super) task: TaskId,
    pub(super) transfer: TransferId,
    /// For a fetch from the task, the caller's description of the requested data. `None` for a transfer into
    /// the task.
    pub(super) fetch_note: Option<Bytes>,
    pub(super) stream: Stream,
}

/// A handle to a running worker. It is cheap to clone, and the worker stops when the last clone is dropped.
#[derive(Clone)]
pub struct WorkerService {
    inbox: mpsc::Sender<Input>,
    view: watch::Receiver<WorkerView>,
    endpoints: watch::Receiver<Vec<TaskEndpoint>>,
    events: EventSink,
}

phalanx_base::opaque_debug!(WorkerService);

impl WorkerService {
    /// Starts a worker.
    #[must_use]
    pub fn start(settings: WorkerSettings) -> Self {
        Self::start_speaking(settings, u16::MAX)
    }

    /// Starts a worker that supports no features newer than wire version `wire`. Intended for tests of
    /// mixed-version clusters.
    #[doc(hidden)]
    #[must_use]
    pub fn start_speaking(settings: WorkerSettings, wire: u16) -> Self {
        Self::start_traced(settings, wire, None)
    }

    /// Starts a worker that records spans with `tracer`, if given, and supports no features newer than wire
    /// version `wire`.
    #[must_use]
    pub fn start_traced(settings: WorkerSettings, wire: u16, tracer: Option<Arc<dyn Tracer>>) -> Self {
        Self::start_with_ledger(settings, wire, tracer, Ledger::default())
    }

    /// Like [`start_traced`](Self::start_traced), for a worker that has the resources of `ledger`.
    #[doc(hidden)]
    #[must_use]
    pub fn start_with_ledger(
        settings: WorkerSettings,
        wire: u16,
        tracer: Option<Arc<dyn Tracer>>,
        ledger: Ledger,
    ) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_MAX);
        let mut settings = settings;
        settings.identity.classes.extend(builtin_classes::register(&mut settings.jobs, &sender, wire));
        let first = WorkerView { status: NodeStatus::Launching, owner: None, tasks: 0, outliving: 0 };
        let (view_sender, view) = watch::channel(first);
        let spawn = settings.spawn.clone();
        let driver = Driver::new(settings, inbox, view_sender, tracer, ledger);
        let endpoints = driver.endpoints.subscribe();
        let events = driver.tasks.events.clone();
        spawn.spawn(Box::pin(driver.run()));
        Self { inbox: sender, view, endpoints, events }
    }

    /// Returns the destination of the events of batch items.
    #[doc(hidden)]
    #[must_use]
    pub fn event_sink(&self) -> EventSink {
        self.events.clone()
    }

    /// Returns a receiver of the endpoints of the worker's healthy tasks.
    #[doc(hidden)]
    #[must_use]
    pub fn endpoints(&self) -> watch::Receiver<Vec<TaskEndpoint>> {
        self.endpoints.clone()
    }

    /// Performs an operation on this worker, as a remote call to the `Operations` class would. Returns `None`
    /// if the worker has stopped. If the future is dropped, the operation may or may not take effect.
    pub async fn operate(&self, operation: Operation) -> Option<OperationReply> {
        let (reply, answer) = oneshot::channel();
        self.send_input(Input::Operation(OperationRequest { operation, call: None, reply })).await;
        answer.await.ok()
    }

    /// Returns the worker's counters since its start and its current gauges. Returns empty counts once the
    /// worker has stopped. Cancellation safe.
    pub async fn counts(&self) -> WorkerCounts {
        let (reply, answer) = oneshot::channel();
        self.send_input(Input::Counts(reply)).await;
        answer.await.unwrap_or_default()
    }

    /// Returns a receiver that tracks changes to the worker's state.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<WorkerView> {
        self.view.clone()
    }

    /// Notifies the worker of a new link to a control node.
    pub async fn link_up(&self, carrier: Arc<dyn Carrier>) {
        self.send_input(Input::Link(carrier)).await;
    }

    /// Notifies the worker that a link was lost.
    pub async fn link_lost(&self, link: LinkNumber) {
        self.send_input(Input::LinkLost(link)).await;
    }

    /// Passes the control node addresses that discovery found to the worker.
    pub async fn discovered(&self, addresses: Vec<Address>) {
        self.send_input(Input::Discovered(addresses)).await;
    }

    /// Sets the worker's resource usage, which it reports to its owner.
    pub async fn set_usage(&self, usage: Usage) {
        self.send_input(Input::Usage(usage)).await;
    }

    pub(super) async fn session(&self, link: LinkNumber, lane: Lane, stream: Stream) {
        self.send_input(Input::Session(link, lane, stream)).await;
    }

    pub(super) async fn transfer(&self, transfer: WorkerTransfer) {
        self.send_input(Input::Transfer(transfer)).await;
    }

    pub(super) async fn send_input(&self, input: Input) {
        // A send error means that the worker has stopped and no longer needs input.
        let _ = self.inbox.send(input).await;
    }
}
