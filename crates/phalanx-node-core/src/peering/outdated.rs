//! Keeps control nodes out of a cluster that uses a feature or the services, if they lack those.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::release::{Feature, Release};
use phalanx_base::{Boot, Generation, NodeId, Role, Spawn};
use phalanx_consensus::StateMode;
use phalanx_transport::{CloseReason, Link};
use tokio::time::sleep;

use super::node::Node;
use crate::link::certificate::CERTIFICATE_INVALID;
use crate::link::release::peer_release;
use crate::shared::releases::{Capabilities, MemberRelease};

/// How long a refused link stays open and unused. A released node shows the reason only if it has begun to use the link.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

fn advice(node: &NodeId, release: Release, feature: &Feature) -> String {
    format!(
        "the control node {node} has version {release}, and the cluster uses {feature}; start {node} with version {} or \
         later",
        feature.since()
    )
}

/// How often a node without services checks whether the cluster state has work for them, while that state changes.
const WORK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The close code for a control node that is refused because it has no services. The detail text says what to do.
pub(super) const NEEDS_SERVICES: u16 = 8;

fn services_advice(node: &NodeId) -> String {
    format!(
        "the control node {node} was built without services, and the cluster has batches, schedules, jobs or data sets; \
         build {node} with the crate `phalanx` instead of `phalanx-core`"
    )
}

fn peer_capabilities(link: &Link) -> Capabilities {
    Capabilities { release: peer_release(link), has_services: !link.introduction().lacks_services }
}

/// Returns why the control node `peer` cannot join a live `member`, if one has no services and the other is too old to know
/// that. The old one would accept work that the ring then gives to the other.
fn mismatch(peer: &NodeId, capabilities: Capabilities, member: &MemberRelease) -> Option<String> {
    if !member.is_alive || member.node == *peer {
        return None;
    }

    let (lacking, old) = if !capabilities.has_services && member.release? < Release::V0_1_16 {
        (peer, &member.node)
    } else if !member.has_services && capabilities.release < Release::V0_1_16 {
        (&member.node, peer)
    } else {
        return None;
    };
    Some(format!(
        "the control node {lacking} was built without services, which needs version 0.1.16 or later on all control nodes; \
         upgrade {old}"
    ))
}

/// Released nodes show the text of this close code as a notice, and back off.
fn refusal(detail: String) -> CloseReason {
    CloseReason::Application { code: CERTIFICATE_INVALID, detail }
}

impl Node {
    /// Returns why this control node refuses the control node at the other end of `link`, if one of them is too old.
    pub(super) fn release_refusal(&self, link: &Link) -> Option<CloseReason> {
        let control = self.control.as_ref()?;
        if link.peer().role != Role::Control {
            return None;
        }

        let peer = &link.peer().boot.node;
        let capabilities = peer_capabilities(link);
        let release = capabilities.release;
        if release < Release::V0_1_13 {
            return Some(refusal(
                "control nodes before 0.1.13 cannot join this cluster; upgrade this node".to_owned(),
            ));
        }
        if let Some(feature) = control.releases.newest_in_use().filter(|feature| !feature.is_in(release)) {
            return Some(refusal(advice(peer, release, &feature)));
        }

        let detail =
            control.releases.members().iter().find_map(|member| mismatch(peer, capabilities, member))?;
        let code = if capabilities.has_services { CERTIFICATE_INVALID } else { NEEDS_SERVICES };
        Some(CloseReason::Application { code, detail })
    }

    /// Notes the capabilities of the control node at the other end of a new link, and refuses the link if one of the two
    /// nodes is too old. Returns whether the link may be used.
    pub(super) fn admit_release(self: &Arc<Self>, link: &Link) -> bool {
        let is_first_link = self.control().releases.note(&link.peer().boot, peer_capabilities(link));
        let Some(reason) = self.release_refusal(link) else { return true };
        if is_first_link {
            tracing::warn!(peer = %link.peer().boot, "refused a control node because of a version: {reason}");
        }

        // An older cluster does not know that it must refuse this node.
        let came_second = self.boot.generation > link.peer().boot.generation;
        if came_second && let CloseReason::Application { detail, .. } = &reason {
            self.stop_if_newcomer_without_services(detail);
        }

        self.refuse_control_node(link, reason);
        false
    }

