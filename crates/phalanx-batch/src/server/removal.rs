//! Keeps the files of batches safe when a control node is removed.
//!
//! | the node | outcome |
//! |---|---|
//! | runs | its files are copied first, and the removal fails if they cannot be |
//! | dies while its files are copied | the removal fails, unless an audit finds every file on other nodes |
//! | is down | it is removed at once; the other nodes then restore the copies, and an audit names what is lost |

use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use phalanx_base::{NodeId, Spawn};
use phalanx_consensus::internal::Consensus;
use phalanx_node::internal::{ControlContext, Releases};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

use super::executor::on_executor;
use crate::catalog::Catalog;
use crate::model::error::BatchError;
use crate::model::removal::{CopyProgress, FileLosses, Handover};
use crate::store::Files;

/// The steps of a removal that concern files. Its futures run on any executor. Cheap to clone.
#[derive(Clone)]
pub struct Removals {
    catalog: Catalog,
    files: Files,
    state: Consensus,
    releases: Releases,
    spawn: Arc<dyn Spawn>,
    /// Serializes the last step of concurrent removals, so that none counts on a node that another one removes.
    turn: Arc<Mutex<()>>,
}

phalanx_base::opaque_debug!(Removals);

impl Removals {
    pub(super) fn new(cx: &ControlContext, catalog: Catalog, files: Files) -> Self {
        Self {
            catalog,
            files,
            state: cx.control.state.clone(),
            releases: cx.control.releases.clone(),
            spawn: cx.node.spawn.clone(),
            turn: Arc::default(),
        }
    }

    /// Copies the files of another control node to the remaining ones. Remove the node before dropping the guard.
    ///
    /// # Errors
    /// Fails if the node may still have the only copy of a file.
    pub fn hand_over(
        &self,
        node: NodeId,
        progress: watch::Sender<CopyProgress>,
    ) -> BoxFuture<'static, Result<(Handover, OwnedMutexGuard<()>), BatchError>> {
        let this = self.clone();
        let work = async move {
            loop {
                let live_before = this.files.live_nodes();
                let handover = this.evacuate(&node, &progress).await?;

                // A node that has gone meanwhile may have had the new copies.
                let turn = this.turn.clone().lock_owned().await;
                let live_now = this.files.live_nodes();
                if live_before.iter().all(|other| *other == node || live_now.contains(other)) {
                    return Ok((handover, turn));
                }
            }
        };
        on_executor(&*self.spawn, work).boxed()
    }

    async fn evacuate(
        &self,
        node: &NodeId,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<Handover, BatchError> {
        // A node without services has no files, and would refuse the request for them.
        if self.releases.without_services().borrow().contains(node) {
            return Ok(Handover::Complete);
        }

        let is_alive = || self.files.live_nodes().contains(node);
        if is_alive() {
            match self.copy_files_and_state(node, progress).await {
                Ok(()) => return Ok(Handover::Complete),
                Err(error) if is_alive() => return Err(error),
                Err(_) => {}
            }
        }

        // An operator who removes a running node has not accepted the loss of its files.
        let has_responded = progress.borrow().total_bytes > 0;
        if has_responded && self.catalog.find_losses().await != Ok(FileLosses::default()) {
            return Err(BatchError::unavailable(format_args!(
                "{node} went down before its files were copied; start it again"
            )));
        }
        Ok(Handover::NodeIsDown)
    }

    async fn copy_files_and_state(
        &self,
        node: &NodeId,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<(), BatchError> {
        tracing::info!(%node, "copying the files of a control node, in order to remove it");
        self.files.evacuation(node, progress).copy_from(std::slice::from_ref(node)).await?;

        // Small results are in the cluster state, and a leader may be the only node that has all of it.
        if self.state.local_status().leader.as_ref() == Some(node) {
            self.catalog.catch_up().await?;
        }
        Ok(())
    }

    /// Replaces the copies that a removed node has not handed over, from those on the live nodes.
    ///
    /// # Errors
    /// Fails if some files still have too few copies.
    pub fn restore_copies(
        &self,
        removed: NodeId,
        progress: watch::Sender<CopyProgress>,
    ) -> BoxFuture<'static, Result<(), BatchError>> {
        let files = self.files.clone();
        let work = async move { files.evacuation(&removed, &progress).copy_from(&files.live_nodes()).await };
        on_executor(&*self.spawn, work).boxed()
    }

    /// Checks that the cluster has every file to which its state refers.
    ///
    /// # Errors
    /// Fails without a quorum.
    pub fn find_losses(&self) -> BoxFuture<'static, Result<FileLosses, BatchError>> {
        let catalog = self.catalog.clone();
        on_executor(&*self.spawn, async move { catalog.find_losses().await }).boxed()
    }
}
