//! A worker: it finds its control node by itself, or waits to be linked to, runs jobs, and asks for nothing else.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Boot, Labels, NodeId, NodeStatus, Role};
use phalanx_jobs::{Operation, OperationReply, Spawn, StopProgress, WorkerService, WorkerSettings};
use phalanx_transport::{Credential, Login};
use tokio::sync::watch;

use crate::breakdown;
use crate::error::StartError;
use crate::event::event_log::EventLog;
use crate::event::events::{ClusterEvents, record_worker};
use crate::link::news::News;
use crate::metrics::NodeMetrics;
use crate::peering::dial::{WorkerDial, WorkerPeers};
use crate::peering::discovery::Discovery;
use crate::peering::mesh::DiscoveryView;
use crate::peering::node::{Node, Running, SHUTDOWN_GRACE};
use crate::peering::operator_counts::OperatorCounts;
use crate::peering::unreached::Unreached;
use crate::runtime::ending::Part;
use crate::runtime::notice::Notice;
use crate::setup::{Setup, node_builder};
use crate::topics::{Remote, RemoteParts, WorkerTopics};

/// Where a worker listens: it dials, so any free port will do.
const LISTEN: &str = "0.0.0.0:0";

/// A running worker. It stops when the last clone is dropped.
#[derive(Clone)]
pub struct Worker {
    pub(crate) node: Arc<Running>,
    pub(crate) log: EventLog,
    /// Whether its builder was told how to find control nodes.
    pub(crate) has_strategy: bool,
    discovery: watch::Receiver<Arc<DiscoveryView>>,
    topics: WorkerTopics,
}

/// Makes a [`Worker`].
#[must_use = "call start() to start the worker"]
pub struct WorkerBuilder {
    setup: Setup,
    topics: Remote,
}

impl Worker {
    /// A worker of the cluster of this name, let in by this credential: the cluster's secret, or only a worker's part
    /// of it.
    pub fn builder(cluster: impl Into<String>, credential: impl Into<Credential>) -> WorkerBuilder {
        WorkerBuilder { setup: Setup::new(cluster.into(), credential.into(), LISTEN), topics: Remote::new() }
    }

    /// The worker that an invitation is for, which `phalanx invite worker` makes: with its name, in its cluster, and by its addresses.
    ///
    /// It gets a passport for a key of its own, and keeps it in its store: give it a [`FileStore`](crate::FileStore), since an invitation
    /// is good once. From then on no other worker comes by its name. A worker whose invitation is gone starts by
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

    /// Its name.
    #[must_use]
    pub fn id(&self) -> &NodeId {
        &self.node.boot.node
    }

    /// Its name and its boot.
    #[must_use]
    pub fn boot(&self) -> &Boot {
        &self.node.boot
    }

