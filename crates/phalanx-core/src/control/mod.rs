//! The [`Control`] handle. A control node discovers the other control nodes, shares the workers with them,
//! and serves any call.
//!
//! This file has the accessors for status and events, and the queries about workers and their tasks.
//! `builder` starts a control node.

mod builder;
mod removal;
#[cfg(feature = "services")]
mod service_handles;
mod temporary_workers;

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::{Address, Boot, Labels, NodeId};
use phalanx_consensus::internal::Consensus;
use phalanx_consensus::{ClusterState, RecoverError};
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{
    Directory, Drain, DrainOptions, Forgotten, GatewayGuard, JobClass, Nodes, OperationError, Reason, Stream,
    TaskEnding, TaskHandle, Tasks, WorkerHandle, WorkerInfo,
};
use phalanx_membership::ClusterView;
use phalanx_node_core::internal::{Owned, Records, Running};
use phalanx_node_core::{
    Certificates, ConnectError, DiscoveryView, Formation, MetricFamily, MetricsError, NodeMetrics, Notice,
    OperatorCounts, OperatorListener, Ownership, PublishError, ReadyError, SyncState,
};
use phalanx_transport::{ClusterId, WireRange};
use tokio::sync::{broadcast, oneshot, watch};

use crate::event::event_log::EventLog;
use crate::event::events::ClusterEvents;
use crate::labels::{LabelTable, LabelsChangeError};
use crate::log;
use crate::missing::{Missing, MissingWorker};
use crate::services::drain_cancellation::DrainCancellations;
use crate::services::drains::DrainTable;
use crate::services::machines::MachineTable;
pub use builder::ControlBuilder;

/// A handle to a running control node. Cheap to clone. The node stops when the last clone is dropped.
///
/// # Examples
///
/// ```
/// use phalanx::prelude::*;
///
/// job_class! { struct Square = "square", version 1 { task: u64 => u64 } }
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let control = Control::builder("demo", Secret::random()).listen("127.0.0.1:7000").start().await?;
///
/// // Runs on any worker that has joined and registered `Square`.
/// let square = control.run::<Square>(12).await?;
/// println!("12 squared is {square}");
///
/// control.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Control {
    pub(crate) node: Arc<Running>,
}

phalanx_base::opaque_debug!(Control, id);

impl Control {
    /// Returns the node's name.
    #[must_use]
    pub fn id(&self) -> &NodeId {
        &self.node.boot.node
    }

    /// Returns the node's name and generation.
    #[must_use]
    pub fn boot(&self) -> &Boot {
        &self.node.boot
    }

    /// Returns the range of wire versions that the node offers in handshakes.
    #[must_use]
    pub fn wire_range(&self) -> WireRange {
        self.node.endpoint.wire_range()
    }

    /// Returns the name of the node's cluster.
    #[must_use]
    pub fn cluster_name(&self) -> &str {
        &self.node.cluster
    }

