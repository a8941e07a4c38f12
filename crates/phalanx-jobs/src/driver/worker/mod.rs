//! A worker of this node: what it is started with, what it can be told, and how it is. Its driver does the rest.

mod counting;
mod driver;
mod shelving;
mod spans;
mod task_starts;
mod tasks;

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::{Address, Fence, Generation, Lane, NodeId, NodeStatus, Spawn, Usage};
use tokio::sync::{mpsc, oneshot, watch};

use self::driver::Driver;
use super::dial::Dial;
use super::operations::Asked;
use super::{INBOX_MAX, builtin_classes, task_questions};
use crate::carrier::{Carrier, Stream};
use crate::config::Config;
use crate::counts::WorkerCounts;
use crate::observe::Observer;
use crate::operations::{Operation, OperationReply};
use crate::ownership::FinderConfig;
use crate::registry::JobHandlers;
use crate::session::LinkNumber;
use crate::spans::Tracer;
use crate::wire::{TaskId, TransferId};
use crate::worker::{WorkerCore, WorkerIdentity};

/// What a worker runs with.
pub struct WorkerSettings {
    /// Who it is.
    pub identity: WorkerIdentity,
    /// Timing and caps.
    pub config: Config,
    /// Its job classes.
    pub jobs: JobHandlers,
    /// How it starts work.
    pub spawn: Arc<dyn Spawn>,
    /// Hears what it decides.
    pub observer: Arc<dyn Observer>,
    /// How it looks for its owner, and a seed that spreads its tries; `None` for a control node, which is linked to all
    /// others anyway.
    pub finder: Option<(FinderConfig, u64, Arc<dyn Dial>)>,
}

/// How a worker is, for those who watch it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerView {
    /// Its state.
    pub status: NodeStatus,
    /// Who hosts its proxy.
    pub owner: Option<NodeId>,
    /// How many tasks run.
    pub tasks: usize,
    /// How many of these a worker leaves alone when it stops, since they outlive its process.
    pub outliving: usize,
}

impl WorkerView {
    fn of(core: &WorkerCore) -> Self {
        Self {
            status: core.status(),
            owner: core.owner().cloned(),
            tasks: core.running_tasks(),
            outliving: core.outliving_tasks(),
        }
    }
}

/// What the driver of a worker is told and asked.
pub(super) enum Input {
    Link(Arc<dyn Carrier>),
    LinkLost(LinkNumber),
    Session(LinkNumber, Lane, Stream),
    Transfer(WorkerTransfer),
    Discovered(Vec<Address>),
    Operation(Asked),
    TaskQuestion(task_questions::Asked),
    Usage(Usage),
    Counts(oneshot::Sender<WorkerCounts>),
    /// Tell this one when the ends of tasks are heard.
    Parting(oneshot::Sender<()>),
}

/// A transfer that a control node begins.
pub(super) struct WorkerTransfer {
    pub(super) link: LinkNumber,
    pub(super) fence: Fence,
    pub(super) generation: Generation,
    pub(super) task: TaskId,
    pub(super) transfer: TransferId,
    /// What is wanted from the task; `None` of a transfer into it.
    pub(super) wanted: Option<Bytes>,
    pub(super) stream: Stream,
}

/// A handle to a running worker: cheap to clone. The worker stops when the last one is dropped.
#[derive(Clone)]
pub struct WorkerService {
    inbox: mpsc::Sender<Input>,
    view: watch::Receiver<WorkerView>,
}

impl WorkerService {
    /// Starts a worker.
    #[must_use]
    pub fn start(settings: WorkerSettings) -> Self {
        Self::start_speaking(settings, u16::MAX)
    }

    /// Starts a worker that knows nothing which has come after this version of the wire: for tests of mixed clusters.
    #[doc(hidden)]
    #[must_use]
    pub fn start_speaking(settings: WorkerSettings, wire: u16) -> Self {
        Self::start_traced(settings, wire, None)
    }

    /// Starts a worker that records spans, if it has a tracer, and knows nothing which has come after this version of the wire.
    #[must_use]
    pub fn start_traced(settings: WorkerSettings, wire: u16, tracer: Option<Arc<dyn Tracer>>) -> Self {
        let (sender, inbox) = mpsc::channel(INBOX_MAX);
        let mut settings = settings;
        settings.identity.classes.extend(builtin_classes::register(&mut settings.jobs, &sender, wire));
        let first = WorkerView { status: NodeStatus::Launching, owner: None, tasks: 0, outliving: 0 };
        let (view_sender, view) = watch::channel(first);
        let spawn = settings.spawn.clone();
        spawn.spawn(Box::pin(Driver::new(settings, inbox, view_sender, tracer).run()));
        Self { inbox: sender, view }
    }

    /// Does what an operator asks for, as `Operations` over the network does; `None` when the worker has stopped.
    /// Dropping the future may leave it done or not.
    pub async fn operate(&self, operation: Operation) -> Option<OperationReply> {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Operation(Asked { operation, call: None, reply })).await;
        answer.await.ok()
    }

    /// What the worker has counted since its start, and how it is now; nothing once it has stopped. Cancellation safe.
    pub async fn counts(&self) -> WorkerCounts {
        let (reply, answer) = oneshot::channel();
        self.tell(Input::Counts(reply)).await;
        answer.await.unwrap_or_default()
    }

    /// How the worker is, as it changes.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<WorkerView> {
        self.view.clone()
    }

    /// A link to a control node is up.
    pub async fn link_up(&self, carrier: Arc<dyn Carrier>) {
        self.tell(Input::Link(carrier)).await;
    }

    /// A link is lost.
    pub async fn link_lost(&self, link: LinkNumber) {
        self.tell(Input::LinkLost(link)).await;
    }

    /// Discovery has found these addresses.
    pub async fn discovered(&self, addresses: Vec<Address>) {
        self.tell(Input::Discovered(addresses)).await;
    }

    /// How full the worker is, for its owner to know.
    pub async fn set_usage(&self, usage: Usage) {
        self.tell(Input::Usage(usage)).await;
    }

    pub(super) async fn session(&self, link: LinkNumber, lane: Lane, stream: Stream) {
        self.tell(Input::Session(link, lane, stream)).await;
    }

    pub(super) async fn transfer(&self, transfer: WorkerTransfer) {
        self.tell(Input::Transfer(transfer)).await;
    }

    pub(super) async fn tell(&self, input: Input) {
        // A worker that has stopped wants to know nothing.
        let _ = self.inbox.send(input).await;
    }
}
