//! The worker node. It finds its control node or waits for one to connect, and runs jobs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Boot, Labels, NodeId, NodeStatus, Role};
use phalanx_jobs::{Operation, OperationReply, Spawn, StopProgress, WorkerService, WorkerSettings};
use phalanx_transport::{Credential, Login};
use tokio::sync::watch;

use crate::error::StartError;
use crate::event::event_log::EventLog;
use crate::event::events::{ClusterEvents, record_worker};
use crate::link::news::News;
use crate::metrics::NodeMetrics;
use crate::panic_shutdown;
use crate::peering::connectivity::ConnectivityReporter;
use crate::peering::dial::{WorkerDial, WorkerPeers};
use crate::peering::discovery::Discovery;
use crate::peering::mesh::DiscoveryView;
use crate::peering::node::{Node, Running, SHUTDOWN_GRACE};
use crate::peering::operator_counts::OperatorCounts;
use crate::runtime::notice::Notice;
use crate::runtime::shutdown::ShutdownStage;
use crate::setup::{Setup, node_builder};
use crate::topics::{Remote, RemoteParts, WorkerTopics};

/// The default listen address. A worker dials out, so any free port will do.
const LISTEN: &str = "0.0.0.0:0";

/// A running worker. It stops when the last clone is dropped.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use phalanx::Worker;
///
/// # async fn example(secret: phalanx::Secret) -> Result<(), Box<dyn std::error::Error>> {
/// let worker = Worker::builder("shop", &secret).peers("10.0.0.1:7000").start().await?;
/// worker.wait_ready().await?;
/// println!("{} has joined the cluster", worker.id());
///
/// // Before the process exits, ask the running tasks to stop within 30 seconds.
/// worker.stop_tasks(Duration::from_secs(30)).await;
/// worker.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Worker {
    pub(crate) node: Arc<Running>,
    pub(crate) log: EventLog,
    /// Whether the builder was given a strategy for discovering control nodes.
    pub(crate) has_strategy: bool,
    discovery: watch::Receiver<Arc<DiscoveryView>>,
    topics: WorkerTopics,
}

/// A builder for a [`Worker`].
///
/// # Examples
///
/// ```
/// use phalanx::prelude::*;
///
/// job_class! { struct WordCount = "word-count", version 1 { task: String => usize } }
///
/// # async fn example(credential: phalanx::WorkerCredential) -> Result<(), Box<dyn std::error::Error>> {
/// let worker = Worker::builder("shop", credential)
///     .id("worker-1")
///     .peers(["10.0.0.1:7000", "10.0.0.2:7000"])
///     .labels("host;zone=a;gpu".parse()?)
///     .job::<WordCount>(task_fn(async |text: String| Ok(text.split_whitespace().count())))
///     .start()
///     .await?;
/// worker.wait_ready().await?;
/// # Ok(()) }
/// ```
#[must_use = "call start() to start the worker"]
pub struct WorkerBuilder {
    setup: Setup,
    topics: Remote,
}

impl Worker {
    /// Returns a builder for a worker in the named cluster. `credential` is the cluster's secret or a worker
    /// credential derived from it.
    pub fn builder(cluster: impl Into<String>, credential: impl Into<Credential>) -> WorkerBuilder {
        WorkerBuilder { setup: Setup::new(cluster.into(), credential.into(), LISTEN), topics: Remote::new() }
    }

    /// Returns a builder for a worker that joins with an invitation from `phalanx invite worker`. The
    /// invitation supplies the worker's name, the cluster and the control nodes' addresses.
    ///
    /// The worker exchanges the invitation for a certificate for its own key, and keeps that in its store.
    /// Give it a [`FileStore`](crate::FileStore), because an invitation can be used only once. After that, no
    /// other worker can join under its name. To start without the invitation later, use
    /// [`kept_login`](crate::kept_login).
    pub fn invited(login: &Login) -> WorkerBuilder {
        let mut setup = Setup::new(login.cluster().to_owned(), login.into(), LISTEN);
        setup.id = Some(login.passport().name.clone());
        setup.login = Some(login.clone());
        if !login.addresses().is_empty() {
            setup.peers(login.addresses().to_vec());
        }
        WorkerBuilder { setup, topics: Remote::new() }
    }

