//! Drains and shuts down a control node: hands over its workers, stops its tasks, and leaves the cluster. A
//! panic in the framework also triggers this.

use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{Drain, DrainOptions, Spawn};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Control;
use crate::panic_shutdown;
use crate::runtime::shutdown::ShutdownStage;
use crate::shared::cluster::Ownership;

/// How long shutdown waits for the discovery strategies to withdraw the node's announcements.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The signals between a control node's shutdown and its discovery tasks.
#[derive(Clone, Default)]
pub(crate) struct ShutdownSignals {
    /// Cancelled to request that the node's announcements be withdrawn.
    pub(crate) withdraw: CancellationToken,
    /// Cancelled once all of the node's announcements have been withdrawn.
    pub(crate) is_withdrawn: CancellationToken,
    /// Cancelled to stop discovery and dialling.
    pub(crate) stop_dialling: CancellationToken,
}

impl Control {
    /// Hands all of this node's workers over to other control nodes, and accepts no new ones. This cannot be
    /// undone. The node stays in the cluster and keeps serving calls until [`shutdown`](Self::shutdown) or a
    /// restart. The handover is transparent to callers and event handlers.
    ///
    /// The returned [`Drain`] reports progress and what blocks the remaining workers. Workers that remain at
    /// the deadline are released and find a new owner themselves. Workers stay if no other control node can
    /// take them.
    ///
    /// Returns once the other control nodes have been notified. The node keeps draining if the future or the
    /// [`Drain`] is dropped.
    pub async fn drain(&self, options: DrainOptions) -> Drain {
        // If membership has stopped, there is no node to notify and no worker left to hand over.
        if self.handles.membership.drain().await.is_ok() {
            // Wait until the ownership shows this node as leaving. The proxy shards get the new ownership
            // before this watch does, so every later request to them sees it too.
            let _ = self.handles.ownership.clone().wait_for(Ownership::is_leaving).await;
        }
        self.handles.service.drain(options)
    }

    /// Leaves the cluster gracefully. Hands every worker over to another control node within a minute, as
    /// [`drain`](Self::drain) does, stops this node's tasks, waits for calls in flight, notifies the other
    /// control nodes, and closes all links. Call `drain` first to set another deadline or to watch progress.
    ///
    /// If the future is dropped, the node stays partly shut down. Call this again to finish.
    pub async fn shutdown(&self) {
        let me = &self.node.boot.node;
        self.handles.shutdown.withdraw.cancel();
        let handed_over = async { drop(self.drain(DrainOptions::default()).await.finished().await) };
        let grace = self.node.begin_shutdown().await;
        let tasks_ended = async {
            let view = self.handles.membership.view().borrow().clone();
            match view.members.iter().filter(|member| member.liveness.is_alive()).count() {
                // No other control node is left to restart the tasks elsewhere.
                0 | 1 => self.node.stop_tasks(grace).await,
                _ => self.node.end_tasks(grace).await,
            }
        };
        tokio::join!(
            ShutdownStage::Workers.run(me, handed_over),
            ShutdownStage::Tasks.run_with_grace(me, grace, tasks_ended)
        );
        self.handles.topics.disconnect_clients().await;
        self.handles.shutdown.stop_dialling.cancel();
        ShutdownStage::Store.run(me, self.flush_store()).await;
        let left = async {
            // If membership has stopped, no node can be notified.
            let _ = self.handles.membership.leave().await;
        };
        ShutdownStage::Membership.run(me, left).await;
        if timeout(WITHDRAWAL_TIMEOUT, self.handles.shutdown.is_withdrawn.cancelled()).await.is_err() {
            tracing::warn!(
                "timed out withdrawing this node's discovery announcements; they will expire later"
            );
        }
        // Flush again, because the application may have written more during shutdown, and acknowledged writes
        // must survive a restart.
        ShutdownStage::Store.run(me, self.flush_store()).await;
        ShutdownStage::Topics.run(me, self.handles.topics.end()).await;
        self.node.stop().await;
    }

    /// Flushes the metadata and the state of topics to the node's store.
    async fn flush_store(&self) {
        if let Some(control) = &self.node.control {
            control.metadata.store().await;
        }
        self.handles.topics.store().await;
    }

    /// Starts a task that shuts the node down if a framework task panics.
    pub(super) fn shut_down_on_panic(&self) {
        let (node, panicked) = (Arc::downgrade(&self.node), self.node.spawn.panicked());
        // The task holds the node only weakly, because the node must stop when its last handle is dropped.
        let handles = self.handles.clone();
        self.node.spawn.spawn(Box::pin(async move {
            panicked.await;
            let Some(node) = node.upgrade() else { return };
            let control = Self { node: node.clone(), handles };
            panic_shutdown::shut_down(node, control.shutdown()).await;
        }));
    }
}