    /// Where its socket is bound.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.node.endpoint.local_addr()
    }

    /// How it is: `Connecting` while no control node hosts its proxy.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.node.worker.view().borrow().status
    }

    /// Which control node hosts its proxy.
    #[must_use]
    pub fn owner(&self) -> Option<NodeId> {
        self.node.worker.view().borrow().owner.clone()
    }

    /// How it finds control nodes, with notice of every change.
    #[must_use]
    pub fn discovery(&self) -> watch::Receiver<Arc<DiscoveryView>> {
        self.discovery.clone()
    }

    /// What servers of metrics such as Prometheus want to know of this node.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        NodeMetrics::of_worker(&self.node, self.discovery.clone())
    }

    /// Where the part of the program that serves operators counts them, for [`metrics`](Self::metrics).
    #[must_use]
    pub fn operator_counts(&self) -> Arc<OperatorCounts> {
        self.node.operator_counts.clone()
    }

    /// What its programs publish and subscribe to, with the same types as [`Control::topics`](crate::Control::topics). Nothing of it runs before
    /// the first use.
    #[must_use]
    pub fn topics(&self) -> WorkerTopics {
        self.topics.clone()
    }

    /// Waits until the worker is in a state, as it sees itself, or until it stops; its owner learns of it a moment later.
    /// Cancellation safe.
    pub async fn wait_for(&self, status: NodeStatus) {
        // An error says that the worker has stopped.
        let _ = self.node.worker.view().wait_for(|view| view.status == status).await;
    }

    /// Lets the worker take no new task; those that run go on, and requests are answered. The cluster sees it `Standby`.
    pub async fn standby(&self) {
        self.operate(Operation::Standby).await;
    }

    /// Lets the worker take tasks again, after [`standby`](Self::standby) or [`stop_tasks`](Self::stop_tasks).
    pub async fn take_tasks(&self) {
        self.operate(Operation::Ready).await;
    }

    /// The former name of [`take_tasks`](Self::take_tasks).
    #[deprecated(
        since = "0.1.3",
        note = "it does not wait until the worker is ready: it is called `take_tasks`"
    )]
    pub async fn ready(&self) {
        self.take_tasks().await;
    }

    /// Lets the worker take no new task, and tells each that runs to stop; what has not ended after `grace` is ended. The
    /// cluster sees it `Stopping`, then `Stopped`; it answers requests all the time. Returns when no task is left;
    /// [`stop_progress`](Self::stop_progress) says meanwhile what is. Dropping the future lets the tasks stop all the same.
    pub async fn stop_tasks(&self, grace: Duration) {
        self.node.stop_tasks(grace).await;
    }

    /// The former name of [`stop_tasks`](Self::stop_tasks).
    #[deprecated(since = "0.1.3", note = "it does not stop the worker: it is called `stop_tasks`")]
    pub async fn stop(&self, grace: Duration) {
        self.stop_tasks(grace).await;
    }

    /// How far the worker is with stopping: which tasks still run, whether each was told to stop, and when it is ended.
    /// `None` when the worker has shut down. Cancellation safe.
    pub async fn stop_progress(&self) -> Option<StopProgress> {
        match self.node.worker.operate(Operation::Stopping).await {
            Some(OperationReply::Stopping(progress)) => Some(progress),
            _ => None,
        }
    }

    /// Labels the worker anew, until it starts again. The cluster learns of it at once.
    pub async fn set_labels(&self, labels: Labels) {
        self.operate(Operation::SetLabels(labels)).await;
    }

    async fn operate(&self, operation: Operation) {
        // A worker that has stopped has nothing to change.
        let _ = self.node.worker.operate(operation).await;
    }

    /// What happens from now on, as this worker sees it: its own status, and what control nodes publish to every node.
    #[must_use]
    pub fn subscribe(&self) -> ClusterEvents {
        self.log.subscribe()
    }

    /// What has happened since an event that had this number at this node, as far as it is kept; 0 for all that is kept.
    #[must_use]
    pub fn subscribe_since(&self, number: u64) -> ClusterEvents {
        self.log.subscribe_since(number)
    }

    /// What the people who run this worker should know of it now, with notice of every change; mostly nothing.
    #[must_use]
    pub fn notices(&self) -> watch::Receiver<Arc<[Notice]>> {
        self.node.notices.read()
    }

    /// Waits until the worker has stopped. Cancellation safe.
    ///
    /// It may stop by itself, with a line in the log, when a control node knows a later boot of it, as where its clock is behind and its
    /// store forgets. Watch this, and start anew.
    pub async fn stopped(&self) {
        self.node.spawn.stopped().await;
    }

    /// The words with which a part of the framework has panicked, if one has: a fault of this library, to be reported. The node
    /// ends then by itself, in order as far as it still can, and [`stopped`](Self::stopped) returns. Start it anew.
    #[must_use]
    pub fn panic(&self) -> Option<String> {
        self.node.spawn.panic().cloned()
    }

    fn end_when_broken(&self) {
        let (node, panicked) = (Arc::downgrade(&self.node), self.node.spawn.panicked());
        let (log, discovery, topics) = (self.log.clone(), self.discovery.clone(), self.topics.clone());
        let has_strategy = self.has_strategy;
        self.node.spawn.spawn(Box::pin(async move {
            panicked.await;
            // A worker without a handle has ended.
            let Some(node) = node.upgrade() else { return };
            let worker = Self { node: node.clone(), log, discovery, has_strategy, topics };
            breakdown::end(node, worker.shutdown()).await;
        }));
    }

    /// Tells the tasks to stop, waits until they have, and closes the links. A task of a job has the job's `stop_grace`, and any other
    /// task ten seconds; then it is ended.
    /// The cluster sees the worker `Stopping`, then `Stopped`. Supervisors start its tasks of jobs elsewhere: the worker waits until
    /// they have heard how those have ended, for a few seconds at most. Call [`stop_tasks`](Self::stop_tasks) first to give all
    /// tasks one deadline.
    pub async fn shutdown(&self) {
        let me = &self.node.boot.node;
        let grace = self.node.begin_shutdown().await;
        Part::Tasks.ends_after(me, grace, self.node.end_tasks(grace)).await;
        Part::Topics.ends(me, self.topics.end()).await;
        self.node.stop().await;
    }
}

impl Node {
    /// Tells each task to stop within its own grace, and returns the longest grace.
    pub(crate) async fn begin_shutdown(&self) -> Duration {
        let mut longest = SHUTDOWN_GRACE;
        let told = async { longest = self.worker.stop_tasks_gracefully(SHUTDOWN_GRACE).await };
        Part::Tasks.ends(&self.boot.node, told).await;
        longest
    }
}

node_builder!(
    WorkerBuilder,
    "Where to bind the socket: `0.0.0.0` and any free port unless something else is given here."
);

impl WorkerBuilder {
    /// The topics of the worker, for the handlers of its jobs: as [`Worker::topics`], and here before it starts.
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

    /// Starts the worker. It goes on looking for its control node for as long as it runs.
    ///
    /// # Errors
    /// [`StartError`]; nothing of the worker remains.
    pub async fn start(self) -> Result<Worker, StartError> {
        let base = self.setup.prepare(Role::Worker).await?;
        let has_strategy = !base.strategies.is_empty();
        let dial = WorkerDial::new(&base.environment, base.storing.clone());
        let (connected, is_connected) = watch::channel(false);
        let (discovery, found) =
            Discovery::new(base.strategies.clone(), base.discover_context(), is_connected);
        let unreached =
            Unreached::new(Role::Worker, base.notices.clone(), base.environment.wall_clock.clone());
        let peers = WorkerPeers::new(
            found,
            connected,
            &base.environment,
            base.storing.clone(),
            dial.dials(),
            unreached,
        );
        let log = EventLog::new(base.boot.generation, base.environment.wall_clock.clone());
        let (news, _) = News::new(
            base.boot.clone(),
            Role::Worker,
            log.clone(),
            base.links.clone(),
            base.namesakes.clone(),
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
            namesakes: base.namesakes,
            news,
            spawn: base.spawn,
            notices: base.notices,
            storing: base.storing,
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
        worker.metrics().answer(&base.metrics);
        worker.end_when_broken();
        Ok(worker)
    }
}

/// From now on the topics have a worker.
fn start_topics(topics: Remote, node: &Node) -> WorkerTopics {
    topics.start(RemoteParts {
        me: node.boot.node.clone(),
        links: node.links.clone(),
        view: node.worker.view(),
        spawn: node.spawn.clone(),
    });
    WorkerTopics::new(topics)
}
