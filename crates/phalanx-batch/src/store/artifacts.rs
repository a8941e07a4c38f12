//! The operations on chunks that only the artifacts of jobs need.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use phalanx_base::NodeId;
use phalanx_jobs::items::artifact::{Artifact, ArtifactSource};
use phalanx_jobs::items::{BatchId, ChunkHash, ChunkStore};

use super::courier::{Courier, CourierClass, Relay, list_request};
use super::transfer::Transfer;
use super::{CLIENT_TIMEOUT, Files, WORKER_TIMEOUT, call};
use crate::model::artifact::courier_key;
use crate::model::error::{BatchError, BatchErrorKind};

impl Files {
    /// Returns those of `hashes` that are not known to be stored durably.
    pub(crate) async fn missing(
        &self,
        id: BatchId,
        hashes: Vec<ChunkHash>,
    ) -> Result<Vec<ChunkHash>, BatchError> {
        let replicas = self.replicas.clone();
        let work = async move { Ok(replicas.missing(id, hashes).await) };
        self.detach(|spawn, task| spawn.spawn(task), CLIENT_TIMEOUT, work.boxed()).await
    }

    /// Returns the keys under which a worker has requests, or none if it does not respond.
    pub(crate) async fn waiting(&self, worker: &NodeId) -> BTreeSet<BatchId> {
        let reply = call::<CourierClass>(&self.service, worker, CLIENT_TIMEOUT, list_request()).await;
        reply.ok().and_then(|reply| postcard::from_bytes(&reply).ok()).unwrap_or_default()
    }

    /// Like [`serve`](Self::serve), for a worker's reads under `key` of the artifact whose chunks have this ID.
    pub(crate) fn serve_artifact(
        &self,
        worker: NodeId,
        key: BatchId,
        id: Option<BatchId>,
    ) -> BoxFuture<'static, ()> {
        let (replicas, service) = (self.replicas.clone(), self.service.clone());
        let read = move |transfer| {
            let replicas = replicas.clone();
            async move {
                let (Transfer::Get(hash), Some(id)) = (transfer, id) else { return Err(lost()) };
                let is_lost = |error: &BatchError| error.kind() == BatchErrorKind::Storage;
                replicas.get(id, hash).await.map_err(|error| if is_lost(&error) { lost() } else { error })
            }
            .boxed()
        };
        let relay = Relay {
            batch: key,
            worker: Box::new(move |message| call::<CourierClass>(&service, &worker, WORKER_TIMEOUT, message)),
            storage: Box::new(read),
            permits: self.worker_permits.clone(),
        };
        relay.run().boxed()
    }
}

fn lost() -> BatchError {
    let message = "it is lost or corrupt on every control node: apply the job again from its local files";
    BatchError::new(BatchErrorKind::Storage, message)
}

impl std::fmt::Debug for Courier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Courier").finish_non_exhaustive()
    }
}

impl ArtifactSource for Courier {
    fn chunks(&self, artifact: &Artifact) -> Arc<dyn ChunkStore> {
        self.store(courier_key(&artifact.hash))
    }
}