    /// Returns the cluster's ID, which is derived from its name and secret.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.node.cluster_id
    }

    /// Returns a watch on whether the expected number of control nodes has joined.
    #[must_use]
    pub fn formation(&self) -> watch::Receiver<Formation> {
        self.node.control().formation.clone()
    }

    /// Returns a watch on whether this node's copy of the jobs, labels and other shared records is in sync
    /// with the other control nodes. Records that it persisted before a restart are visible immediately.
    /// Changes that other nodes have made since are visible once [`SyncState::is_whole`] is true.
    #[must_use]
    pub fn sync_state(&self) -> watch::Receiver<SyncState> {
        self.node.control().records.sync_state()
    }

    /// The former name of [`sync_state`](Self::sync_state).
    #[deprecated(since = "0.1.13", note = "renamed to `sync_state`")]
    #[must_use]
    pub fn knowledge(&self) -> watch::Receiver<SyncState> {
        self.sync_state()
    }

    /// Returns a watch on the state of the node's discovery strategies and the addresses they have found.
    #[must_use]
    pub fn discovery(&self) -> watch::Receiver<Arc<DiscoveryView>> {
        self.node.discovery.clone()
    }

    /// Returns the address that the node's socket is bound to.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.node.endpoint.local_addr()
    }

    /// Connects to the node at `address` and returns its name, for clusters without discovery. A control node
    /// at that address joins the cluster, and a worker is assigned its owner. An existing link is kept. If
    /// the future is dropped, the link may or may not be established.
    ///
    /// While this node runs, it dials a worker's address again whenever no control node hosts that worker, until the
    /// worker is [forgotten](Self::forget).
    ///
    /// # Errors
    /// Returns [`ConnectError`] if no link could be established. Nothing has changed in that case.
    pub async fn connect(&self, address: &str) -> Result<NodeId, ConnectError> {
        let address = Address::from_str(address)?;
        self.node.connect(&address).await
    }

    /// Returns a watch on this node's view of the cluster's control nodes.
    #[must_use]
    pub fn cluster(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.node.control().membership.view()
    }

    /// Returns a watch on this node's view of which control node owns each ring partition.
    #[must_use]
    pub fn ownership(&self) -> watch::Receiver<Ownership> {
        self.node.control().ownership.clone()
    }

    /// Subscribes to future events about the control nodes and the workers that this node hosts.
    #[must_use]
    pub fn subscribe(&self) -> ClusterEvents {
        self.node.service::<EventLog>().subscribe()
    }

    /// Subscribes to this node's events after the one numbered `number`, including those that are still
    /// buffered. Pass 0 for all buffered events. If some are no longer available, the first event is
    /// [`ClusterEvent::Missed`](crate::ClusterEvent::Missed) or
    /// [`ClusterEvent::Gap`](crate::ClusterEvent::Gap).
    #[must_use]
    pub fn subscribe_since(&self, number: u64) -> ClusterEvents {
        self.node.service::<EventLog>().subscribe_since(number)
    }

    /// Broadcasts an application-defined message. Every connected node, including this one, receives it once
    /// as [`ClusterEvent::User`](crate::ClusterEvent::User). The message is not stored for nodes that connect
    /// later, and an overloaded node may miss it.
    ///
    /// # Errors
    /// Returns [`PublishError`] if the name or payload has an invalid length. No node receives the message
    /// then.
    pub fn publish(&self, name: &str, payload: impl Into<Bytes>) -> Result<(), PublishError> {
        self.node.news.publish(name, payload.into())
    }

    /// Returns a watch on the node's current notices: conditions that need an operator's attention. The list
    /// is usually empty.
    #[must_use]
    pub fn notices(&self) -> watch::Receiver<Arc<[Notice]>> {
        self.node.notices.read()
    }

    /// Returns a handle to the application's part of the cluster state: a durable key-value map with transactions,
    /// watches and locks.
    #[must_use]
    pub fn state(&self) -> ClusterState {
        self.node.control().state.application()
    }

    /// Serves one stream from a client that is not a node, such as an operator's CLI, without checking
    /// permissions. This node makes the client's calls and relays its transfers. Returns when the stream
    /// ends. Dropping the future cancels the client's calls. The client's end of the stream is a
    /// [`Gateway`](phalanx_jobs::Gateway).
    pub async fn serve_gateway(&self, stream: Stream) {
        self.node.control().service.serve_gateway(stream).await;
    }

    /// Like [`serve_gateway`](Self::serve_gateway), but permits only the calls that `guard` allows.
    pub async fn serve_gateway_guarded(&self, stream: Stream, guard: Arc<dyn GatewayGuard>) {
        self.node.control().service.serve_gateway_guarded(stream, guard).await;
    }

    /// Like [`serve_gateway_guarded`](Self::serve_gateway_guarded), but runs the gateway on the node's thread, which saves
    /// each call two changes of thread. If the guard `may_block`, the gateway runs there only while it is fast.
    #[doc(hidden)]
    pub async fn serve_gateway_beside_links(
        &self,
        stream: Stream,
        guard: Arc<dyn GatewayGuard>,
        may_block: bool,
    ) {
        let service = self.node.control().service.clone();
        let (mut running, ended) = oneshot::channel::<()>();
        let gateway = Box::pin(async move {
            tokio::select! {
                biased;
                () = running.closed() => {}
                () = service.serve_gateway_guarded(stream, guard) => {}
            }
        });

        // The task outlasts the node, so that it delivers the last outcomes.
        let spawn = &self.node.environment.spawn;
        if may_block {
            spawn.spawn_user(gateway);
        } else {
            spawn.spawn(gateway);
        }
        let _ = ended.await;
    }

    /// Like [`worker`](Self::worker), but permits only the calls and transfers that `guard` allows.
    #[doc(hidden)]
    #[must_use]
    pub fn guarded_worker(&self, id: NodeId, guard: Arc<dyn GatewayGuard>) -> WorkerHandle {
        self.node.control().service.guarded_worker(id, guard)
    }

    /// Returns a handle for issuing and revoking the cluster's certificates.
    #[must_use]
    pub fn certificates(&self) -> Certificates {
        self.node.control().certificates.clone()
    }

    /// The former name of [`certificates`](Self::certificates).
    #[deprecated(since = "0.1.13", note = "renamed to `certificates`")]
    #[must_use]
    pub fn passports(&self) -> Certificates {
        self.certificates()
    }

    /// Returns a listener for the streams that operators open to this node. Operator connections are rejected
    /// until this is first called.
    #[must_use]
    pub fn operators(&self) -> OperatorListener {
        self.node.control().listen_for_operators()
    }

    /// Runs a future next to the framework and resolves to its output, or to `None` if it panics or the node
    /// stops first.
    ///
    /// A call from your own runtime crosses to the framework's thread and back, and this dominates the
    /// latency of a small request. A future that is spawned here resumes on the thread where its responses
    /// arrive. It may be slow or even block: like a handler, it is then moved to other threads. Tokio's
    /// timers and I/O work as usual.
    ///
    /// The spawned future runs even if the returned one is dropped or never awaited.
    pub fn spawn<F>(&self, code: F) -> impl Future<Output = Option<F::Output>> + Send + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.node.spawn.spawn_with_output(code)
    }

    /// Waits until the control node is ready: the [expected](crate::ControlBuilder::expected_controls)
    /// control nodes have joined, every worker can be assigned an owner, and the local worker accepts calls.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns [`ReadyError`] if the expected control nodes have not joined within
    /// [`form_deadline`](crate::ControlBuilder::form_deadline), or if this node is leaving or has stopped. A
    /// running node still admits control nodes that join late, so this can be called again.
    pub async fn wait_ready(&self) -> Result<(), ReadyError> {
        self.node.wait_ready().await
    }

    /// Hands all of this node's workers over to other control nodes, and accepts no new ones until
    /// [`cancel_drain`](Self::cancel_drain) or a restart. The node stays in the cluster and keeps serving calls
    /// until [`shutdown`](Self::shutdown). The handover is transparent to callers and event handlers.
    ///
    /// The returned [`Drain`] reports progress and what blocks the remaining workers. Workers that remain at
    /// the deadline are released and find a new owner themselves. Workers stay if no other control node can
    /// take them.
    ///
    /// Returns once the other control nodes have been notified. The node keeps draining if the future or the
    /// [`Drain`] is dropped.
    pub async fn drain(&self, options: DrainOptions) -> Drain {
        self.node.control().drain(options).await
    }

    /// Undoes [`drain`](Self::drain), whether or not it has finished. The node's share of the workers returns by
    /// handovers. Returns `false`, and changes nothing, if the node is shutting down or has stopped.
    pub async fn cancel_drain(&self) -> bool {
        self.node.control().cancel_drain().await
    }

    /// Leaves the cluster gracefully. Hands every worker over to another control node within a minute, as
    /// [`drain`](Self::drain) does, and stops this node's tasks, as [`Worker::shutdown`](crate::Worker::shutdown) does.
    /// It then refuses new calls, and waits until 30 seconds after the start for its event handlers, and for the
    /// calls and transfers that pass through it. Finally it notifies the other control nodes, and closes all links. Call `drain` first to set
    /// another deadline for the handovers, or to watch their progress.
    ///
    /// If the future is dropped, the node stays partly shut down. Call this again to finish.
    pub async fn shutdown(&self) {
        self.node.shutdown().await;
    }

    /// Like [`shutdown`](Self::shutdown), with `limit` in place of both the minute and the 30 seconds.
    pub async fn shutdown_within(&self, limit: std::time::Duration) {
        self.node.shutdown_within(limit).await;
    }

    /// Waits until the node stops. Cancellation safe.
    ///
    /// The node can stop on its own, and then logs the reason. It stops if it is removed from the cluster, or
    /// if another control node knows a later generation of it. The latter can happen if its clock is behind
    /// and its store is not persistent. Applications should wait on this method and restart the node.
    pub async fn stopped(&self) {
        self.node.spawn.stopped().await;
    }

    /// Returns a handle to this node's metrics, for Prometheus and similar systems.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        self.node.metrics()
    }

    /// Fetches the metrics of any node in the cluster, for scrapers that cannot reach it directly. Dropping
    /// the future cancels the request.
    ///
    /// # Errors
    /// Returns [`MetricsError`] if the call fails or the response cannot be decoded.
    pub async fn metrics_of(&self, node: impl Borrow<NodeId>) -> Result<Vec<MetricFamily>, MetricsError> {
        NodeMetrics::ask(&self.worker(node.borrow())).await
    }

    /// Returns the counters in which the application's operator server records connections and actions for
    /// [`metrics`](Self::metrics).
    #[must_use]
    pub fn operator_counts(&self) -> Arc<OperatorCounts> {
        self.node.operator_counts.clone()
    }

    /// Returns the panic message if a framework task has panicked. That is a bug in this library; please
    /// report it. The node then shuts down as gracefully as it can, [`stopped`](Self::stopped) returns, and
    /// the application should restart the node.
    #[must_use]
    pub fn panic(&self) -> Option<String> {
        self.node.spawn.panic().cloned()
    }
}

