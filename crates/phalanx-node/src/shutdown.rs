//! Drains and shuts down a node: hands over its workers, stops its tasks and services, and leaves the
//! cluster. A panic in the framework also triggers this.

use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{Drain, DrainOptions, Spawn};
use tokio::time::timeout;

use crate::peering::node::{ControlSide, Node, Running};
use crate::runtime::shutdown::ShutdownStage;
use crate::service::StopPhase;
use crate::shared::cluster::Ownership;

/// How long a task without a grace period of its own may take to stop when its node shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// How long shutdown waits for the discovery strategies to withdraw the node's announcements.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The time limit for a shutdown after a panic. It is twice the tasks' stop grace period: one half for
/// stopping tasks, and one half for the other steps. Without a limit, a step that waits for the panicked task
/// would hang forever.
const PANIC_TIMEOUT: Duration = Duration::from_secs(20);

impl ControlSide {
    /// Starts handing all of this node's workers over to other control nodes. Returns once those have been
    /// notified.
    pub async fn drain(&self, options: DrainOptions) -> Drain {
        let _changing = self.signals.changing_drain.lock().await;
        // If membership has stopped, there is no node to notify and no worker left to hand over.
        if self.membership.drain().await.is_ok() {
            // Wait until the ownership shows this node as leaving. The proxy shards get the new ownership
            // before this watch does, so every later request to them sees it too.
            let _ = self.ownership.clone().wait_for(Ownership::is_leaving).await;
        }
        self.service.drain(options)
    }

    /// Makes this node host workers again. Returns `false` if it is shutting down or has stopped.
    pub async fn cancel_drain(&self) -> bool {
        let _changing = self.signals.changing_drain.lock().await;
        !self.signals.withdraw.is_cancelled()
            && self.membership.cancel_drain().await.is_ok()
            && self.ownership.clone().wait_for(|ownership| !ownership.is_leaving()).await.is_ok()
    }
}

impl Node {
    /// Stops the node gracefully. If the future is dropped, call this again to finish.
    pub async fn shutdown(&self) {
        match &self.control {
            Some(control) => self.leave_cluster(control).await,
            None => {
                let grace = self.request_task_stops().await;
                ShutdownStage::Tasks.run_with_grace(&self.boot.node, grace, self.end_tasks(grace)).await;
                self.stop_services(StopPhase::HandOver).await;
            }
        }
        // The application may have written more during shutdown, and acknowledged writes must survive a
        // restart.
        self.flush().await;
        self.stop_services(StopPhase::Close).await;
        if let Some(control) = &self.control {
            ShutdownStage::Store.run(&self.boot.node, control.state.close()).await;
        }
        self.stop().await;
    }

    async fn leave_cluster(&self, control: &ControlSide) {
        let me = &self.boot.node;
        control.signals.withdraw.cancel();
        let handed_over = async { drop(control.drain(DrainOptions::default()).await.finished().await) };
        let grace = self.request_task_stops().await;
        let tasks_ended = async {
            let view = control.membership.view().borrow().clone();
            match view.members.iter().filter(|member| member.liveness.is_alive()).count() {
                // No other control node is left to restart the tasks elsewhere.
                0 | 1 => self.stop_tasks(grace).await,
                _ => self.end_tasks(grace).await,
            }
        };
        tokio::join!(
            ShutdownStage::Workers.run(me, handed_over),
            ShutdownStage::Tasks.run_with_grace(me, grace, tasks_ended)
        );
        self.stop_services(StopPhase::HandOver).await;
        ShutdownStage::Membership.run(me, control.state.depart()).await;
        control.signals.stop_dialling.cancel();
        self.flush().await;
        let left = async {
            // If membership has stopped, no node can be notified.
            let _ = control.membership.leave().await;
        };
        ShutdownStage::Membership.run(me, left).await;
        if timeout(WITHDRAWAL_TIMEOUT, control.signals.is_withdrawn.cancelled()).await.is_err() {
            tracing::warn!(
                "timed out withdrawing this node's discovery announcements; they will expire later"
            );
        }
    }

    /// Asks each task to stop within its own grace period, and returns the longest of these.
    async fn request_task_stops(&self) -> Duration {
        let mut longest = SHUTDOWN_GRACE;
        let request_stop = async { longest = self.worker.stop_tasks_gracefully(SHUTDOWN_GRACE).await };
        ShutdownStage::Tasks.run(&self.boot.node, request_stop).await;
        longest
    }

    /// Flushes the metadata and the state of the services to the node's store.
    async fn flush(&self) {
        if let Some(control) = &self.control {
            ShutdownStage::Store.run(&self.boot.node, async { _ = control.metadata.store().await }).await;
        }
        self.stop_services(StopPhase::Flush).await;
    }
}

impl Running {
    /// Starts a task that shuts the node down if a framework task panics.
    ///
    /// Without the panicked task the node would still appear healthy, and peers would keep relying on it. So
    /// it stops as gracefully as it still can, for a service manager or the application to restart it.
    pub(crate) fn shut_down_on_panic(self: &Arc<Self>) {
        // The task holds the node only weakly, because the node must stop when its last handle is dropped.
        let (running, panicked) = (Arc::downgrade(self), self.spawn.panicked());
        self.spawn.spawn(Box::pin(async move {
            panicked.await;
            let Some(running) = running.upgrade() else { return };
            // A second owning handle stops the node when it is dropped, even if the shutdown panics too.
            let node = Running(running.0.clone());
            if timeout(PANIC_TIMEOUT, node.shutdown()).await.is_err() {
                tracing::error!(
                    "graceful shutdown after a panic timed out; other nodes will see this node as crashed"
                );
            }
        }));
    }
}
