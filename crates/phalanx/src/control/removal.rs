//! Removes another control node, after the remaining ones have taken over its files.

use std::borrow::Borrow;
use std::future::pending;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_batch::BatchError;
use phalanx_batch::internal::{BatchService, CopyProgress, Handover, Removals};
use phalanx_membership::RemoveError;
use phalanx_membership::driver::{RemoveFailed, Stopped};
use tokio::sync::watch;

use super::Control;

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
        let progress = watch::Sender::default();
        while let Err(error) = self.try_remove(&node, &progress).await? {
            tracing::warn!(%node, %error, "cannot remove a control node until other nodes have its files");
            self.records().timeout(RETRY_INTERVAL, pending::<()>()).await;
        }
        Ok(())
    }

    /// Makes one attempt of [`remove`](Self::remove). The inner error is the reason why the files are not safe yet.
    #[doc(hidden)]
    pub async fn try_remove(
        &self,
        node: &NodeId,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<Result<Handover, BatchError>, RemoveFailed> {
        // Copying may take hours, so first check for the refusals that would follow it.
        let views = self.cluster();
        views.has_changed().map_err(|_| Stopped)?;
        let view = watch::Receiver::borrow(&views).clone();
        if view.local.node == *node {
            return Err(RemoveError::Own.into());
        }
        if view.is_alive(node) && !view.majority {
            return Err(RemoveError::Minority.into());
        }

        let (handover, _turn) = match self.removals().hand_over(node.clone(), progress.clone()).await {
            Ok(done) => done,
            Err(error) => return Ok(Err(error)),
        };
        self.node.control().remove(node).await?;
        Ok(Ok(handover))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn removals(&self) -> &Removals {
        self.node.service::<BatchService>().removals()
    }
}