// The methods of [`Control`] that list, label and forget workers, and query their tasks.
impl Control {
    /// Returns a handle to the named worker, whichever control node hosts it. This does no I/O, so an unknown
    /// name only causes an error when the handle is used.
    #[must_use]
    pub fn worker(&self, id: impl Borrow<NodeId>) -> WorkerHandle {
        self.node.control().service.worker(id.borrow().clone())
    }

    /// Returns a handle to a task that another caller started, through this or another control node. See
    /// [`WorkerHandle::task`]. Dropping the future cancels the request.
    ///
    /// # Errors
    /// Returns [`OperationError`] if the worker is unreachable or does not know the task, or no longer knows
    /// it.
    pub async fn task<C: JobClass>(
        &self,
        worker: impl Borrow<NodeId>,
        task: &TaskId,
    ) -> Result<TaskHandle<C>, OperationError> {
        self.worker(worker).task(task).await
    }

    /// Lists every worker in the cluster, including the control nodes' local workers, and the control nodes
    /// that did not respond. A worker that has just connected or is being handed over may be absent. Lost
    /// workers are listed by [`missing`](Self::missing) instead.
    pub async fn nodes(&self) -> Nodes {
        self.node.control().service.nodes().await
    }

    #[doc(hidden)]
    #[must_use]
    pub fn releases(&self) -> &phalanx_node_core::internal::Releases {
        &self.node.control().releases
    }

