//! Starts a worker node, which finds its control node or waits for one to connect.

use std::sync::Arc;

use phalanx_base::{Role, Spawn};
use tokio::sync::watch;

use crate::link::news::EventSink;
use crate::peering::connectivity::ConnectivityReporter;
use crate::peering::dial::{WorkerDial, WorkerPeers};
use crate::peering::discovery::Discovery;
use crate::peering::node::Running;
use crate::setup::NodeContext;

impl NodeContext {
    /// Starts the node as a worker, with the services that were added so far.
    pub fn run_worker(self, events: EventSink) -> Arc<Running> {
        let (environment, store) = (&self.environment, self.store_writer.clone());
        let dial = WorkerDial::new(environment, store.clone());
        if self.follower.has_rejoined {
            dial.forget_owner();
        }
        let (connected, is_connected) = watch::channel(false);
        let (discovery, found) =
            Discovery::new(self.strategies.clone(), self.discover_context(), is_connected);
        let reporter =
            ConnectivityReporter::new(Role::Worker, self.notices.clone(), environment.wall_clock.clone());
        let peers = WorkerPeers::new(found, connected, environment, store, dial.dials(), reporter);
        let (node, _) = self.into_node(
            #[cfg(feature = "control")]
            None,
            Some(dial.clone()),
            peers.view(),
            events,
        );
        dial.set_node(&node);
        node.spawn.spawn(Box::pin(node.0.clone().accept_links()));
        node.start_meter();
        node.spawn.spawn(Box::pin(discovery.run()));
        node.spawn.spawn(Box::pin(peers.feed(node.worker.clone(), node.follower.clone())));
        node
    }
}
