//! The state that the driver shares with the handle, the server and the request queues.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::{Entropy, NodeId};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::allowance::Allowance;
use crate::error::{HistoryError, RecoverError};
use crate::message::{Bulletin, Response};
use crate::network::Client;
use crate::raft::Member;
use crate::rules::anchor::Lineage;
use crate::rules::group::{GroupId, RaftId};
use crate::status::StateStatus;
use crate::storage::Storage;

pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) storage: Storage,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) unix_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    pub(crate) allowance: watch::Sender<Allowance>,
    pub(crate) cluster: String,
    /// The factor by which timeouts are stretched now.
    pub(crate) time_scale: AtomicU32,
    pub(crate) lineage: watch::Receiver<Lineage>,
    pub(crate) inbox: mpsc::Sender<Input>,
    pub(crate) route: watch::Receiver<Route>,
    pub(crate) status: watch::Receiver<StateStatus>,
    /// Makes the driver look at the fields below.
    pub(crate) wake: Notify,
    /// Whether a write has been waiting for the first group.
    pub(crate) wants_group: AtomicBool,
    /// The ID of the epoch of the leader to which this node last handed over its replica.
    pub(super) handover_epoch: AtomicU64,
    /// The time of the latest decision of an operator that any peer, worker or login has reported, in any history.
    pub(crate) witnessed_ms: AtomicU64,
    /// The node that last replicated to this one, and when.
    pub(super) contact: Mutex<Option<(NodeId, Instant)>>,
    /// When this node last sent a read or a write to a leader.
    pub(super) requested_at: watch::Sender<Option<Instant>>,
}

impl Shared {
    pub(crate) fn allowance(&self) -> Allowance {
        *self.allowance.borrow()
    }

    pub(crate) fn quota(&self) -> u64 {
        self.status.borrow().quota
    }

    pub(super) fn scaled(&self, timeout: Duration) -> Duration {
        timeout * self.time_scale.load(Ordering::Relaxed)
    }

    pub(super) fn contact(&self) -> MutexGuard<'_, Option<(NodeId, Instant)>> {
        self.contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request to the driver. Returns `None` if it has stopped.
    pub(crate) async fn ask<T>(&self, input: impl FnOnce(oneshot::Sender<T>) -> Input) -> Option<T> {
        let (reply, mut response) = oneshot::channel();
        self.inbox.send(input(reply)).await.ok()?;
        tokio::select! {
            biased;
            received = &mut response => received.ok(),
            // A request that is sent while the driver drops its inbox stays in the channel.
            () = self.inbox.closed() => response.try_recv().ok(),
        }
    }
}

/// A request to the driver.
pub(crate) enum Input {
    Announced(Box<Bulletin>, oneshot::Sender<Response>),
    /// An announcement from a node of 0.1.13.
    AnnouncedByOutdated(Box<Bulletin>, oneshot::Sender<Response>),
    Create(oneshot::Sender<Result<(), HistoryError>>),
    /// Asks whether the group can become strict.
    CheckStrict(oneshot::Sender<Result<(), HistoryError>>),
    /// The leader has found that the member with this ID has lost acknowledged entries.
    LogReverted(RaftId, oneshot::Sender<()>),
    /// The member with this ID must hand over its replica again, because the leader has changed.
    RepeatHandover(RaftId, oneshot::Sender<()>),
    /// Asks for the node that must replace the group, and the group's ID.
    PlanRecovery(oneshot::Sender<Result<(NodeId, GroupId), RecoverError>>),
    /// Replaces the group with one that continues from this node's replica, if that is still the plan.
    Recover(GroupId, oneshot::Sender<bool>),
    /// Hands over this node's duties, and replies when the group no longer needs it.
    Depart(oneshot::Sender<()>),
    /// Syncs and closes the database, and ends the driver.
    Close(oneshot::Sender<()>),
}

/// The driver's knowledge of where requests must go.
#[derive(Clone, Default)]
pub(crate) struct Route {
    /// Whether the node has tried to open its database.
    pub(crate) is_open: bool,
    pub(crate) member: Option<Arc<Member>>,
    pub(crate) facts: RouteFacts,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RouteFacts {
    /// The group of which this node is a member.
    pub(crate) group: Option<GroupId>,
    /// The group from which that one took over.
    pub(crate) parent: Option<GroupId>,
    /// The leader, if it is in contact with this node and with a majority.
    pub(crate) leader: Option<NodeId>,
    /// Whether the cluster is known to have no group.
    pub(crate) is_empty: bool,
    /// On a leader that is the only voter: the learners of which one must sync a write before it is acknowledged.
    /// The list is empty while a live node has yet to join, and `None` if there is no such node.
    pub(crate) backups: Option<Vec<RaftId>>,
    pub(crate) storage_error: Option<String>,
    /// The rivals of this node's group.
    pub(crate) rivals: Vec<GroupId>,
    /// The nodes whose Raft messages are refused, because their replicas have forked from this one.
    pub(crate) forked: Vec<NodeId>,
    /// Whether reads and writes are refused, even with a leader.
    pub(crate) is_blocked: bool,
    /// The log index of the latest comparison that all reachable members have announced.
    pub(crate) compared: Option<u64>,
}