    /// Returns this node's list of missing workers, sorted by name. A worker is missing if it disconnected
    /// without leaving gracefully and has not returned.
    ///
    /// Each worker is listed for a day, or until an operator [forgets](Self::forget) it. Only the latest
    /// 10,000 are kept. If a later call to [`nodes`](Self::nodes) lists one of these workers, that worker has
    /// returned.
    #[must_use]
    pub fn missing(&self) -> Vec<Arc<MissingWorker>> {
        self.node.service::<Missing>().table.list()
    }

    /// Returns the record of a worker if it is [`missing`](Self::missing).
    #[must_use]
    pub fn missing_worker(&self, worker: impl Borrow<NodeId>) -> Option<Arc<MissingWorker>> {
        self.node.service::<Missing>().table.find(worker.borrow())
    }

    /// Lists every running task in the cluster, and the nodes that did not respond.
    pub async fn tasks(&self) -> Tasks {
        self.node.control().service.tasks().await
    }

    /// Returns the control node that hosts a worker, according to the local copy of the location records.
    /// This does no I/O, and lags briefly while the worker moves. Calls to the worker are routed
    /// automatically and do not need this.
    #[must_use]
    pub fn location_of(&self, worker: impl Borrow<NodeId>) -> Option<NodeId> {
        self.node.control().locations.location(worker.borrow())
    }

