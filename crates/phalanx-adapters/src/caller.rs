//! The calling end of the job layer, for workers that connect to it directly.

use std::net::SocketAddr;
use std::sync::Arc;

use phalanx_base::{AddressList, NodeId, NodeIdError, Role, RosterVersion};
use phalanx_jobs::{
    Acting, Config, ControlConfig, ControlService, EventHandlers, NoDirectory, Owners, WorkerHandle,
};
use phalanx_transport::{CloseReason, Link, LinkLost};

use crate::carrier::carrier;
use crate::node::{Node, Running};
use crate::settings::{Settings, StartError};

/// A node that sends requests and tasks to the [`Worker`](crate::Worker)s that connect to it. It stops when it is dropped.
pub struct Caller {
    running: Running,
    service: ControlService,
}

phalanx_base::opaque_debug!(Caller);

impl Caller {
    /// Starts a caller that drops the events of tasks. It dials no seed.
    ///
    /// # Errors
    /// Returns [`StartError`] if a setting is invalid, or the socket cannot be bound.
    pub fn start(settings: Settings) -> Result<Self, StartError> {
        Self::with_handlers(settings, EventHandlers::default())
    }

    /// Starts a caller that passes the events of tasks to `handlers`.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub fn with_handlers(settings: Settings, handlers: EventHandlers) -> Result<Self, StartError> {
        let running = Running::bind(settings, Role::Control)?;
        let node = running.0.clone();
        let service = ControlService::start(ControlConfig {
            boot: node.boot.clone(),
            config: Config::default(),
            shards: 1,
            handlers,
            owners: Arc::new(SoleOwner(node.boot.node.clone())),
            directory: Arc::new(NoDirectory),
            spawn: node.tasks.clone(),
        });

        node.spawn(accept_links(node.clone(), service.clone()));
        Ok(Self { running, service })
    }

    /// Returns the address that the socket is bound to.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.running.0.endpoint.local_addr()
    }

    /// Waits until the worker `name` is connected, and returns its handle. The handle stays valid when the worker reconnects
    /// or restarts. Bound the wait with a timeout. Cancellation safe.
    ///
    /// # Errors
    /// Returns [`NodeIdError`] if no worker can have that name.
    pub async fn worker(&self, name: &str) -> Result<WorkerHandle, NodeIdError> {
        let name = NodeId::new(name)?;
        let mut changes = self.service.subscribe();
        while self.service.hosted(&name).await.is_none() {
            // Missed changes count as a change. The channel stays open while this value holds the service.
            let _ = changes.recv().await;
        }
        Ok(self.service.worker(name))
    }

    /// Returns the service of `phalanx-jobs`, which also lists the workers and their tasks.
    #[must_use]
    pub fn service(&self) -> &ControlService {
        &self.service
    }

    /// Closes the links, and waits until the workers know that. Their tasks go on, and they dial again.
    pub async fn shutdown(self) {
        self.running.close().await;
    }
}

async fn accept_links(node: Arc<Node>, service: ControlService) {
    while let Some(link) = node.endpoint.accept().await {
        if link.peer().role != Role::Worker {
            node.refuse(
                &link,
                format!("{} is a caller, and only a worker can have it as a seed", node.boot.node),
            );
        } else if node.adopt(&link) {
            node.spawn(serve(link, service.clone()));
        }
    }
}

async fn serve(link: Link, service: ControlService) {
    let carrier = carrier(link.clone());
    service.link_up(carrier.clone()).await;

    let has_left = link.closed().await == LinkLost::ClosedByPeer(CloseReason::Shutdown);
    service.link_lost(&link.peer().boot.node, carrier.id(), has_left).await;
}

/// The view of a control node that is alone, and so owns every worker.
struct SoleOwner(NodeId);

impl Owners for SoleOwner {
    fn acting(&self, _: &NodeId) -> Option<Acting> {
        Some(Acting { node: self.0.clone(), addresses: AddressList::default(), standbys: Vec::new() })
    }

    fn is_me(&self, control: &NodeId) -> bool {
        *control == self.0
    }

    fn is_down(&self, control: &NodeId) -> bool {
        *control != self.0
    }

    fn controls(&self) -> Vec<NodeId> {
        vec![self.0.clone()]
    }

    fn roster(&self) -> RosterVersion {
        RosterVersion(1)
    }
}