    /// Refuses the link to a control node without services if the cluster has work for them. Returns whether the link may
    /// be used.
    pub(super) async fn admit_without_services(self: &Arc<Self>, link: &Link) -> bool {
        let peer = &link.peer().boot.node;
        match self.control().releases.admit_without_services(peer).await {
            Ok(true) => return true,
            Ok(false) => {
                let detail = services_advice(peer);
                tracing::warn!("refused a control node: {detail}");
                self.refuse_control_node(link, CloseReason::Application { code: NEEDS_SERVICES, detail });
            }
            Err(error) => {
                tracing::debug!(%peer, %error, "cannot check the cluster state for work; the peer will dial again");
                link.close(CloseReason::Dropped);
            }
        }
        false
    }

    /// Stops this node if it has no services, and cannot join a cluster for that `reason`. It would otherwise keep the workers
    /// that reach it first. Nodes that share a cluster state keep running, so that a stray peer cannot stop a cluster.
    pub(super) fn stop_if_newcomer_without_services(&self, reason: &str) {
        let Some(control) = self.control.as_ref().filter(|control| !control.releases.has_services()) else {
            return;
        };

        let has_state = control.state.local_status().mode != StateMode::Unformed;
        let has_peers = control.releases.members().iter().any(|it| it.is_alive && it.node != self.boot.node);
        if !(has_state && has_peers) {
            tracing::error!("stopping: {reason}");
            self.end();
        }
    }

    /// Shuts this node down as soon as the cluster state holds work for the services, which it lacks. That happens
    /// after a rollback, a restore or a merge.
    pub(crate) async fn stop_if_services_are_needed(self: Arc<Self>) {
        let control = self.control();
        let has_work = async || control.releases.has_service_work().await;
        let mut changes = control.state.key_changes();

        loop {
            match has_work().await {
                Ok(false) => changes.changed().await,
                // The work may have been removed while this node was down.
                Ok(true) if control.records.catch_up().await.is_ok() && has_work().await == Ok(true) => break,
                Ok(true) | Err(_) => {}
            }

            sleep(WORK_CHECK_INTERVAL).await;
            changes.drain(|_| {});
        }

        // This node may have become a voter, and must hand over its vote as well as its workers.
        tracing::error!("stopping: {}", services_advice(&self.boot.node));
        self.shutdown().await;
    }

    fn refuse_control_node(self: &Arc<Self>, link: &Link, reason: CloseReason) {
        let release = peer_release(link);

        // The learner of a single-voter group would take over the state during the backoff that follows the reason.
        let may_take_over = self.control().state.local_status().mode == StateMode::SingleVoter;
        if may_take_over && release >= Release::V0_1_13 {
            self.dismiss(link);
        }

        // A dismissed node must dial to learn that, and each repetition of the reason would renew its backoff.
        if self.links.lock().is_stale(link) {
            return link.close(CloseReason::PresumedGone);
        }

        let node = self.clone();
        let link = link.clone();
        self.spawn.spawn(Box::pin(async move {
            sleep(REFUSAL_DELAY).await;
            let gets_reason = !link.is_closed();
            link.close(reason);

            if gets_reason && release >= Release::V0_1_13 {
                node.dismiss(&link);
            }
        }));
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
    fn dismiss(&self, link: &Link) {
        // A node without services knows its own close code, and decides by itself whether to stop.
        if link.introduction().lacks_services {
            return;
        }

        // A node that has started apart from an older cluster must not stop that cluster.
        let peer = &link.peer().boot;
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