    /// Lists the workers that this node hosts or has recently been in contact with.
    pub async fn workers(&self) -> Vec<WorkerInfo> {
        self.node.control().service.workers().await
    }

    /// Returns the exit status of a task for display: its state, its program's exit code or signal, and the
    /// reason. It is kept for the last 16,384 tasks that were reported by
    /// [`ClusterEvent::TaskStopped`](crate::ClusterEvent::TaskStopped). Returns `None` for other tasks, and
    /// for workers of 0.1.0.
    #[must_use]
    pub fn task_ending(&self, worker: &NodeId, task: &TaskId) -> Option<TaskEnding> {
        self.node.control().service.task_ending(worker, task)
    }

    /// Sets a worker's labels persistently. Of two concurrent changes, the later one wins.
    ///
    /// The worker's owner applies the labels shortly afterwards, and again each time the worker connects with
    /// different ones. They therefore override the worker's configured labels. Labels that were set in any
    /// other way last only until the worker's next connection.
    ///
    /// Returns once the labels are committed to the cluster state. If the future is dropped, the change may or
    /// may not be applied.
    ///
    /// # Errors
    /// Returns [`LabelsChangeError`] if the labels cannot be committed, for example without a quorum.
    pub async fn set_labels(
        &self,
        worker: impl Borrow<NodeId>,
        labels: Labels,
    ) -> Result<(), LabelsChangeError> {
        self.node.service::<LabelTable>().set(worker.borrow(), &labels).await
    }

    /// Replaces the labels stored by [`set_labels`](Self::set_labels) with the result of `change`, atomically.
    /// `change` runs again after a concurrent change.
    ///
    /// # Errors
    /// Fails like `set_labels`. The inner error is the one from `change`.
    #[doc(hidden)]
    pub async fn change_labels(
        &self,
        worker: &NodeId,
        change: impl Fn(Option<Labels>) -> Result<Labels, String>,
    ) -> Result<Result<Labels, String>, LabelsChangeError> {
        self.node.service::<LabelTable>().change(worker, change).await
    }

    /// Removes the labels stored by [`set_labels`](Self::set_labels), if any. The worker keeps them until it
    /// restarts, and then uses its configured labels. If the future is dropped, the change may or may not be
    /// applied.
    ///
    /// # Errors
    /// Returns [`LabelsChangeError`] if the change cannot be committed, for example without a quorum.
    pub async fn clear_labels(&self, worker: impl Borrow<NodeId>) -> Result<(), LabelsChangeError> {
        self.node.service::<LabelTable>().clear(worker.borrow()).await
    }

    /// Returns this node's copy of the labels that [`set_labels`](Self::set_labels) stored for a worker. For
    /// the worker's current labels, see [`nodes`](Self::nodes).
    pub async fn labels_of(&self, worker: impl Borrow<NodeId>) -> Option<Labels> {
        self.node.service::<LabelTable>().get(worker.borrow())
    }

