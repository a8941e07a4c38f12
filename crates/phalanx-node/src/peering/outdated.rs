//! Keeps control nodes out of a cluster that uses a feature which they lack.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::release::{Feature, Release};
use phalanx_base::{Boot, Generation, NodeId, Role, Spawn};
use phalanx_consensus::StateMode;
use phalanx_transport::{CloseReason, Link};
use tokio::time::sleep;

use super::node::Node;
use crate::link::release::peer_release;
use crate::shared::certificates::CERTIFICATE_INVALID;

/// How long a refused link stays open and unused. A released node shows the reason only if it has begun to use the link.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

fn advice(node: &NodeId, release: Release, feature: &Feature) -> String {
    format!(
        "the control node {node} has version {release}, and the cluster uses {feature}; start {node} with version {} or \
         later",
        feature.since()
    )
}

impl Node {
    /// Returns why this control node refuses the control node at the other end of `link`, if its release is too old.
    pub(super) fn release_refusal(&self, link: &Link) -> Option<CloseReason> {
        let control = self.control.as_ref()?;
        if link.peer().role != Role::Control {
            return None;
        }

        let release = peer_release(link);
        let detail = if release < Release::V0_1_13 {
            "control nodes before 0.1.13 cannot join this cluster; upgrade this node".to_owned()
        } else {
            let feature = control.releases.newest_in_use().filter(|feature| !feature.is_in(release))?;
            advice(&link.peer().boot.node, release, &feature)
        };

        // Released nodes show the text of this code as a notice, and back off.
        Some(CloseReason::Application { code: CERTIFICATE_INVALID, detail })
    }

    /// Notes the release of the control node at the other end of a new link, and refuses the link if that release is too
    /// old. Returns whether the link may be used.
    pub(super) fn admit_release(self: &Arc<Self>, link: &Link) -> bool {
        let release = peer_release(link);
        let is_first_link = self.control().releases.note(&link.peer().boot, release);
        let Some(reason) = self.release_refusal(link) else { return true };
        if is_first_link {
            tracing::warn!(peer = %link.peer().boot, "refused a control node that is too old: {reason}");
        }

        // The learner of a single-voter group would take over the state during the backoff that follows the reason.
        let may_take_over = self.control().state.local_status().mode == StateMode::SingleVoter;
        if may_take_over && release >= Release::V0_1_13 {
            self.dismiss(&link.peer().boot);
        }

        // A dismissed node must dial to learn that, and each repetition of the reason would renew its backoff.
        if self.links.lock().is_stale(link) {
            link.close(CloseReason::PresumedGone);
            return false;
        }

        let node = self.clone();
        let link = link.clone();
        self.spawn.spawn(Box::pin(async move {
            sleep(REFUSAL_DELAY).await;
            let gets_reason = !link.is_closed();
            link.close(reason);

            if gets_reason && release >= Release::V0_1_13 {
                node.dismiss(&link.peer().boot);
            }
        }));
        false
    }

    /// Closes a link that has been admitted, if its peer lacks a feature that has come into use since.
    pub(super) fn close_if_outdated(&self, link: &Link) {
        if let Some(reason) = self.release_refusal(link) {
            link.close(reason);
        }
    }

    /// Makes a refused node stop at its next dial. It would otherwise act as one side of a partition, and keep the workers
    /// that reach it first.
    ///
    /// Released nodes stop only if a peer knows a later generation of them, so this node pretends to know one. A restarted
    /// process has a later generation still.
    fn dismiss(&self, peer: &Boot) {
        // A node that has started apart from an older cluster must not stop that cluster.
        let view = self.control().membership.view().borrow().clone();
        if !view.majority || !view.roster.entries().iter().any(|entry| entry.node == peer.node) {
            return;
        }

        let generation = Generation::from_u64(peer.generation.as_u64().saturating_add(1));
        self.links.lock().remember(&Boot { node: peer.node.clone(), generation }, Role::Control);
    }

    /// Closes the links to the control nodes that lack a feature when it comes into use. Stops this node if it lacks the
    /// feature itself, as after a rollback.
    pub(crate) async fn enforce_features(self: Arc<Self>) {
        let control = self.control();
        let mut changes = control.records.changes();
        let mut enforced = None;

        loop {
            let newest = control.releases.newest_in_use();
            if let Some(feature) = &newest
                && newest != enforced
            {
                if !feature.is_in(control.releases.own()) {
                    tracing::error!("stopping: {}", advice(&self.boot.node, control.releases.own(), feature));
                    return self.end();
                }

                let links: Vec<Link> = self.links.lock().iter().cloned().collect();
                for link in &links {
                    self.close_if_outdated(link);
                }
            }
            enforced = newest;

            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}
