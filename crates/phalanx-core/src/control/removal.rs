//! Removes another control node, after the remaining ones have taken over its files.

use std::borrow::Borrow;
use std::future::pending;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_membership::RemoveError;
use phalanx_membership::driver::{RemoveFailed, Stopped};
use tokio::sync::watch;

use super::Control;
use crate::log;

/// How long [`Control::remove`] waits after a failed attempt to copy the files.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl Control {
    /// Removes another control node from the cluster, such as one that has failed permanently, so that it no
    /// longer counts toward the majority. If it is still running, it stops, and it may rejoin after a
    /// restart. A node that has left gracefully does not need to be removed, unless it is a voter of a
    /// [strict](crate::ControlBuilder::strict_state) cluster. Removing such a voter needs a quorum.
    ///
    /// A running node is removed only once the other control nodes have its files of batches. While they cannot
    /// store those, for example because their disks are full, this method logs the reason and keeps trying. Drop
    /// the future to give up. A node that is down is removed at once, and files that only it had are lost.
    ///
    /// # Errors
    /// Returns [`RemoveFailed`] if the node was not removed. Nothing has changed in that case, except that a voter
    /// may lose its vote if the leader failed during the call.
    pub async fn remove(&self, control: impl Borrow<NodeId>) -> Result<(), RemoveFailed> {
        let node = control.borrow().clone();
        loop {
            self.check_removal(&node)?;
            match self.node.hand_over(&node).await {
                Ok(_reservations) => return self.node.control().remove(&node).await,
                Err(error) => {
                    log::warn!(%node, %error, "cannot remove a control node until other nodes have its files")
                }
            }
            self.records().timeout(RETRY_INTERVAL, pending::<()>()).await;
        }
    }

    /// Checks for the refusals that would follow the copying of a node's files, which may take hours.
    pub(crate) fn check_removal(&self, node: &NodeId) -> Result<(), RemoveFailed> {
        let views = self.cluster();
        views.has_changed().map_err(|_| Stopped)?;

        let view = watch::Receiver::borrow(&views).clone();
        if view.local.node == *node {
            return Err(RemoveError::Own.into());
        }
        if view.is_alive(node) && !view.majority {
            return Err(RemoveError::Minority.into());
        }
        Ok(())
    }
}