    /// Returns the worker's name.
    #[must_use]
    pub fn id(&self) -> &NodeId {
        &self.node.boot.node
    }

    /// Returns the worker's name and current generation, which together identify this run of the worker.
    #[must_use]
    pub fn boot(&self) -> &Boot {
        &self.node.boot
    }

    /// Returns the local address of the worker's socket.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.node.endpoint.local_addr()
    }

    /// Returns the worker's status, which is `Connecting` while no control node hosts it.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.node.worker.view().borrow().status
    }

    /// Returns the control node that hosts the worker, if any.
    #[must_use]
    pub fn owner(&self) -> Option<NodeId> {
        self.node.worker.view().borrow().owner.clone()
    }

    /// Returns a receiver for the state of the worker's discovery of control nodes.
    #[must_use]
    pub fn discovery(&self) -> watch::Receiver<Arc<DiscoveryView>> {
        self.discovery.clone()
    }

    /// Returns this node's metrics, for monitoring systems such as Prometheus.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        NodeMetrics::for_worker(&self.node, self.discovery.clone())
    }

    /// Returns the counters that an operator server updates for [`metrics`](Self::metrics).
    #[must_use]
    pub fn operator_counts(&self) -> Arc<OperatorCounts> {
        self.node.operator_counts.clone()
    }

    /// Returns a handle for publishing and subscribing, with the same types as
    /// [`Control::topics`](crate::Control::topics). No background work starts until the first use.
    #[must_use]
    pub fn topics(&self) -> WorkerTopics {
        self.topics.clone()
    }

    /// Waits until the worker has the given status or stops. The control node that owns the worker learns of
    /// the status a moment later. Cancellation safe.
    pub async fn wait_for(&self, status: NodeStatus) {
        // An error means that the worker has stopped.
        let _ = self.node.worker.view().wait_for(|view| view.status == status).await;
    }

    /// Stops accepting new tasks. Running tasks continue, and requests are still served. The worker's status
    /// becomes `Standby`.
    pub async fn standby(&self) {
        self.operate(Operation::Standby).await;
    }

    /// Resumes accepting tasks after [`standby`](Self::standby) or [`stop_tasks`](Self::stop_tasks).
    pub async fn take_tasks(&self) {
        self.operate(Operation::Ready).await;
    }

    /// The former name of [`take_tasks`](Self::take_tasks).
    #[deprecated(
        since = "0.1.3",
        note = "renamed to `take_tasks`, because it does not wait until the worker is ready"
    )]
    pub async fn ready(&self) {
        self.take_tasks().await;
    }

    /// Stops accepting new tasks, asks all running tasks to stop, and kills those that remain after `grace`.
    /// The worker's status becomes `Stopping`, then `Stopped`, and it keeps serving requests. Returns when no
    /// task is left; [`stop_progress`](Self::stop_progress) lists the remaining ones until then. The tasks
    /// stop even if the future is dropped.
    pub async fn stop_tasks(&self, grace: Duration) {
        self.node.stop_tasks(grace).await;
    }

    /// The former name of [`stop_tasks`](Self::stop_tasks).
    #[deprecated(since = "0.1.3", note = "renamed to `stop_tasks`, because it does not stop the worker")]
    pub async fn stop(&self, grace: Duration) {
        self.stop_tasks(grace).await;
    }

    /// Returns the progress of stopping the worker's tasks: which are still running, whether each was asked
    /// to stop, and when it will be killed. Returns `None` if the worker has shut down. Cancellation safe.
    pub async fn stop_progress(&self) -> Option<StopProgress> {
        match self.node.worker.operate(Operation::Stopping).await {
            Some(OperationReply::Stopping(progress)) => Some(progress),
            _ => None,
        }
    }

    /// Replaces the worker's labels until it restarts. The cluster is notified immediately.
    pub async fn set_labels(&self, labels: Labels) {
        self.operate(Operation::SetLabels(labels)).await;
    }

    async fn operate(&self, operation: Operation) {
        // A stopped worker has nothing to change.
        let _ = self.node.worker.operate(operation).await;
    }

    /// Subscribes to this worker's future events: changes of its own status, and news that control nodes
    /// broadcast to every node.
    #[must_use]
    pub fn subscribe(&self) -> ClusterEvents {
        self.log.subscribe()
    }

    /// Subscribes to this node's events. The stream starts with the retained events whose sequence numbers
    /// are greater than `number`. Pass 0 for all retained events.
    #[must_use]
    pub fn subscribe_since(&self, number: u64) -> ClusterEvents {
        self.log.subscribe_since(number)
    }

    /// Returns a receiver for the conditions on this worker that need an operator's attention. The list is
    /// usually empty.
    #[must_use]
    pub fn notices(&self) -> watch::Receiver<Arc<[Notice]>> {
        self.node.notices.read()
    }

    /// Waits until the worker has stopped. Cancellation safe.
    ///
    /// A worker stops by itself, and logs why, if a control node knows a later generation of a worker with
    /// the same name. That can happen when the worker's clock is behind and its store is not durable.
    /// Applications should watch for this and restart the worker.
    pub async fn stopped(&self) {
        self.node.spawn.stopped().await;
    }

    /// Returns the panic message if a framework task has panicked, which is a bug in this library; please
    /// report it. The node then shuts down as gracefully as it can, and [`stopped`](Self::stopped) returns.
    /// Restart the worker.
    #[must_use]
    pub fn panic(&self) -> Option<String> {
        self.node.spawn.panic().cloned()
    }

    fn shut_down_on_panic(&self) {
        let (node, panicked) = (Arc::downgrade(&self.node), self.node.spawn.panicked());
        let (log, discovery, topics) = (self.log.clone(), self.discovery.clone(), self.topics.clone());
        let has_strategy = self.has_strategy;
        self.node.spawn.spawn(Box::pin(async move {
            panicked.await;
            // If all handles were dropped, the worker has already stopped.
            let Some(node) = node.upgrade() else { return };
            let worker = Self { node: node.clone(), log, discovery, has_strategy, topics };
            panic_shutdown::shut_down(node, worker.shutdown()).await;
        }));
    }

    /// Asks all tasks to stop, waits for them, and closes the links. The worker's status becomes `Stopping`,
    /// then `Stopped`.
    ///
    /// A task that belongs to a job is killed after the job's `stop_grace`, and any other task after ten
    /// seconds. Call [`stop_tasks`](Self::stop_tasks) first to give all tasks the same deadline.
    ///
    /// Job supervisors restart the jobs' tasks on other workers. This worker waits up to a few seconds for
    /// the supervisors to learn how those tasks ended.
    pub async fn shutdown(&self) {
        let me = &self.node.boot.node;
        let grace = self.node.begin_shutdown().await;
        ShutdownStage::Tasks.run_with_grace(me, grace, self.node.end_tasks(grace)).await;
        ShutdownStage::Topics.run(me, self.topics.end()).await;
        self.node.stop().await;
    }
}

