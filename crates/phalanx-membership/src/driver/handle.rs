//! The application's handle to a running membership driver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::{broadcast, mpsc, oneshot, watch};

use phalanx_base::{AddressList, NodeId};

use crate::{ClusterView, MemberEvent, RemoveError};

/// A command from a handle to the driver.
#[derive(Debug)]
pub(super) enum Command {
    Activate,
    Drain,
    CancelDrain,
    MoveTo(AddressList),
    /// Leave the cluster. The reply is sent once the node has left.
    Leave(oneshot::Sender<()>),
    /// Remove another node. The reply is sent at once.
    Remove(NodeId, oneshot::Sender<Result<(), RemoveError>>),
    RemoveDead(oneshot::Sender<Vec<NodeId>>),
}

/// A handle to a running membership driver. Cheap to clone.
///
/// Dropping the last handle does not stop the driver, so the node stays in the cluster. The driver ends after
/// [`leave`](Self::leave), or when its socket is closed.
#[derive(Debug, Clone)]
pub struct MembershipHandle {
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
    pub(super) events: broadcast::WeakSender<MemberEvent>,
    pub(super) health_score: Arc<AtomicU32>,
}

/// The error returned when the membership driver has ended or was dropped. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the membership driver has stopped; start a new one to rejoin the cluster")]
pub struct Stopped;

/// The error returned by [`MembershipHandle::remove`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoveFailed {
    /// The membership driver has stopped. The node was not removed, unless the driver stopped just after
    /// removing it.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// The membership state machine rejected the removal. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] RemoveError),
}

impl MembershipHandle {
    /// Returns a receiver that holds the current cluster view and is notified of changes. Intermediate views
    /// may be skipped.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.view.clone()
    }

    /// Returns this node's estimate of its own health (the Lifeguard local health score), from 0 (healthy)
    /// to 7. The score rises when members that this node suspected prove to be alive. That can happen if this
    /// node is overloaded or its network drops packets.
    #[must_use]
    pub fn self_doubt(&self) -> u32 {
        self.health_score.load(Ordering::Relaxed)
    }

    /// Subscribes to future membership events. A subscriber that falls behind receives the number of events
    /// that it [missed](MemberEvent::Missed).
    #[must_use]
    pub fn subscribe(&self) -> Events {
        Events { receiver: self.events.upgrade().map(|events| events.subscribe()) }
    }

    /// Marks the node as ready to own ring partitions: its roster state changes from `Joining` to `Active`.
    ///
    /// Cancellation safe: the command is queued if and only if the future completes.
    ///
    /// # Errors
    /// Returns [`Stopped`] if the driver has stopped.
    pub async fn activate(&self) -> Result<(), Stopped> {
        self.commands.send(Command::Activate).await.map_err(|_| Stopped)
    }

    /// Starts to drain the node: its roster state becomes `Draining`, so that it hands over its ring
    /// partitions.
    ///
    /// Cancellation safe, like [`activate`](Self::activate).
    ///
    /// # Errors
    /// Returns [`Stopped`] if the driver has stopped.
    pub async fn drain(&self) -> Result<(), Stopped> {
        self.commands.send(Command::Drain).await.map_err(|_| Stopped)
    }

    /// Undoes [`drain`](Self::drain). Cancellation safe, like [`activate`](Self::activate).
    ///
    /// # Errors
    /// Returns [`Stopped`] if the driver has stopped.
    pub async fn cancel_drain(&self) -> Result<(), Stopped> {
        self.commands.send(Command::CancelDrain).await.map_err(|_| Stopped)
    }

    /// Changes the node's advertised addresses, for example after its network has changed.
    ///
    /// Cancellation safe, like [`activate`](Self::activate).
    ///
    /// # Errors
    /// Returns [`Stopped`] if the driver has stopped.
    pub async fn move_to(&self, addresses: AddressList) -> Result<(), Stopped> {
        self.commands.send(Command::MoveTo(addresses)).await.map_err(|_| Stopped)
    }

    /// Removes all control nodes that are down, even without a majority, and returns their names. Only an operator can
    /// know that they are not running behind a network partition.
    #[doc(hidden)]
    pub async fn remove_dead(&self) -> Result<Vec<NodeId>, Stopped> {
        let (reply, removed) = oneshot::channel();
        self.commands.send(Command::RemoveDead(reply)).await.map_err(|_| Stopped)?;
        removed.await.map_err(|_| Stopped)
    }

    /// Removes another control node permanently. That node no longer counts towards majorities, and leaves
    /// the cluster if it is running. It can rejoin only after a restart. Returns once the removal is in the
    /// local roster, before it has spread.
    ///
    /// If the future is dropped, the node may still be removed.
    ///
    /// # Errors
    /// Returns [`RemoveFailed`] if this node cannot remove it, or the driver has stopped.
    pub async fn remove(&self, node: NodeId) -> Result<(), RemoveFailed> {
        let (reply, response) = oneshot::channel();
        self.commands.send(Command::Remove(node, reply)).await.map_err(|_| Stopped)?;
        Ok(response.await.map_err(|_| Stopped)??)
    }

    /// Leaves the cluster gracefully. Returns once the leave has been gossiped a few times, after at most
    /// four gossip periods. The driver then ends.
    ///
    /// If the future is dropped, the node may still leave.
    ///
    /// # Errors
    /// Returns [`Stopped`] if the driver stopped before the node had left.
    pub async fn leave(&self) -> Result<(), Stopped> {
        let (left, has_left) = oneshot::channel();
        self.commands.send(Command::Leave(left)).await.map_err(|_| Stopped)?;
        has_left.await.map_err(|_| Stopped)
    }
}

/// A subscription to the events of a membership driver.
#[derive(Debug)]
pub struct Events {
    receiver: Option<broadcast::Receiver<MemberEvent>>,
}

impl Events {
    /// Waits for the next event. Returns `None` once the driver has stopped.
    ///
    /// Cancellation safe: no event is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        match self.receiver.as_mut()?.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(missed)) => Some(MemberEvent::Missed(missed)),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
