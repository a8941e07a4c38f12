//! The interface through which the kernel calls the services that run on a node.

use std::any::{Any, type_name};
use std::future::ready;

use futures_util::future::BoxFuture;

use crate::metrics::{Definition, Families};
use crate::peering::node::Node;
use crate::runtime::shutdown::ShutdownStage;

/// A feature that runs on top of the kernel.
///
/// A service starts in a function that takes the node's context. There it declares its tables, classes and
/// streams, spawns its tasks, and passes its handle to [`NodeContext::add`](crate::setup::NodeContext::add).
/// The kernel calls the handle through this trait, and [`Node::service`] finds it by its type.
pub trait Service: Any + Send + Sync {
    /// Called once the node and its local worker exist, before the node has any link.
    fn attach(&self, _node: &Node) {}

    /// Returns the metric families that the service exports.
    fn metrics(&self) -> &'static [Definition] {
        &[]
    }

    /// Adds the current values of the service's metrics to `families`.
    fn collect<'a>(&'a self, _families: &'a mut Families) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    /// Runs one phase of a graceful shutdown. Within a phase, services stop one after another, in the reverse
    /// of their start order. A phase may run more than once. The kernel cancels the service's tasks after the
    /// last phase, and skips all phases if the node is dropped.
    fn stop(&self, _phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }
}

/// A phase of a node's graceful shutdown. The variants are in the order in which the phases begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopPhase {
    /// Move clients and their state to other nodes. This node's tasks have ended and its workers have moved,
    /// but it is still a member of the cluster.
    HandOver,
    /// Queue unsaved state for the node's store. A control node runs this before and after it leaves the
    /// cluster.
    Flush,
    /// Refuse further requests. The links close after this phase.
    Close,
}

/// The services of a node, in start order.
pub(crate) type Services = Vec<Box<dyn Service>>;

impl Node {
    /// Returns the service of type `S`.
    ///
    /// # Panics
    /// Panics if no such service was added before the node started.
    pub fn service<S: Service>(&self) -> &S {
        let found = self.services.iter().find_map(|service| (service.as_ref() as &dyn Any).downcast_ref());
        found.unwrap_or_else(|| panic!("the node was started without the service {}", type_name::<S>()))
    }

    /// Runs a shutdown phase of every service, within the phase's time limit.
    pub(crate) async fn stop_services(&self, phase: StopPhase) {
        let stage = match phase {
            StopPhase::HandOver => ShutdownStage::HandOver,
            StopPhase::Flush => ShutdownStage::Store,
            StopPhase::Close => ShutdownStage::Services,
        };
        let stopped = async {
            for service in self.services.iter().rev() {
                service.stop(phase).await;
            }
        };
        stage.run(&self.boot.node, stopped).await;
    }
}
