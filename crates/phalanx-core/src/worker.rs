//! The worker node. It finds its control node or waits for one to connect, and runs jobs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use phalanx_base::{Boot, Labels, NodeId, NodeStatus, Role};
use phalanx_jobs::{Operation, OperationReply, StopProgress};
use phalanx_node_core::internal::{Running, Setup};
use phalanx_node_core::{DiscoveryView, NodeMetrics, Notice, OperatorCounts, ReadyError, StartError};
use phalanx_transport::{Credential, Login};
use tokio::sync::watch;

use crate::builder::{node_builder, setup};
use crate::event::event_log::EventLog;
use crate::event::events::ClusterEvents;
use crate::peers;
use crate::services::{self, WorkerSettings};

/// The default port. A worker dials out, so any free one will do.
const ANY_PORT: u16 = 0;

const FINISH_POLL_INTERVAL: Duration = Duration::from_millis(20);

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
}

phalanx_base::opaque_debug!(Worker, id);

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
    pub(crate) setup: Setup,
    pub(crate) services: WorkerSettings,
}

phalanx_base::opaque_debug!(WorkerBuilder);

impl Worker {
    /// Returns a builder for a worker in the named cluster. `credential` is the cluster's secret or a worker
    /// credential derived from it.
    pub fn builder(cluster: impl Into<String>, credential: impl Into<Credential>) -> WorkerBuilder {
        WorkerBuilder {
            setup: setup(cluster.into(), credential.into(), ANY_PORT),
            services: WorkerSettings::default(),
        }
    }

    /// Returns a builder for a worker that joins with an invitation from `phalanx invite worker`. The
    /// invitation supplies the worker's name, the cluster and the control nodes' addresses.
    ///
    /// The worker exchanges the invitation for a certificate for its own key, and keeps that in its store.
    /// Give it a [`FileStore`](crate::FileStore), because an invitation can be used only once. After that, no
    /// other worker can join under its name. To start without the invitation later, use
    /// [`kept_login`](crate::kept_login).
    pub fn invited(login: &Login) -> WorkerBuilder {
        let mut setup = setup(login.cluster().to_owned(), login.into(), ANY_PORT);
        setup.id = Some(login.passport().name.clone());
        setup.login = Some(login.clone());
        if !login.addresses().is_empty() {
            peers::discover(&mut setup, login.addresses().to_vec());
        }
        WorkerBuilder { setup, services: WorkerSettings::default() }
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
        self.node.discovery.clone()
    }

    /// Returns this node's metrics, for monitoring systems such as Prometheus.
    #[must_use]
    pub fn metrics(&self) -> NodeMetrics {
        self.node.metrics()
    }

    /// Returns the counters that an operator server updates for [`metrics`](Self::metrics).
    #[must_use]
    pub fn operator_counts(&self) -> Arc<OperatorCounts> {
        self.node.operator_counts.clone()
    }

    /// Waits until the worker is ready: a control node hosts it, and it accepts requests and tasks.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns [`ReadyError`] after ten seconds if no control node is reachable, after one second if the
    /// worker is set to accept no tasks, and immediately if it has stopped. Unless it has stopped, the worker
    /// keeps trying. To wait indefinitely, call this again or use [`wait_for`](Self::wait_for).
    pub async fn wait_ready(&self) -> Result<(), ReadyError> {
        self.node.wait_ready().await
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

    /// Like [`standby`](Self::standby), and then waits until no task or batch item is left. Unlike
    /// [`stop_tasks`](Self::stop_tasks), it asks none to stop, so bound the wait with a timeout. Cancellation safe.
    pub async fn finish_tasks(&self) {
        self.standby().await;

        let is_finished = async || {
            // The runner starts no item once it has answered with this status in effect.
            self.status() != NodeStatus::Ready
                && self.task_count() == 0
                && !self.node.has_busy_service().await
        };
        while self.stopped().now_or_never().is_none() && !is_finished().await {
            tokio::time::sleep(FINISH_POLL_INTERVAL).await;
        }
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

    /// Stops accepting new tasks, asks all running tasks and [items](crate::TaskContext#batch-items) to stop, and kills those that remain after `grace`.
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
        self.node.service::<EventLog>().subscribe()
    }

    /// Subscribes to this node's events. The stream starts with the retained events whose sequence numbers
    /// are greater than `number`. Pass 0 for all retained events.
    #[must_use]
    pub fn subscribe_since(&self, number: u64) -> ClusterEvents {
        self.node.service::<EventLog>().subscribe_since(number)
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

    /// Finishes the work that this worker has accepted, and closes the links. The worker's status becomes `Stopping`,
    /// then `Stopped`. An idle worker stops at once. Otherwise these steps take at most 30 seconds:
    ///
    /// 1. New requests and tasks are refused as not executed. Running requests and transfers get 15 seconds to finish.
    /// 2. All tasks are asked to stop, and are killed after ten seconds. A task of a job gets the job's `stop_grace`
    ///    instead, which can extend the shutdown. Call [`stop_tasks`](Self::stop_tasks) first to give all tasks the same
    ///    deadline.
    /// 3. The worker waits for the remaining requests, and until the handlers have had the tasks' last events and ends.
    pub async fn shutdown(&self) {
        self.node.shutdown().await;
    }

    /// Like [`shutdown`](Self::shutdown), with `limit` in place of 30 seconds. A longer limit gives requests, transfers
    /// and events more time. A shorter one shortens all steps in proportion.
    pub async fn shutdown_within(&self, limit: Duration) {
        self.node.shutdown_within(limit).await;
    }

    /// Returns the number of running tasks.
    #[doc(hidden)]
    #[must_use]
    pub fn task_count(&self) -> usize {
        self.node.worker.view().borrow().tasks
    }
}

node_builder!(
    WorkerBuilder,
    "Sets the address to bind the socket to. The default is any free port on `0.0.0.0`, or on `[::]` if the machine \
     has only IPv6 or one of the `peers` is an IPv6 address."
);

impl WorkerBuilder {
    /// Sets whether other workers and clients may connect over TCP to transfer the files of batches. Each needs a
    /// ticket from a control node. The default is `false`.
    pub fn peer_transfers(mut self, is_allowed: bool) -> Self {
        self.setup.peer_transfers = is_allowed;
        self
    }

    /// Starts the worker. It keeps looking for a control node for as long as it runs.
    ///
    /// # Errors
    /// Returns [`StartError`] if the worker cannot start. Nothing is left running.
    pub async fn start(self) -> Result<Worker, StartError> {
        let mut cx = self.setup.prepare(Role::Worker).await?;
        let log = EventLog::new(cx.boot.generation, cx.environment.wall_clock.clone());
        let events = log.sink();
        services::start_on_worker(&mut cx, log, self.services);
        Ok(Worker { node: cx.run_worker(events) })
    }
}

#[cfg(test)]
mod tests {
    use crate::{Control, Worker};

    /// Applications may wait for a node in a spawned task.
    #[test]
    fn wait_ready_futures_are_send() {
        fn assert_send(_: impl Send) {}
        let _ = |control: &Control, worker: &Worker| {
            assert_send(control.wait_ready());
            assert_send(worker.wait_ready());
        };
    }
}
