//! An in-process cluster in which each node has its own socket, runtime and store.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use phalanx::{
    Config, Control, ControlBuilder, NodeId, Secret, StaticPeers, SystemEntropy, Worker, WorkerBuilder,
    WorkerHandle,
};

use crate::ledger::Ledger;
use crate::logs::logs;
use crate::probe::{Probe, ProbeHandler};
use crate::record::{Record, Recorder};
use crate::wait::{until, within};

/// The name of every test cluster. Clusters differ in their secrets and ports.
pub const CLUSTER_NAME: &str = "scenario";

/// The listen address for nodes that restart on the same port. On Linux, all of 127.0.0.0/8 is loopback and
/// nothing else binds this address, so the port stays free during the restart.
pub const OWN_ADDRESS: &str = if cfg!(target_os = "linux") { "127.0.77.1:0" } else { "127.0.0.1:0" };

/// How long a cluster may take to shut down. A control node has up to a minute to hand over its workers.
const SHUTDOWN_MAX: Duration = Duration::from_secs(120);

/// How long the roster must be stable before workers are rebalanced.
const SETTLE: Duration = Duration::from_secs(1);

/// A test cluster of control nodes and workers in this process.
pub struct Cluster {
    /// The cluster's secret.
    pub secret: Secret,
    /// The task events that the control nodes have handled.
    pub record: Record,
    /// The requests and tasks that the workers have started.
    pub ledger: Ledger,
    config: Config,
    controls: BTreeMap<String, Control>,
    workers: BTreeMap<String, Worker>,
}

impl Cluster {
    /// Starts control nodes and workers with the given names, and waits until they have formed a cluster.
    pub async fn start(controls: &[&str], workers: &[&str]) -> Self {
        Self::start_with(Self::config(), controls, workers).await
    }

    /// Returns the default node configuration, except that control nodes wait less long for the cluster to be
    /// stable before they rebalance workers.
    #[must_use]
    pub fn config() -> Config {
        let mut config = Config::default();
        config.jobs.settle = SETTLE;
        config
    }

    /// Like [`Self::start`], but with a custom configuration for every node.
    pub async fn start_with(config: Config, controls: &[&str], workers: &[&str]) -> Self {
        logs();
        test_kit::raise_open_file_limit();
        test_kit::start_watchdog();

        let mut cluster = Self {
            secret: Secret::generate(&SystemEntropy::new()),
            record: Record::default(),
            ledger: Ledger::default(),
            config,
            controls: BTreeMap::new(),
            workers: BTreeMap::new(),
        };
        for name in controls {
            let builder = cluster.control_builder(name).expected_controls(controls.len());
            cluster.adopt_control(builder.start().await.expect("a control node should start on loopback"));
        }
        cluster.control_nodes_formed().await;
        for name in workers {
            cluster.add_worker(name).await;
        }
        cluster.formed().await;
        cluster
    }

