//! Data locality: finds the workers that hold an object, and pins it there for a task.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::{NodeSummary, Reason, WorkerHandle};

/// The service that stores objects on workers.
pub(crate) trait ObjectStore: Send + Sync {
    /// Looks up the replicas of `object`. Returns `None` if that fails.
    fn find<'a>(&'a self, object: &'a str) -> BoxFuture<'a, Option<Arc<dyn Replicas>>>;
}

/// The replicas of one object.
pub(crate) trait Replicas: Send + Sync {
    fn workers(&self) -> &[NodeId];

    /// See [`ObjectLocation::pin`].
    fn pin(&self, worker: WorkerHandle) -> BoxFuture<'_, Result<WorkerHandle, Reason>>;
}

/// An object that a task must run next to, and the workers that hold it.
#[derive(Clone)]
pub(crate) struct ObjectLocation {
    /// The object's name, as `SET/NAME`.
    object: String,
    replicas: Option<Arc<dyn Replicas>>,
}

impl ObjectLocation {
    /// Looks up which workers hold an object. If the lookup fails, or the node has no store, no worker counts as holding it.
    pub(crate) async fn locate(store: Option<&dyn ObjectStore>, object: &str) -> Self {
        let replicas = match store {
            Some(store) => store.find(object).await,
            None => None,
        };
        Self { object: object.to_owned(), replicas }
    }

    /// Locates several objects concurrently.
    pub(crate) async fn locate_all(store: &dyn ObjectStore, objects: SortedSet<String>) -> Vec<Self> {
        join_all(objects.iter().map(|object| Self::locate(Some(store), object))).await
    }

    /// Returns the object's name, as `SET/NAME`.
    pub(crate) fn object(&self) -> &str {
        &self.object
    }

    /// Adds the locality label to the workers that hold the object, so that scheduling can select them.
    pub(crate) fn label<'n>(&self, nodes: impl IntoIterator<Item = &'n mut NodeSummary>) {
        for node in nodes.into_iter().filter(|node| self.workers().contains(&node.node)) {
            node.labels = std::mem::take(&mut node.labels).near([self.object.as_str()]);
        }
    }

    /// Returns the workers that hold the object.
    pub(crate) fn workers(&self) -> &[NodeId] {
        self.replicas.as_ref().map_or(&[], |replicas| replicas.workers())
    }

    /// Pins the object on `worker`, and returns a handle that gives the next task access to it.
    ///
    /// # Errors
    /// Returns the reason if the worker cannot pin the object. No task has been started.
    pub(crate) async fn pin(&self, worker: WorkerHandle) -> Result<WorkerHandle, Reason> {
        match &self.replicas {
            Some(replicas) => replicas.pin(worker).await,
            None => Err(Reason::not_held(&format!("no worker has the object {}", self.object))),
        }
    }
}
