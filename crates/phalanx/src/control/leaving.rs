//! How a control node ends: it gives its workers away, lets its tasks stop, and leaves the cluster; where a part has panicked, by itself.

use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{Drain, DrainOptions, Spawn};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Control;
use crate::breakdown;
use crate::runtime::ending::Part;
use crate::shared::cluster::Ownership;

/// How long the places where a node was published may take to take that back.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(2);

/// How a node that leaves tells its own parts.
#[derive(Clone, Default)]
pub(crate) struct Leaving {
    /// It is found no more.
    pub(crate) withdrawn: CancellationToken,
    /// It has been taken back wherever it was published.
    pub(crate) is_withdrawn: CancellationToken,
    /// It dials no more.
    pub(crate) dials_no_more: CancellationToken,
}

impl Control {
    /// Gives all workers of this node to other control nodes, and takes no further one. There is no way back: the node stays
    /// in the cluster and can be asked for anything, until [`shutdown`](Self::shutdown) or a restart. Callers and handlers
    /// of events notice nothing of it. The [`Drain`] says how it goes, and what holds up the workers that are left; what is
    /// left at the deadline is released, and looks for its owner by itself. Workers stay if no other control node can take them.
    ///
    /// Returns when the others have been told. Dropping the future, or the [`Drain`], leaves the node draining.
    pub async fn drain(&self, options: DrainOptions) -> Drain {
        // A membership that has stopped tells no node, and the workers are gone with it.
        if self.handles.membership.drain().await.is_ok() {
            // The shards are told first, so that each question to them from here on is about the new plan.
            let _ = self.handles.ownership.clone().wait_for(Ownership::is_leaving).await;
        }
        self.handles.service.drain(options)
    }

    /// Leaves the cluster in order: hands every worker over to another control node, as [`drain`](Self::drain) does within a
    /// minute, lets the tasks of this node stop, waits for the calls that are under way, tells the others that it leaves,
    /// and closes every link. Call `drain` first to give it another time, or to see how it goes.
    ///
    /// Dropping the future leaves the node on its way out; call it again to go on.
    pub async fn shutdown(&self) {
        let me = &self.node.boot.node;
        self.handles.leaving.withdrawn.cancel();
        let handed_over = async { drop(self.drain(DrainOptions::default()).await.finished().await) };
        let grace = self.node.begin_shutdown().await;
        let tasks_ended = async {
            let view = self.handles.membership.view().borrow().clone();
            match view.members.iter().filter(|member| member.liveness.is_alive()).count() {
                // No other control node is left to start them elsewhere.
                0 | 1 => self.node.stop_tasks(grace).await,
                _ => self.node.end_tasks(grace).await,
            }
        };
        tokio::join!(Part::Workers.ends(me, handed_over), Part::Tasks.ends_after(me, grace, tasks_ended));
        self.handles.topics.part_with_clients().await;
        self.handles.leaving.dials_no_more.cancel();
        Part::Store.ends(me, self.store()).await;
        let left = async {
            // A membership that has stopped tells no node.
            let _ = self.handles.membership.leave().await;
        };
        Part::Membership.ends(me, left).await;
        if timeout(WITHDRAWAL_MAX, self.handles.leaving.is_withdrawn.cancelled()).await.is_err() {
            tracing::warn!("this node is still published somewhere: it is forgotten there later");
        }
        // Programs of this node have gone on meanwhile. What was confirmed to them is there after a restart.
        Part::Store.ends(me, self.store()).await;
        Part::Topics.ends(me, self.handles.topics.end()).await;
        self.node.stop().await;
    }

    /// Lets the store have what was written to the cluster here.
    async fn store(&self) {
        if let Some(control) = &self.node.control {
            control.metadata.store().await;
        }
        self.handles.topics.store().await;
    }

    /// Lets the node end by itself when a part of the framework has panicked.
    pub(super) fn end_when_broken(&self) {
        let (node, panicked) = (Arc::downgrade(&self.node), self.node.spawn.panicked());
        // Not the node itself, whose last holder ends it.
        let handles = self.handles.clone();
        self.node.spawn.spawn(Box::pin(async move {
            panicked.await;
            let Some(node) = node.upgrade() else { return };
            let control = Self { node: node.clone(), handles };
            breakdown::end(node, control.shutdown()).await;
        }));
    }
}
