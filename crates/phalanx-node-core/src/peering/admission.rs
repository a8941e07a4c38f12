//! Admits a new link after checking that no other live node has its peer's name.
//!
//! The current holder of the name is probed, over its link to this node or through the control node that
//! hosts it. If the holder responds, the newcomer is refused and learns where the holder is. Otherwise the
//! holder is either the newcomer's own process from before a restart or is cut off, and it loses the name.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_base::{Boot, NodeId, Role};
#[cfg(feature = "control")]
use phalanx_consensus::internal::Obstacle;
use phalanx_jobs::{CallOptions, Spawn as _};
use phalanx_transport::{CloseReason, Link, LinkLost};
use tokio::time::{Instant, sleep, timeout};

use super::follower::OTHER_HISTORY;
use super::node::Node;
use crate::link::certificate::CERTIFICATE_INVALID;
use crate::link::links::{Admission, CONFLICT_PROBE_TIMEOUT, retire};

/// The close code for a peer that has another node's name. The detail text gives the locations of both.
const NAME_CONFLICT: u16 = 3;

/// A link that has stayed open for this long counts as admitted by the peer. If the peer refuses a link, it
/// does so sooner.
const ADMITTED_AFTER: Duration = Duration::from_secs(6);

/// The entry of a link in the registry of certificates, which is removed when this is dropped.
type Registration = Option<Box<dyn Send + Sync>>;

impl Node {
    /// Adopts a worker's link once the control node has accepted its anchor.
    ///
    /// # Errors
    /// Returns the reason why the link has ended, if the worker should try another control node first.
    pub(crate) async fn follow(self: Arc<Self>, link: Link) -> Result<(), LinkLost> {
        if let Some((reports, _)) = self.follower.subscribe(&link).await {
            self.spawn.spawn(Box::pin(reports.follow()));
        }
        let Some(lost) = link.close_reason() else {
            self.adopt(link);
            return Ok(());
        };
        self.links.counts().note_lost(&lost);
        self.note_refusal(&link, &lost);
        match lost {
            LinkLost::ClosedByPeer(
                CloseReason::Duplicate | CloseReason::Application { code: NAME_CONFLICT, .. },
            ) => Ok(()),
            // All control nodes of one history agree about a certificate.
            LinkLost::ClosedByPeer(CloseReason::Application { code: CERTIFICATE_INVALID, .. })
                if !self.follower.is_anchored() =>
            {
                Ok(())
            }
            lost => Err(lost),
        }
    }

    /// Starts serving a new link. The link is closed instead if a preferred link to the same peer already
    /// exists, or if another node already uses the peer's name.
    pub(crate) fn adopt(self: Arc<Self>, link: Link) {
        #[cfg(feature = "control")]
        if self.is_control() {
            return self.check_credential(link);
        }

        // The handshake never admits an operator to a worker.
        if link.peer().role == Role::Operator {
            return link.close(CloseReason::Violation);
        }
        self.check_name(link, None);
    }

    /// The first step of a control node's admission.
    #[cfg(feature = "control")]
    fn check_credential(self: Arc<Self>, link: Link) {
        let control = self.control();
        if (link.peer().role == Role::Worker || link.passport().is_some())
            && control.state.status_changes().borrow().obstacle == Some(Obstacle::NoState)
        {
            let detail = "this control node has no cluster state yet; run `phalanx doctor` there".to_owned();
            return link.close(CloseReason::Application { code: OTHER_HISTORY, detail });
        }

        // A node that has never caught up may not know that the peer's certificate is revoked.
        if link.passport().is_some() && !control.registry.is_known() {
            return self.spawn.clone().spawn(Box::pin(async move {
                if self.control().registry.hold(&link).await {
                    self.adopt(link);
                }
            }));
        }

        match link.peer().role {
            Role::Operator => self.serve_operator(link),
            Role::Control if !self.admit_release(&link) => {}
            Role::Control if link.introduction().lacks_services => {
                self.spawn.clone().spawn(Box::pin(async move {
                    if self.admit_without_services(&link).await {
                        self.register(link);
                    }
                }))
            }
            Role::Control | Role::Worker => self.register(link),
        }
    }

    /// Checks the certificate before the name, so that an unauthorized worker cannot disturb the name's holder.
    #[cfg(feature = "control")]
    fn register(self: Arc<Self>, link: Link) {
        match self.control().registry.admit(&link) {
            Ok(registration) => self.check_name(link, Some(Box::new(registration))),
            Err(why) => tracing::warn!(peer = %link.peer().boot, why, "refused a worker"),
        }
    }

    fn check_name(self: Arc<Self>, link: Link, registration: Registration) {
        let is_open = matches!(self.links.lock().admission(Instant::now(), &link), Admission::Open);
        if is_open && self.other_host(&link).is_none() {
            return self.accept_link(link, registration);
        }

        let spawn = self.spawn.clone();
        spawn.spawn(Box::pin(async move { self.resolve_name_conflict(link, registration).await }));
    }