    /// Drops the state that all control nodes keep for a permanently lost worker, so that calls to it fail
    /// immediately, and its tasks end at their handlers as lost. A connected worker is not affected. A forgotten one may
    /// still reconnect, and then stops those tasks. Labels from
    /// [`set_labels`](Self::set_labels) and an operator's drain are removed too, if the cluster state has a
    /// quorum and it is certain that no control node hosts the worker. So is a temporary worker's certificate.
    ///
    /// Returns whether the worker was connected, dropped or unknown in the cluster as a whole. The other
    /// control nodes drop their state shortly afterwards. If the future is dropped, the worker may or may not
    /// be forgotten.
    pub async fn forget(&self, worker: impl Borrow<NodeId>) -> Forgotten {
        let worker = worker.borrow();
        // A supervisor that is notified replaces the worker's tasks, even if another node still hosts it.
        let host = self.node.control().service.host_of(worker).await;
        let here = match host {
            Ok(_) => Forgotten::Connected,
            Err(_) => self.node.control().service.forget(worker).await,
        };
        if here == Forgotten::Connected {
            return here;
        }

        let was_missing = self.node.service::<Missing>().forget(worker).await;
        self.node.news.forget(worker.clone());

        let mut was_drained = false;
        let mut was_temporary = false;
        if matches!(host, Err(Reason::NotConnected | Reason::NotFound)) {
            match self.certificates().forget_temporary(worker).await {
                Ok(had_certificate) => was_temporary = had_certificate,
                Err(error) => log::warn!(%worker, %error, "a forgotten worker keeps its certificate"),
            }
            match self.node.service::<LabelTable>().forget(worker).await {
                Ok(had_drain) => was_drained = had_drain,
                Err(error) => {
                    log::warn!(%worker, %error, "a forgotten worker keeps its labels and its drain")
                }
            }
        }

        let was_known = was_missing || was_drained || was_temporary || host == Err(Reason::NotConnected);
        if was_known { Forgotten::Dropped } else { here }
    }
}

// Hooks for the agent's provisioner, which starts and stops the machines of workers.
impl Control {
    /// Returns a receiver for the name of each worker that an operator [`forget`](Self::forget)s from now on,
    /// at any control node. A name can arrive more than once, and can belong to a worker that is connected to
    /// another control node.
    #[doc(hidden)]
    #[must_use]
    pub fn subscribe_forgotten(&self) -> broadcast::Receiver<NodeId> {
        self.node.control().subscribe_forgotten()
    }

    /// Returns the machines that a provisioner has started and not stopped.
    #[doc(hidden)]
    #[must_use]
    pub fn machines(&self) -> MachineTable {
        MachineTable::new(self.records().clone())
    }

    /// Returns the channel on which control nodes cancel each other's drains of workers.
    #[doc(hidden)]
    #[must_use]
    pub fn drain_cancellations(&self) -> &DrainCancellations {
        self.node.service()
    }

    /// Returns the workers that operators have drained.
    #[doc(hidden)]
    #[must_use]
    pub fn worker_drains(&self) -> DrainTable {
        DrainTable::new(self.records().clone())
    }

    /// Returns a tracker of the keys that this node owns. `ring_key` maps a key to its position on the ring.
    #[doc(hidden)]
    #[must_use]
    pub fn owned<K: Ord>(&self, ring_key: fn(&K) -> NodeId) -> Owned<K> {
        self.node.control().owned(ring_key)
    }

    /// Replaces a Raft group that has lost its majority, and removes the dead control nodes, without which the others
    /// would lack the majority that jobs and failover need. Returns the source of the state and the removed nodes.
    #[doc(hidden)]
    pub async fn recover(&self) -> Result<(NodeId, Vec<NodeId>), RecoverError> {
        let control = self.node.control();
        let source = control.state.recover().await?;
        Ok((source, control.membership.remove_dead().await.map_err(|_| RecoverError::Unavailable)?))
    }

    /// Returns the whole cluster state, with its administrative operations.
    #[doc(hidden)]
    #[must_use]
    pub fn consensus(&self) -> &Consensus {
        &self.node.control().state
    }

    /// Returns whether the node's store survives a restart.
    #[doc(hidden)]
    #[must_use]
    pub fn is_durable(&self) -> bool {
        self.node.environment.store.is_durable()
    }

    /// Returns the durable tables of the built-in services.
    #[doc(hidden)]
    #[must_use]
    pub fn records(&self) -> &Records {
        &self.node.control().records
    }
}