impl Node {
    /// Asks each task to stop within its own grace period, and returns the longest of these.
    pub(crate) async fn begin_shutdown(&self) -> Duration {
        let mut longest = SHUTDOWN_GRACE;
        let request_stop = async { longest = self.worker.stop_tasks_gracefully(SHUTDOWN_GRACE).await };
        ShutdownStage::Tasks.run(&self.boot.node, request_stop).await;
        longest
    }
}

node_builder!(
    WorkerBuilder,
    "Sets the address to bind the socket to. The default is `0.0.0.0` with any free port."
);

impl WorkerBuilder {
    /// Returns the same handle as [`Worker::topics`] before the worker starts, for use in job handlers.
    ///
    /// ```no_run
    /// # use phalanx::{AnyError, Topic, Worker, WorkerCredential, job_class, request_fn};
    /// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
    /// job_class! { struct Measure = "measure", version 1 { request: u32 => f32, error: AnyError } }
    ///
    /// # async fn example(credential: WorkerCredential) -> Result<(), Box<dyn std::error::Error>> {
    /// let builder = Worker::builder("plant", credential);
    /// let topics = builder.topics();
    /// let measure = request_fn(async move |machine: u32| {
    ///     let heat = 21.5;
    ///     topics.publish(&format!("plant/{machine}/heat"), &HEAT, &heat).await?;
    ///     Ok(heat)
    /// });
    /// let worker = builder.job::<Measure>(measure).start().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn topics(&self) -> WorkerTopics {
        WorkerTopics::new(self.topics.clone())
    }

    /// Starts the worker. It keeps looking for a control node for as long as it runs.
    ///
    /// # Errors
    /// Returns [`StartError`] if the worker cannot start. Nothing is left running.
    pub async fn start(self) -> Result<Worker, StartError> {
        let base = self.setup.prepare(Role::Worker).await?;
        let has_strategy = !base.strategies.is_empty();
        let dial = WorkerDial::new(&base.environment, base.store_writer.clone());
        let (connected, is_connected) = watch::channel(false);
        let (discovery, found) =
            Discovery::new(base.strategies.clone(), base.discover_context(), is_connected);
        let wall_clock = &base.environment.wall_clock;
        let reporter = ConnectivityReporter::new(Role::Worker, base.notices.clone(), wall_clock.clone());
        let store = base.store_writer.clone();
        let peers = WorkerPeers::new(found, connected, &base.environment, store, dial.dials(), reporter);
        let log = EventLog::new(base.boot.generation, wall_clock.clone());
        let (news, _) = News::new(
            base.boot.clone(),
            Role::Worker,
            log.clone(),
            base.links.clone(),
            base.name_conflicts.clone(),
        );
        let settings = WorkerSettings {
            identity: base.identity,
            config: base.config.jobs.clone(),
            jobs: base.jobs.clone(),
            spawn: base.spawn.clone(),
            observer: base.environment.observer.clone(),
            finder: Some((base.config.finder.clone(), base.environment.entropy.bits64(), dial.clone())),
        };
        let worker = WorkerService::start_traced(settings, base.endpoint.wire_range().max, base.tracer);
        let node = Arc::new(Node {
            boot: base.boot,
            endpoint: base.endpoint,
            worker: worker.clone(),
            control: None,
            links: base.links,
            name_conflicts: base.name_conflicts,
            news,
            spawn: base.spawn,
            notices: base.notices,
            storing: base.store_writer,
            operator_counts: Arc::default(),
        });
        dial.set_node(&node);
        node.spawn.spawn(Box::pin(node.clone().accept_links()));
        node.spawn.spawn(Box::pin(record_worker(log.clone(), node.boot.node.clone(), worker.view())));
        node.start_meter(base.environment.meter);
        node.spawn.spawn(Box::pin(discovery.run()));
        let discovery = peers.view();
        node.spawn.spawn(Box::pin(peers.feed(worker)));
        let topics = start_topics(self.topics, &node);
        let worker = Worker { node: Arc::new(Running(node)), log, discovery, has_strategy, topics };
        worker.metrics().serve(&base.metrics);
        worker.shut_down_on_panic();
        Ok(worker)
    }
}

/// Connects the topics handle to the started worker.
fn start_topics(topics: Remote, node: &Node) -> WorkerTopics {
    topics.start(RemoteParts {
        me: node.boot.node.clone(),
        links: node.links.clone(),
        view: node.worker.view(),
        spawn: node.spawn.clone(),
    });
    WorkerTopics::new(topics)
}