    fn accept_link(self: Arc<Self>, link: Link, registration: Registration) {
        // Only control nodes close links to stale boots. A worker accepts any boot that responds to its dial,
        // because control nodes never dial it and it would otherwise not reconnect.
        if self.is_control() && self.links.lock().is_stale(&link) {
            tracing::debug!(peer = %link.peer().boot, "closing a link to an outdated process of this peer; it will learn of the newer process \
                 when it redials");
            return link.close(CloseReason::PresumedGone);
        }
        let inserted = self.links.lock().insert(link.clone());
        match inserted {
            Ok(None) => {}
            Ok(Some(replaced)) => self.spawn.spawn(Box::pin(retire(replaced, link.peer().boot.clone()))),
            Err(refused) => return refused.close(CloseReason::Duplicate),
        }
        // A feature may have come into use while the name of this peer was probed.
        #[cfg(feature = "control")]
        self.close_if_outdated(&link);

        let spawn = self.spawn.clone();
        spawn.spawn(Box::pin(async move {
            self.run_link(link).await;
            drop(registration);
        }));
    }

    async fn resolve_name_conflict(self: Arc<Self>, link: Link, registration: Registration) {
        let newcomer = describe_remote(link.remote());
        let mut is_gone_elsewhere = false;
        loop {
            let admission = self.links.lock().admission(Instant::now(), &link);
            let details = match admission {
                Admission::Open => match self.other_host(&link).filter(|_| !is_gone_elsewhere) {
                    Some(host) if self.has_live_holder(&link.peer().boot).await => {
                        format!("the one hosted by {host} keeps the name, the one at {newcomer} is refused")
                    }
                    Some(_) => {
                        // Check again: the holder may have moved here meanwhile, for example if its control
                        // node just died.
                        is_gone_elsewhere = true;
                        continue;
                    }
                    None => return self.accept_link(link, registration),
                },
                Admission::Probe(holder, probe_timeout) => {
                    if !holder.answers(probe_timeout).await {
                        tracing::debug!(peer = %holder.peer().boot, "the process that holds a node name did not respond to a probe; another \
                             process with that name replaces it");
                        holder.close(CloseReason::PresumedGone);
                        continue;
                    }
                    format!(
                        "the one at {} keeps the name, the one at {newcomer} is refused",
                        describe_remote(holder.remote())
                    )
                }
                Admission::Blocked => {
                    let details = format!(
                        "the one that just disconnected may return, so the one at {newcomer} is refused"
                    );
                    return link.close(CloseReason::Application { code: NAME_CONFLICT, detail: details });
                }
                Admission::Myself => {
                    let seen_at = link.introduction().seen_at.unwrap_or(self.endpoint.local_addr());
                    format!("one is at {seen_at}, the other at {newcomer}")
                }
            };
            return self.refuse(&link, details);
        }
    }

    /// Closes a link whose peer has the name of a live node, and broadcasts the conflict.
    fn refuse(&self, link: &Link, details: String) {
        let refused = &link.peer().boot;
        self.links.lock().block(Instant::now(), refused);
        self.name_conflicts.note(&refused.node, &details);
        if self.is_control()
            && let Some(news) = self.name_conflicts.news(refused)
            && let Err(error) = self.news.publish(&news, details.clone().into())
        {
            tracing::debug!(%error, "cannot broadcast a name conflict");
        }
        link.close(CloseReason::Application { code: NAME_CONFLICT, detail: details });
    }

    /// If the peer is a worker, checks the location records for a different worker process with the same
    /// name. Returns the other control node that hosts that process, if there is one.
    #[cfg(feature = "control")]
    fn other_host(&self, link: &Link) -> Option<NodeId> {
        let (peer, introduction) = (link.peer(), link.introduction());
        if peer.role != Role::Worker || introduction.is_empty() {
            return None;
        }
        let (host, generation) = self.control.as_ref()?.locations.host_of(&peer.boot.node)?;
        let is_other = generation != peer.boot.generation && introduction.previous != Some(generation);
        (is_other && host != self.boot.node && self.links.lock().has(&host)).then_some(host)
    }

    /// Returns whether another live worker process already uses the newcomer's name, by calling the worker
    /// that is hosted under that name.
    ///
    /// A response from the newcomer itself does not count. That can happen if the newcomer dialled two
    /// control nodes, and the other node's location record has not arrived yet.
    #[cfg(feature = "control")]
    async fn has_live_holder(&self, newcomer: &Boot) -> bool {
        let Some(control) = &self.control else { return false };
        let options = CallOptions {
            deadline: CONFLICT_PROBE_TIMEOUT,
            patience: Duration::ZERO,
            ..CallOptions::default()
        };
        let worker = control.service.worker(newcomer.node.clone()).with(options);
        let answer = timeout(CONFLICT_PROBE_TIMEOUT, worker.info()).await;
        answer.is_ok_and(|info| info.is_ok_and(|info| info.boot != *newcomer))
    }

