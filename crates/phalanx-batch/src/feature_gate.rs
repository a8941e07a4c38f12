//! Decides whether the cluster's control nodes are new enough for a [`Feature`].

use std::sync::Arc;
use std::time::Duration;

use phalanx_consensus::Transaction;
use phalanx_consensus::internal::Consensus;
use phalanx_jobs::ControlService;
use phalanx_membership::ClusterView;
use phalanx_node::internal::{ControlContext, Records};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::compat::committed_release;
use crate::error::{BatchError, BatchErrorKind};
use crate::feature::Feature;

/// How long a new cluster may take to commit its minimum release, and the interval between the checks for that.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A key of the cluster state that never has a value, because no batch has an empty name.
const UNUSED_KEY: &str = "batch-name/";

/// A control node's view of the releases in its cluster. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FeatureGate {
    service: ControlService,
    view: watch::Receiver<Arc<ClusterView>>,
    state: Consensus,
    records: Records,
}

impl FeatureGate {
    pub(crate) fn new(cx: &ControlContext) -> Self {
        Self {
            service: cx.control.service.clone(),
            view: cx.control.membership.view(),
            state: cx.control.state.clone(),
            records: cx.control.records.clone(),
        }
    }

    /// Returns whether the cluster state records that all present and future control nodes have the feature.
    pub(crate) fn is_committed(&self, feature: Feature) -> bool {
        feature.is_in(committed_release(&self.state))
    }

    /// Fails unless the control nodes have the feature. Any of them may have to take over a batch.
    pub(crate) async fn require(&self, feature: Feature) -> Result<(), BatchError> {
        if self.is_committed(feature) {
            return Ok(());
        }

        Box::pin(self.check_live_nodes(feature)).await?;
        if feature.writes_new_format {
            Box::pin(self.wait_until_committed(feature)).await?;
        }
        Ok(())
    }

    async fn check_live_nodes(&self, feature: Feature) -> Result<(), BatchError> {
        let list = self.service.node_list().await;
        let view = self.view.borrow().clone();

        let mut controls = list.nodes.iter().filter(|node| view.member(&node.node).is_some());
        if let Some(old) = controls.find(|node| !feature.is_in(node.release)) {
            let message = format!(
                "the control node {} is too old for {feature}; upgrade it to version {} or later",
                old.node, feature.since
            );
            return Err(BatchError::new(BatchErrorKind::Unsupported, message));
        }

        match list.silent.iter().find(|node| view.is_alive(node)) {
            Some(node) => Err(BatchError::unavailable(format_args!(
                "the control node {node} does not respond, and may be too old for {feature}; see `phalanx status`"
            ))),
            None => Ok(()),
        }
    }

    async fn wait_until_committed(&self, feature: Feature) -> Result<(), BatchError> {
        // A new cluster creates its state at the first write.
        if self.state.group().is_none() {
            self.records.catch_up().await.map_err(BatchError::unavailable)?;
            self.state.commit(Transaction::new().delete(UNUSED_KEY)).await?;
        }

        let deadline = Instant::now() + COMMIT_TIMEOUT;
        while !self.is_committed(feature) {
            if Instant::now() >= deadline {
                let message = format!(
                    "every control node must run version {} or later for {feature}; start and upgrade all of them, or \
                     remove those that are gone",
                    feature.since
                );
                return Err(BatchError::new(BatchErrorKind::Unsupported, message));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
