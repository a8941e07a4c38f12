//! Data locality: finds the workers that hold an object, and pins it there for a task.

use futures_util::future::join_all;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_data::{DataError, DataSet, Whereabouts, object_of};
use phalanx_jobs::{NodeSummary, Reason, WorkerHandle};

use super::DataSets;

/// An object that a task must run next to, and the workers that hold it.
#[derive(Clone)]
pub(crate) struct ObjectLocation {
    /// The object's name, as `SET/NAME`.
    object: String,
    holders: Option<(DataSet, Whereabouts)>,
}

impl ObjectLocation {
    /// Looks up which workers hold an object. If the lookup fails, no worker counts as holding it.
    pub(crate) async fn locate(sets: &DataSets, object: &str) -> Self {
        let holders = match find_holders(sets, object).await {
            Ok(holders) => Some(holders),
            Err(error) => {
                tracing::debug!(object, %error, "cannot locate the object; tasks that need it cannot start");
                None
            }
        };
        Self { object: object.to_owned(), holders }
    }

    /// Locates several objects concurrently.
    pub(crate) async fn locate_all(sets: &DataSets, objects: SortedSet<String>) -> Vec<Self> {
        join_all(objects.iter().map(|object| Self::locate(sets, object))).await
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
        self.holders.as_ref().map_or(&[], |(_, holders)| &holders.workers)
    }

    /// Pins the object on `worker`, and returns a handle that gives the next task access to it.
    ///
    /// # Errors
    /// Returns the reason if the worker cannot pin the object. No task has been started.
    pub(crate) async fn pin(&self, worker: WorkerHandle) -> Result<WorkerHandle, Reason> {
        let Some((set, holders)) = &self.holders else {
            return Err(Reason::not_held(&format!("no worker has the object {}", self.object)));
        };
        let name = self.object.split_once('/').map_or("", |(_, name)| name);
        match set.hold(name, &holders.entry, worker.id()).await {
            Ok(held) => Ok(worker.beside(held)),
            Err(error) => Err(Reason::not_held(&error)),
        }
    }
}

async fn find_holders(sets: &DataSets, object: &str) -> Result<(DataSet, Whereabouts), DataError> {
    let (set, name) = object_of(object)?;
    let set = sets.set(&set);
    let holders = set.whereabouts(name.as_str()).await?;
    Ok((set, holders))
}