    /// Handles a new link to a control node. If this node was refused earlier because of a name conflict, it
    /// considers itself admitted once the link has stayed open for [`ADMITTED_AFTER`].
    pub(crate) fn confirm_admission(&self, link: &Link) {
        if link.peer().role != Role::Control || !self.name_conflicts.is_refused() {
            return;
        }
        let (link, conflicts) = (link.clone(), self.name_conflicts.clone());
        self.spawn.spawn(Box::pin(async move {
            sleep(ADMITTED_AFTER).await;
            if !link.is_closed() {
                conflicts.handle_admitted();
            }
        }));
    }

    /// Handles a lost link that a control node closed because it refuses this node. Ignores other losses.
    pub(crate) fn note_refusal(&self, link: &Link, lost: &LinkLost) {
        let LinkLost::ClosedByPeer(CloseReason::Application { code, detail }) = lost else { return };
        match *code {
            _ if link.peer().role != Role::Control => {}
            NAME_CONFLICT => self.name_conflicts.handle_refused(detail),
            CERTIFICATE_INVALID => self.name_conflicts.handle_unauthorized(detail),
            #[cfg(feature = "control")]
            super::outdated::NEEDS_SERVICES => {
                self.name_conflicts.handle_unauthorized(detail);
                self.stop_if_newcomer_without_services(detail);
            }
            _ => {}
        }
    }
}

/// Only a control node knows of workers that are linked to other nodes.
#[cfg(not(feature = "control"))]
impl Node {
    fn other_host(&self, _: &Link) -> Option<NodeId> {
        None
    }

    async fn has_live_holder(&self, _: &Boot) -> bool {
        false
    }
}

fn describe_remote(remote: Option<SocketAddr>) -> String {
    remote.map_or_else(|| "an unknown address".to_owned(), |remote| remote.to_string())
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Generation, NodeStatus};
    use phalanx_discovery::StaticPeers;
    use test_kit::until;

    use super::*;
    use crate::testing::{control, secret, setup, wait_for, worker};
    use crate::{Environment, SystemWallClock, WallClock};

    /// A clock that is 12 hours ahead.
    struct Ahead;

    impl WallClock for Ahead {
        fn unix_ms(&self) -> u64 {
            SystemWallClock.unix_ms() + 12 * 60 * 60 * 1_000
        }
    }

    /// The timeout for each step of a test, generous enough for a busy machine.
    const TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test(flavor = "multi_thread")]
    async fn hosted_worker_does_not_conflict_with_itself() {
        let secret = secret();
        let control = control(setup(&secret, "c")).await;
        let mut setup = setup(secret.worker_credential(), "w");
        setup.discover(StaticPeers::new([control.endpoint.local_addr()]));
        let worker = worker(setup).await;
        let other_boot = Boot { node: worker.boot.node.clone(), generation: Generation::from_u64(1) };
        until("the worker holds its name", async || control.has_live_holder(&other_boot).await).await;
        assert!(!control.has_live_holder(&worker.boot).await);
        worker.shutdown().await;
        control.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn worker_reconnects_to_a_control_node_whose_generation_went_back() {
        let secret = secret();
        let start = async |listen: SocketAddr, environment| {
            let mut setup = setup(&secret, "c");
            (setup.listen, setup.environment) =
                (crate::setup::ListenAddress::Given(listen.to_string()), Some(environment));
            control(setup).await
        };
        let ahead = Environment { wall_clock: Arc::new(Ahead), ..Environment::real().unwrap() };
        let control = start("127.0.0.1:0".parse().unwrap(), ahead).await;
        let address = control.endpoint.local_addr();
        let mut setup = setup(secret.worker_credential(), "w");
        setup.discover(StaticPeers::new([address]));
        let worker = worker(setup).await;
        timeout(TIMEOUT, wait_for(&worker, NodeStatus::Ready)).await.expect("the worker finds an owner");
        let responds = async |control: &Node| {
            control.control().service.worker(worker.boot.node.clone()).info().await.is_ok()
        };
        until("the worker answers a call", async || responds(&control).await).await;
        let earlier = control.boot.generation;
        control.shutdown().await;
        timeout(TIMEOUT, wait_for(&worker, NodeStatus::Connecting))
            .await
            .expect("the worker loses its owner");
        let control = start(address, Environment::real().unwrap()).await;
        assert!(
            control.boot.generation < earlier,
            "the restarted node has a correct clock and no stored generation"
        );
        timeout(TIMEOUT, wait_for(&worker, NodeStatus::Ready)).await.expect("the worker reconnects");
        until("the worker answers the new process", async || responds(&control).await).await;
        assert_eq!(phalanx_transport::Admit::admit(&worker.links, &control.boot, Role::Control), Ok(()));
        worker.shutdown().await;
        control.shutdown().await;
    }
}
