//! Lets the scheduling of tasks find and pin the objects of data sets.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx_base::NodeId;
use phalanx_data::{DataError, DataSet, Whereabouts, object_of};
use phalanx_jobs::{Reason, WorkerHandle};

use super::DataSets;
use crate::locality::{ObjectStore, Replicas};
use crate::log;

struct StoredObject {
    set: DataSet,
    name: String,
    holders: Whereabouts,
}

impl ObjectStore for DataSets {
    fn find<'a>(&'a self, object: &'a str) -> BoxFuture<'a, Option<Arc<dyn Replicas>>> {
        Box::pin(async move {
            match find(self, object).await {
                Ok(found) => Some(Arc::new(found) as Arc<dyn Replicas>),
                Err(error) => {
                    log::debug!(object, %error, "cannot locate the object; tasks that need it cannot start");
                    None
                }
            }
        })
    }
}

async fn find(sets: &DataSets, object: &str) -> Result<StoredObject, DataError> {
    let (set, name) = object_of(object)?;
    let set = sets.set(&set);
    let holders = set.whereabouts(name.as_str()).await?;
    Ok(StoredObject { set, name: name.as_str().to_owned(), holders })
}

impl Replicas for StoredObject {
    fn workers(&self) -> &[NodeId] {
        &self.holders.workers
    }

    fn pin(&self, worker: WorkerHandle) -> BoxFuture<'_, Result<WorkerHandle, Reason>> {
        Box::pin(async move {
            match self.set.hold(&self.name, &self.holders.entry, worker.id()).await {
                Ok(held) => Ok(worker.beside(held)),
                Err(error) => Err(Reason::not_held(&error)),
            }
        })
    }
}
