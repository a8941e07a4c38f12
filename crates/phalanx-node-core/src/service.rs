//! The interface through which the kernel calls the services that run on a node.

use std::any::{Any, type_name};
use std::future::ready;

use futures_util::future::BoxFuture;
use phalanx_base::NodeId;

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

    /// Returns whether the service has work on this node that the worker's count of tasks does not show.
    fn is_busy(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }

    /// Copies whatever only the control node `node` has to the others, before that node is removed.
    fn hand_over(&self, _node: &NodeId) -> BoxFuture<'_, Result<Reservation, ServiceError>> {
        Box::pin(ready(Ok(None)))
    }

    /// Runs one phase of a graceful shutdown. Within a phase, services stop one after another, in the reverse
    /// of their start order. A phase may run more than once. The kernel cancels the service's tasks after the
    /// last phase, and skips all phases if the node is dropped.
    fn stop(&self, _phase: StopPhase) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }
}

/// A value that keeps other removals waiting. Drop it once the node is removed.
pub type Reservation = Option<Box<dyn Send>>;

/// An error of any service.
pub type ServiceError = Box<dyn std::error::Error + Send + Sync>;

/// A phase of a node's graceful shutdown. The variants are in the order in which the phases begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopPhase {
    /// Learn of the shutdown, before the worker's status changes and before any task is stopped.
    Begin,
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

    /// Returns whether any service [is busy](Service::is_busy).
    pub async fn has_busy_service(&self) -> bool {
        for service in &self.services {
            if service.is_busy().await {
                return true;
            }
        }
        false
    }

    /// Prepares every service for the removal of the control node `node`. See [`Service::hand_over`].
    ///
    /// # Errors
    /// Returns the reason why the removal would lose something.
    pub async fn hand_over(&self, node: &NodeId) -> Result<Vec<Reservation>, ServiceError> {
        let mut reservations = Vec::new();
        for service in &self.services {
            reservations.push(service.hand_over(node).await?);
        }
        Ok(reservations)
    }

    /// Runs a shutdown phase of every service, within the phase's time limit.
    pub(crate) async fn stop_services(&self, phase: StopPhase) {
        let stage = match phase {
            StopPhase::HandOver => ShutdownStage::HandOver,
            StopPhase::Flush => ShutdownStage::Store,
            StopPhase::Begin | StopPhase::Close => ShutdownStage::Services,
        };
        let stopped = async {
            for service in self.services.iter().rev() {
                service.stop(phase).await;
            }
        };
        stage.run(&self.boot.node, stopped).await;
    }
}