    /// Returns the addresses of the control nodes.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.controls.values().map(Control::local_addr).collect()
    }

    /// Returns a builder for an additional control node.
    pub fn control_builder(&self, name: &str) -> ControlBuilder {
        Control::builder(CLUSTER_NAME, &self.secret)
            .id(name)
            .listen("127.0.0.1:0")
            .discover(StaticPeers::new(self.addresses()))
            .config(self.config.clone())
            .job::<Probe>(ProbeHandler::new(&self.ledger))
            .events::<Probe>(Recorder::new(name, &self.record))
    }

    /// Returns a builder for an additional worker, which gets only the worker credential.
    pub fn worker_builder(&self, name: &str) -> WorkerBuilder {
        Worker::builder(CLUSTER_NAME, self.secret.worker_credential())
            .id(name)
            .listen("127.0.0.1:0")
            .discover(StaticPeers::new(self.addresses()))
            .config(self.config.clone())
            .job::<Probe>(ProbeHandler::new(&self.ledger))
    }

    /// Starts an additional control node, without waiting for it to join.
    pub async fn add_control(&mut self, name: &str) {
        let control =
            self.control_builder(name).start().await.expect("a control node should start on loopback");
        self.adopt_control(control);
    }

    /// Adds a control node that the test has started itself.
    pub fn adopt_control(&mut self, control: Control) {
        self.controls.insert(control.id().to_string(), control);
    }

    /// Starts an additional worker, or restarts one that was removed with [`Self::take_worker`].
    pub async fn add_worker(&mut self, name: &str) {
        let worker = self.worker_builder(name).start().await.expect("a worker should start on loopback");
        self.adopt_worker(worker);
    }

    /// Adds a worker that the test has started itself.
    pub fn adopt_worker(&mut self, worker: Worker) {
        self.workers.insert(worker.id().to_string(), worker);
    }

    /// Returns the control node called `name`.
    #[must_use]
    pub fn control(&self, name: &str) -> &Control {
        self.controls.get(name).unwrap_or_else(|| panic!("the cluster has no control node {name}"))
    }

    /// Returns the worker called `name`.
    #[must_use]
    pub fn worker(&self, name: &str) -> &Worker {
        self.workers.get(name).unwrap_or_else(|| panic!("the cluster has no worker {name}"))
    }

    /// Removes a control node from the fixture and returns it. Dropping it simulates a crash.
    pub fn take_control(&mut self, name: &str) -> Control {
        self.controls.remove(name).unwrap_or_else(|| panic!("the cluster has no control node {name}"))
    }

    /// Removes a worker from the fixture and returns it.
    pub fn take_worker(&mut self, name: &str) -> Worker {
        self.workers.remove(name).unwrap_or_else(|| panic!("the cluster has no worker {name}"))
    }

    /// Returns all control nodes.
    pub fn controls(&self) -> impl Iterator<Item = &Control> {
        self.controls.values()
    }

    /// Returns all workers, excluding control nodes.
    pub fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.workers.values()
    }

    /// Returns a handle for calling `worker` through the control node `control`.
    #[must_use]
    pub fn through(&self, control: &str, worker: &str) -> WorkerHandle {
        self.control(control).worker(id(worker))
    }

    /// Returns the name of the control node that should currently own `worker`, according to the first
    /// control node.
    #[must_use]
    pub fn ring_owner(&self, worker: &str) -> String {
        let control = self.controls.values().next().expect("the cluster should have a control node");
        let owner = control.ownership().borrow().acting_owner(&id(worker));
        owner.expect("every worker should have an owner once the cluster has formed").to_string()
    }

    /// Returns the name of a control node that does not own `worker`.
    #[must_use]
    pub fn non_owner(&self, worker: &str) -> String {
        let owner = self.ring_owner(worker);
        let other = self.controls.keys().find(|name| **name != owner);
        other.expect("the cluster should have two control nodes").clone()
    }

    /// Returns the names of a worker's owner and of another control node, for direct and forwarded calls.
    #[must_use]
    pub fn owner_and_non_owner(&self, worker: &str) -> [String; 2] {
        [self.ring_owner(worker), self.non_owner(worker)]
    }

    /// Waits until each control node sees exactly this cluster's control nodes as active and alive.
    pub async fn control_nodes_formed(&self) {
        until("the control nodes form a cluster", async || {
            self.controls.values().all(|control| self.sees_all(control))
        })
        .await;
    }

    fn sees_all(&self, control: &Control) -> bool {
        let view = control.cluster().borrow().clone();
        let active: Vec<String> = view.roster.active().map(|entry| entry.node.to_string()).collect();
        let alive = view.members.iter().filter(|member| member.liveness.is_alive()).count();
        alive == self.controls.len() && active.iter().eq(self.controls.keys())
    }

    /// Waits until the control nodes have formed a cluster and every node is hosted by its owner.
    pub async fn formed(&self) {
        self.control_nodes_formed().await;
        self.settled().await;
    }

    /// Waits until all control nodes agree on which of them should host each node, and every node is hosted
    /// there.
    pub async fn settled(&self) {
        until("every worker is hosted by its owner", async || {
            for name in self.controls.keys().chain(self.workers.keys()) {
                if !self.is_at_owner(name).await {
                    return false;
                }
            }
            true
        })
        .await;
    }

    async fn is_at_owner(&self, worker: &str) -> bool {
        let worker = id(worker);
        let acting = |control: &Control| control.ownership().borrow().acting_owner(&worker);
        let mut owners: Vec<Option<NodeId>> = self.controls.values().map(acting).collect();
        owners.dedup();
        let [Some(owner)] = owners.as_slice() else { return false };
        let Some(control) = self.controls.get(owner.as_str()) else { return false };
        let hosted =
            control.workers().await.into_iter().any(|info| info.worker == worker && info.hosted.is_some());
        let worker_agrees =
            self.workers.get(worker.as_str()).is_none_or(|node| node.owner().as_ref() == Some(owner));
        hosted && worker_agrees
    }

    /// Shuts all nodes down, workers first, and asserts that none violated the protocol.
    pub async fn shutdown(self) {
        let Self { controls, workers, .. } = self;
        let workers: Vec<Worker> = workers.into_values().collect();
        let controls: Vec<Control> = controls.into_values().collect();
        let stopped = async {
            futures_util::future::join_all(workers.iter().map(Worker::shutdown)).await;
            futures_util::future::join_all(controls.iter().map(Control::shutdown)).await;
        };
        within(SHUTDOWN_MAX, "every node stops", stopped).await;
        assert_no_violation(controls.iter().map(Control::id).chain(workers.iter().map(Worker::id)));
    }
}

/// Asserts that no log line reports a protocol violation by one of `nodes` or by an unnamed node.
fn assert_no_violation<'a>(nodes: impl Iterator<Item = &'a NodeId>) {
    let mut broken = logs().with(&["breaks the protocol"]);
    broken.extend(logs().with(&["opened a stream that its role does not allow"]));
    let names: Vec<String> = nodes.map(|node| format!("={node}")).collect();
    broken.retain(|line| {
        let is_named = line.contains("worker=") || line.contains("peer=");
        !is_named || names.iter().any(|name| line.contains(name))
    });
    assert!(broken.is_empty(), "{broken:#?}");
}

fn id(name: &str) -> NodeId {
    name.parse().expect("node names in tests should be valid")
}
